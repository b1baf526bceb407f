"""Transactions and RenameObject together with other features, and after failures."""

import json

import pytest
import trio

from api.core.operations.put_command import store_object_body
from api.core.operations.transactions import plan
from api.steward.replication import worker
from cluster.errors import OutcomeUnknown
from tests.api.core.events.notifications.site import configuration, rule, running_site
from tests.api.protocols.rest.transactions.bodies_and_checks import BASE64, FALSE, LARGE, md5
from tests.api.protocols.rest.transactions.calls import committed, contents, failure, op, transact
from tests.api.protocols.s3.signed_client import Client
from tests.api.runtime.server.audit_lines import logged
from tests.api.steward.replication.sites import two_sites
from tests.api.whole_cluster import ACCESS, SECRET, TIMINGS, running_cluster
from tests.steady import skip_idle_time, skipping_idle_time


async def rename(cluster, path, source, **headers):
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    s3 = Client(cluster, ACCESS, SECRET)
    return await s3("PUT", f"/{path}?renameObject", b"", {"x-amz-rename-source": source, **named})


@pytest.mark.exhaustive
async def test_a_target_gets_the_committed_versions_with_their_locks_and_nothing_else(monkeypatch):
    monkeypatch.setattr(worker, "POLL_S", 0.02)
    async with two_sites() as (near, far):
        cluster = near.cluster
        for site, lock in ((near, b'{"default": {"mode": "COMPLIANCE", "days": 1}}'), (far, b'{"default": null}')):
            assert (await site.cluster.call("PUT", "/buckets/data/lock", lock)).status < 300
        await cluster.call("PUT", "/buckets/data/quota", b'{"objects_max": 5}')
        await near.replicate()
        await committed(
            cluster,
            op("put", "data/a", base64=BASE64),
            op("rename", "data/b", "a"),
            op("tag", "data/b", tags={"state": "final"}),
            op("copy", "data/c", "b"),
        )
        await near.caught_up()
        lost = op("delete", "data/b"), *(op("put", f"data/lost{number}", text="") for number in range(3))
        assert failure(await transact(cluster, *lost)) == (403, "QuotaExceeded", 3)
        assert (await rename(cluster, "data/d", "c")).status == 200
        await near.caught_up()
        etag = f'"{md5(LARGE)}"'
        assert (
            await far.history()
            == await near.history()
            == {"a": [None, etag], "b": [etag], "c": [None, etag], "d": [etag]}
        )
        assert await contents(far.cluster, "data") == {"b": LARGE, "d": LARGE}
        for key in "bd":
            replica = (await far.ok("HEAD", f"/data/{key}")).headers
            assert (replica["x-amz-tagging-count"], replica["x-amz-object-lock-mode"]) == ("1", "COMPLIANCE")
            assert (await near.status(key), await far.status(key)) == ("COMPLETED", "REPLICA")
        assert (await rename(far.cluster, "data/e", "d")).status == 200
        assert await far.status("e") is None


@pytest.mark.exhaustive
async def test_notifications_and_lifecycle_rules_see_each_committed_change():
    async with running_site(chunkds=1) as site:
        cluster, inbox = site.cluster, site.inbox
        await site.trilith("target", "add", "hook", inbox.url)
        events = "s3:ObjectCreated:* s3:ObjectRemoved:* s3:ObjectTagging:* s3:LifecycleExpiration:*"
        assert (await site.s3("PUT", "/default?notification", configuration(rule(events=events)))).status == 200
        assert (await transact(cluster, op("put", "default/never", text=""), FALSE)).status == 412
        await committed(
            cluster,
            *(op("put", f"default/{key}", text=key) for key in ("old/saved", "a")),
            op("rename", "default/saved", "old/saved"),
            op("copy", "default/secret", "a", encryption={"mode": "SSE-S3"}),
            op("tag", "default/a", tags={"a": "b"}),
        )
        assert (await rename(cluster, "default/old/a", "a")).status == 200
        expiry = {"Filter": {"Prefix": "old/"}, "Status": "Enabled", "Expiration": {"Date": "2020-01-01"}}
        await cluster.call("PUT", "/buckets/default/lifecycle", json.dumps(expiry).encode())
        await site.until(lambda: len(inbox.records) >= 9)
        assert [*await contents(cluster)] == ["saved", "secret"]
    records = sorted(inbox.records, key=lambda record: record["s3"]["object"]["sequencer"])
    assert [(record["eventName"], record["s3"]["object"]["key"]) for record in records] == [
        ("ObjectCreated:Put", "old/saved"),
        ("ObjectCreated:Put", "a"),
        ("ObjectCreated:Copy", "saved"),
        ("ObjectRemoved:Delete", "old/saved"),
        ("ObjectCreated:Copy", "secret"),
        ("ObjectTagging:Put", "a"),
        ("ObjectCreated:Copy", "old/a"),
        ("ObjectRemoved:Delete", "a"),
        ("LifecycleExpiration:Delete", "old/a"),
    ]


