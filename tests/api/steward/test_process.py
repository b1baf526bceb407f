"""Stewards in a whole cluster, with short times: what they delete, and how they replace each other."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.digests import ExpectedDigests
from api.runtime.workers import throttle
from api.steward import horizon, lease, orphans
from cluster.errors import Refused
from cluster.limits import CHUNK_BYTES
from metaraft.protocol.commands.steward import AcquireLease
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.state import lease as lease_rows
from tests.api.local_operations import PLAIN, Body
from tests.api.refusals import refusal
from tests.api.whole_cluster import WholeCluster, running_cluster
from tests.polling import until
from tests.replicas import Replica, replicas_below
from tests.seeded import random_bytes


@pytest.fixture(autouse=True)
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the times that cannot be configured."""
    monkeypatch.setattr(horizon, "PERIOD_S_MIN", 0.1)
    monkeypatch.setattr(lease, "RENEW_INTERVAL_S", 0.5)
    monkeypatch.setattr(orphans, "SWEEP_INTERVAL_HORIZONS", 1)
    monkeypatch.setattr(throttle, "SLEEP_PER_STEP", 0.0)
    monkeypatch.setattr(lease_rows, "STEWARD_LEASE_MS", 2000)


@asynccontextmanager
async def stewarded(
    stewards: int = 1, *, upload_abandoned_s: float = 1e6, metadata_deadline_s: float = 5
) -> AsyncIterator[WholeCluster]:
    """A cluster that deletes unreferenced chunks after half a second.

    A test starts the steward after its writes: with such a horizon, a sweep may delete a chunk before its commit.
    """
    async with running_cluster(
        stewards=stewards,
        horizon_s=0.5,
        trash_s=0,
        upload_abandoned_s=upload_abandoned_s,
        metadata_deadline_s=metadata_deadline_s,
    ) as w:
        yield w


def files(w: WholeCluster) -> list[Replica]:
    """The replicas on all disks."""
    return replicas_below(w.config.path("."))


def names_on_disks(w: WholeCluster) -> set[str]:
    """The names of all files of the chunk daemons, which include packs and the trash."""
    return {name for node in w.config.chunkd for _, _, names in w.config.path(node.directory).walk() for name in names}


async def stored(w: WholeCluster, key: str) -> bytes:
    """An object of one chunk, on all three disks."""
    before = len(files(w))
    data = random_bytes(50_000)
    await w.put(f"/objects/{key}", data)
    await until(lambda: len(files(w)) == before + 3)
    return data


async def holder(w: WholeCluster) -> str:
    """The holder of the lease, from the refusal that another process gets."""
    deadline = trio.current_time() + 5
    refused = await refusal("StewardshipHeld", w.apps.meta.commit(AcquireLease("x", 0), deadline=deadline))
    return refused.message.partition(" ")[0]


def call() -> Call:
    return Call(Principal("root", "root"), trio.current_time() + 60, "")


async def upload_with_a_part(w: WholeCluster, bucket: str) -> tuple[str, str, bytes]:
    """Begin an upload, and store a part on the disks. Returns its bucket, key and id."""
    upload = await w.apps.operations.uploads.create(bucket, "big", PLAIN, None, call())
    place, data, expected = (bucket, "big", upload.upload_id), random_bytes(100_000), ExpectedDigests(algorithms=())
    await w.apps.operations.upload_parts.put(*place, 1, Body(data), size=len(data), expected=expected, call=call())
    assert files(w) != []
    return place


@pytest.mark.exhaustive
async def test_deleted_objects_leave_the_disks_and_others_stay() -> None:
    async with stewarded() as w:
        await stored(w, "a")
        data = await stored(w, "b")
        await w.put("/objects/same", data)
        await w.start("steward-1")
        await w.call("DELETE", "/objects/a")
        await w.call("DELETE", "/objects/b")
        await until(lambda: len(files(w)) == 3)
        assert (await w.get("/objects/same")).body == data
        await w.call("DELETE", "/objects/same")
        await until(lambda: files(w) == [])
        await until(lambda: names_on_disks(w), lambda names: names <= {"format", "format.copy", "scrub"})


@pytest.mark.exhaustive
async def test_an_abandoned_upload_leaves_the_disks() -> None:
    async with stewarded(upload_abandoned_s=2) as w:
        place = await upload_with_a_part(w, "default")
        await w.start("steward-1")
        await until(lambda: files(w) == [])
        await refusal("NoSuchUpload", w.apps.operations.uploads.abort(*place, call()))


async def test_an_upload_deleted_with_its_bucket_leaves_the_disks() -> None:
    async with stewarded() as w:
        await w.put("/buckets/spare")
        await upload_with_a_part(w, "spare")
        await w.start("steward-1")
        await w.apps.operations.buckets.delete("spare", call(), with_uploads=True)
        await until(lambda: files(w) == [])


async def test_orphans_of_an_interrupted_upload_leave_the_disks() -> None:
    async with stewarded() as w:
        data = await stored(w, "kept")

        async def body() -> AsyncIterator[bytes]:
            yield random_bytes(CHUNK_BYTES + 1)
            await until(lambda: len(files(w)) == 6)
            raise Refused("IncompleteBody", "the client went away")

        put = w.apps.operations.objects.put(
            "default", "lost", PLAIN, body(), size=None, expected=ExpectedDigests(), condition=NO_CONDITION, call=call()
        )
        await refusal("IncompleteBody", put)
        await w.start("steward-1")
        await until(lambda: len(files(w)) == 3)
        assert (await w.get("/objects/kept")).body == data


@pytest.mark.exhaustive
async def test_another_steward_takes_over_from_a_stopped_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """State time follows the wall clock, so the lease is short only while the test waits for its end."""
    monkeypatch.setattr(lease_rows, "STEWARD_LEASE_MS", 3_600_000)
    async with stewarded(stewards=2) as w:
        await stored(w, "a")
        await w.start("steward-1")
        await w.call("DELETE", "/objects/a")
        await until(lambda: files(w) == [])
        await w.start("steward-2")
        assert await holder(w) == "steward-1"
        await w.stop("steward-1")
        await stored(w, "b")
        await w.call("DELETE", "/objects/b")
        with monkeypatch.context() as shortened:
            shortened.setattr(lease_rows, "STEWARD_LEASE_MS", 500)
            await until(lambda: files(w) == [])
        assert await holder(w) == "steward-2"


@pytest.mark.exhaustive
async def test_deletion_continues_after_members_and_daemons_return() -> None:
    async with stewarded(metadata_deadline_s=1) as w:
        await stored(w, "a")
        await stored(w, "b")
        await w.start("steward-1")
        await w.stop("chunk-3")
        await w.call("DELETE", "/objects/a")
        await w.call("DELETE", "/objects/b")
        await until(lambda: len(files(w)) == 2)
        await w.stop("meta-1")
        await refusal("NoQuorum", w.apps.meta.read(GetSpace(), deadline=trio.current_time() + 1.5))
        await w.start("chunk-3")
        await w.start("meta-1")
        await until(lambda: files(w) == [])
