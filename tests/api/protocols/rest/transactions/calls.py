"""Sends transactions, and writes their operations briefly."""

import json

from tests.api.whole_cluster import KEY

PATH = "/_trilith/transactions"


def op(kind, name, source=None, **fields):
    """An operation on `BUCKET/KEY`. A source that is text is a key of the same bucket."""
    bucket, _, key = name.partition("/")
    sources = {} if source is None else {"source": {"key": source} if isinstance(source, str) else source}
    return {"op": kind, "bucket": bucket, "key": key, **sources, **fields}


def body(*operations):
    return json.dumps({"operations": operations}).encode()


async def transact(cluster, *operations, key=KEY, **headers):
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await cluster.call("POST", PATH, body(*operations), named, key=key)


async def committed(cluster, *operations, **more):
    """The results of a transaction that must succeed."""
    answer = await transact(cluster, *operations, **more)
    assert answer.status == 200, answer.body
    return answer.json["results"]


def failure(answer):
    return answer.status, answer.json["code"], answer.json.get("operation")


async def contents(cluster, bucket="default"):
    """All objects of a bucket."""
    keys = [one["key"] for one in (await cluster.get(f"/buckets/{bucket}/objects")).json["objects"]]
    return {key: (await cluster.get(f"/buckets/{bucket}/objects/{key}")).body for key in keys}


def before_commit(monkeypatch, cluster, act):
    """Run `act` once, just before the next transaction is sent to the metadata."""
    meta = cluster.apps.meta
    commit = type(meta).commit.__get__(meta)

    async def delayed(command, **more):
        if type(command).__name__ == "Transact":
            monkeypatch.setattr(meta, "commit", commit)
            await act()
        return await commit(command, **more)

    monkeypatch.setattr(meta, "commit", delayed)