async def test_the_audit_log_names_each_changed_key_and_the_metrics_count_the_outcomes():
    async with running_cluster(chunkds=1) as cluster:
        skip_idle_time()
        answers = [
            await transact(cluster, op("put", "default/a", text=""), op("rename", "default/b", "a")),
            await transact(cluster, op("delete", "default/b"), FALSE),
            await rename(cluster, "default/c", "b"),
            await rename(cluster, "default/c", "b"),
        ]
        lines = await logged(cluster, answers, "resource", "objects")
        assert [[(one["key"], one.get("code")) for one in objects] for _, objects in lines] == [
            [("default/a", None), ("default/a", None), ("default/b", None)],
            [("default/b", "PreconditionFailed"), ("default/missing", "PreconditionFailed")],
            [("c", None)],
            [("c", "NoSuchKey")],
        ]
        assert lines[0][1][1]["decided_by"].startswith("s3:DeleteObject: allowed")
        assert lines[2][0] == "arn:aws:s3:::default/b"
        metrics = (await cluster.call("GET", "/metrics", app=cluster.apps.operator)).body.decode().splitlines()
        counts = [one for one in metrics if "requests_total" in one and '"rest:POST transactions"' in one]
        assert [sum(label in one for one in counts) for label in ('status="200"', '"PreconditionFailed"')] == [1, 1]


async def test_copies_store_their_bytes_again_if_shared_chunks_would_not_be_durable():
    async with running_cluster() as cluster:
        await cluster.put("/buckets/single", b'{"copies": 1}')
        await cluster.put("/buckets/single/objects/k", LARGE)
        copies = [op("copy", f"default/{key}", {"bucket": "single", "key": "k"}) for key in "ab"]
        move = *copies, op("delete", "single/k")
        first = await committed(cluster, *move, idempotency_key="one")
        assert await committed(cluster, *move, idempotency_key="one") == first
        await cluster.wait_for_copies("b", 3)
        assert (await contents(cluster), await contents(cluster, "single")) == (dict.fromkeys("ab", LARGE), {})


async def test_a_retry_after_an_unknown_outcome_applies_once(monkeypatch):
    async with running_cluster() as cluster:
        await cluster.put("/buckets/default/versioning", b'{"versioning": "enabled"}')
        meta, commit = cluster.apps.meta, cluster.apps.meta.commit

        def lose_next_response(*, is_applied):
            async def lose(command, **more):
                if type(command).__name__ != "Transact":
                    return await commit(command, **more)
                monkeypatch.setattr(meta, "commit", commit)
                if is_applied:
                    await commit(command, **more)
                raise OutcomeUnknown("OutcomeUnknown", "the connection to the leader broke")

            monkeypatch.setattr(meta, "commit", lose)

        for key, is_applied in (("a", False), ("b", True)):
            operations = op("put", "default/t", base64=BASE64, if_none_match="*"), op("rename", "default/u", "t")
            lose_next_response(is_applied=is_applied)
            assert failure(await transact(cluster, *operations, idempotency_key=key)) == (503, "OutcomeUnknown", None)
            assert ("u" in await contents(cluster)) == is_applied
            await committed(cluster, *operations, idempotency_key=key)
            lose_next_response(is_applied=is_applied)
            for status in (503, 200):
                assert (await rename(cluster, f"default/{key}", "u", x_amz_client_token=key)).status == status
        assert await contents(cluster) == dict.fromkeys("ab", LARGE)
        assert (await cluster.get("/buckets/default")).json["objects"] == 6


@pytest.mark.exhaustive
async def test_a_slow_content_does_not_use_up_the_time_of_the_next(monkeypatch):
    async def slowly(*arguments):
        with skipping_idle_time():
            await trio.sleep(TIMINGS["metadata_deadline_s"] + 1)
        return await store_object_body(*arguments)

    monkeypatch.setattr(plan, "CONCURRENT_STORES", 1)
    monkeypatch.setattr(plan, "store_object_body", slowly)
    async with running_cluster(chunkds=1) as cluster:
        await committed(cluster, *(op("put", f"default/{key}", text=key) for key in "ab"))
        assert await contents(cluster) == {"a": b"a", "b": b"b"}


@pytest.mark.exhaustive
async def test_the_most_operations_can_each_store_a_chunk():
    async with running_cluster() as cluster:
        await committed(cluster, *(op("put", f"default/{number}", text=f"{number:5000}") for number in range(100)))
        encrypted = {"encryption": {"mode": "SSE-S3"}}
        await committed(cluster, *(op("copy", f"default/c{n}", str(n), **encrypted) for n in range(100)))
        assert (await cluster.get("/objects/c99")).body == f"{99:5000}".encode()
