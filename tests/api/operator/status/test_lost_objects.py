"""The status names the objects whose content is lost, without a check, until they are deleted or written again."""

import pytest

from api.steward.repair import lost_objects, reconciler, scanner
from tests.api.operator.status.watched import watched
from tests.polling import until
from tests.replicas import OPEN_STORES
from tests.seeded import random_bytes


@pytest.mark.parametrize("listed", [scanner.REMEMBERED_IDS_MAX, pytest.param(1, marks=pytest.mark.exhaustive)])
@pytest.mark.slow
async def test_lost_objects_are_named_until_they_are_gone(monkeypatch, listed):
    monkeypatch.setattr(reconciler, "SETTLE_S", 0.01)
    monkeypatch.setattr(reconciler, "POLL_S", 0.2)
    monkeypatch.setattr(lost_objects, "PAUSE_PER_SEARCH", 0)
    monkeypatch.setattr(scanner, "REMEMBERED_IDS_MAX", listed)
    bodies = {key: random_bytes(5000) for key in ("flipped", "missing", "trashed")} | {"cut": random_bytes(300_000)}
    async with watched(stewards=1) as w:

        async def names(*keys):
            lost = {"count": len(keys), "names": [f"default/{key}" for key in keys], "at_least": False}
            await until(w.facts, lambda facts: facts["lost_objects"] == lost)

        for key, body in bodies.items():
            await w.cluster.put(f"/objects/{key}", body)
            await w.cluster.wait_for_copies(key, 3)
        files = {key: [one for one in w.files() if one.read_bytes() == body] for key, body in bodies.items()}
        for flipped, missing, trashed, cut in zip(*files.values(), strict=True):
            flipped.flip(0)
            missing.unlink()
            OPEN_STORES[trashed.disk].packs.delete([(1, bytes.fromhex(trashed.name))], erase=False)
            cut.truncate(1000)
            await w.cluster.stop(cut.disk.name)
            await w.cluster.start(cut.disk.name)
        await w.cluster.start("steward-1")
        await names("cut", "missing")
        assert (await w.cluster.call("GET", "/objects/trashed")).body == bodies["trashed"]
        assert (await w.cluster.call("GET", "/objects/flipped")).status >= 500
        await w.shows("degraded", 8, "3 objects are lost: default/cut, default/flipped, default/missing. Upload them")
        await w.cluster.put("/objects/cut", bodies["cut"])
        await w.cluster.put("/objects/flipped", b"new")
        await names("missing")
        await w.cluster.call("DELETE", "/objects/missing")
        await until(w.facts, lambda facts: (facts["state"], facts["lost_objects"]) == ("ok", None))
