"""The bank on a store in memory that keeps its promises, or breaks one of them: each broken promise is found.

The counts do not depend on the order in which trio runs ready tasks. Only tasks that do the same work become ready at
once, and they draw from shared seeded generators. All other tasks wake at different times of the mock clock.
"""

import hashlib
import json
from random import Random

import pytest
import trio

from chaos.harness.http_client import ConnectionFailed, RequestNotSent, Response
from chaos.load import bank as bank_module
from chaos.load.bank import BUCKET, BankWorkload
from chaos.load.recovery_time import WriteTimeline
from trilith._client.settings import ConnectionSettings

DEFECTS = {
    "keeps a refused half": "have the wrong total balance",
    "forgets an acknowledged transaction": "not strictly serializable",
    "ignores checks": "not strictly serializable",
    "forgets an idempotency key": "not strictly serializable",
    "applies what it calls unavailable": "not strictly serializable",
    "reads stale values": "not strictly serializable",
    "takes stale snapshots": "not strictly serializable",
    "changes a snapshot": "has changed",
    "reads the current state under an alias": "lists the value",
    "keeps the source of a rename": "with the coins",
    "returns wrong bytes": "no client has sent",
}
"""Each defect, and a part of the violation that it causes."""


def reply(status, **document):
    return Response(status, {}, json.dumps(document).encode())


class Store:
    """The part of the API that the bank uses. Requests and responses are sometimes lost."""

    def __init__(self, defect):
        self.defect = defect
        self.random = Random(1)
        self.buckets = {BUCKET: {}}
        self.states = []
        self.results = {}
        self.listed = set()

    def is_wrong(self, defect):
        return self.defect == defect and trio.current_time() > 5 and self.random.random() < 0.5

    async def request(self, method, target, *, body=b"", headers=""):
        await trio.sleep(self.random.uniform(0, 0.3 if headers else 0.01))
        fate = self.random.random()
        if fate < 0.04:
            raise (RequestNotSent if fate < 0.02 else ConnectionFailed)
        response = self.respond(method, target.split("/")[1:], body, headers.partition(": ")[2].strip())
        await trio.sleep(self.random.uniform(0, 0.01))
        if fate > 0.9:
            return reply(503, code="OutcomeUnknown")
        return reply(503, code="NoQuorum") if self.is_wrong("applies what it calls unavailable") else response

    def respond(self, method, path, body, header):
        match method, path:
            case "POST", ["_trilith", "transactions"]:
                if header not in self.results or self.is_wrong("forgets an idempotency key"):
                    self.results[header] = self.transact(json.loads(body)["operations"])
                return self.results[header]
            case "PUT", ["bank", key]:
                return self.transact([{"op": "rename", "key": key.partition("?")[0], "source": {"key": header}}])
            case "PUT", ["buckets", _, "objects", key]:
                self.buckets[BUCKET][key] = body
            case "GET", ["buckets", name, "objects", *key]:
                return self.read(name, *key)
            case _, ["buckets", _, "snapshots", *label]:
                return self.snapshots(method, body, *label)
        return reply(200)

    def transact(self, operations):
        objects = dict(self.buckets[BUCKET])
        for number, one in enumerate(operations):
            if one["op"] == "rename" and one["source"]["key"] in objects:
                take = objects.get if self.is_wrong("keeps the source of a rename") else objects.pop
                objects[one["key"]] = take(one["source"]["key"])
            elif one["op"] != "rename" and one["if_match"] == hashlib.md5(objects[one["key"]]).hexdigest():
                objects[one["key"]] = one["text"].encode() if "text" in one else objects[one["key"]]
            elif not (one["op"] == "check" and self.is_wrong("ignores checks")):
                if self.is_wrong("keeps a refused half"):
                    self.buckets[BUCKET] = objects
                return reply(404 if one["op"] == "rename" else 412, operation=number)
        if not self.is_wrong("forgets an acknowledged transaction"):
            self.buckets[BUCKET] = objects
            self.states.append(objects)
        return reply(200)

    def read(self, name, key=None):
        objects = self.buckets[name]
        if key is None:
            if name in self.listed and self.is_wrong("changes a snapshot"):
                objects = self.buckets[name] = self.buckets[BUCKET]
            self.listed.add(name)
            return reply(200, objects=[{"key": k, "etag": hashlib.md5(v).hexdigest()} for k, v in objects.items()])
        if name == BUCKET and self.is_wrong("reads stale values"):
            objects = objects | self.states[-5:][0]
        if self.is_wrong("reads the current state under an alias"):
            objects = objects | self.buckets[BUCKET]
        return Response(200, {}, objects[key] + b"!" * self.is_wrong("returns wrong bytes"))

    def snapshots(self, method, body, label=None):
        if method == "DELETE":
            return reply(204 if self.buckets.pop(f"{label}-s3alias", None) else 404)
        if method == "GET":
            return reply(200, snapshots=[{"label": name.split("-")[0], "alias": name} for name in self.buckets])
        if (alias := f"{json.loads(body)['label']}-s3alias") in self.buckets:
            return reply(409)
        self.buckets[alias] = self.states[-5:][0] if self.is_wrong("takes stale snapshots") else self.buckets[BUCKET]
        return reply(201, alias=alias)

    def close_nowait(self):
        pass


async def checked(monkeypatch, defect, seconds):
    store = Store(defect)
    monkeypatch.setattr(bank_module, "Connection", lambda *_, **__: store)
    monkeypatch.setattr(bank_module, "SNAPSHOTS_KEPT", 4)
    bank = BankWorkload([ConnectionSettings("http://store", "key", "secret")], 1, WriteTimeline())
    await bank.create_accounts()
    with trio.move_on_after(seconds):
        await bank.run(4)
    return bank, await bank.check()


@pytest.mark.slow
async def test_a_correct_store_has_no_violation(monkeypatch, autojump_clock):
    bank, violations = await checked(monkeypatch, "", 12)
    assert violations == []
    assert 0 < bank.counts["unknown outcomes that took effect"] < bank.counts["unknown outcomes"]
    assert len(+bank.counts) == 10, bank.counts


@pytest.mark.exhaustive
@pytest.mark.parametrize("defect", DEFECTS)
async def test_a_defect_of_the_store_is_found(monkeypatch, autojump_clock, defect):
    _, violations = await checked(monkeypatch, defect, 20)
    assert any(DEFECTS[defect] in one for one in violations), violations[:3]
