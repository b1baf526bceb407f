"""A copy out of a bucket with a single copy has the replicas of its own bucket when it is acknowledged."""

import hashlib

import pytest

from api.core.operations.values import MetadataChanges, NewObject, ObjectDescription, ObjectToCopy, RequestedPart
from api.runtime.http.conditions import NO_CONDITION
from api.runtime.http.ranges import Span
from metaraft.protocol.locks import RETAIN_UNTIL_MS_MAX, BucketLock, Lock, Retention
from metaraft.protocol.model import Replicated
from tests.api.steward.local_steward import DATA_BYTES, stop_daemon
from tests.seeded import random_bytes

DATA = random_bytes(DATA_BYTES)
SOURCE = ObjectToCopy("single", "k")


async def lose_source(o):
    """Stop a daemon that has a chunk of the source."""
    (disk_id,), *_ = (await o.find("k", "single")).holders.values()
    await stop_daemon(o, [client.disk_id for client in o.disks.clients].index(disk_id))


@pytest.mark.parametrize("in_parts", [False, True])
async def test_a_copy_survives_the_disk_of_its_source(o, in_parts):
    await o.do.buckets.create("single", o.call(), scheme=Replicated(1))
    if in_parts:
        await o.upload("k", DATA[:9000], DATA[9000:], bucket="single")
    else:
        described = ObjectDescription("text/csv", {"cache-control": "no-store"}, {"by": "me"}, {"a": "b"})
        await o.put("k", DATA, "single", NewObject(described))
    first, again = [await o.copy(SOURCE, "k", idempotency="once") for _ in range(2)]
    assert first == again
    source, copy = (await o.find("k", "single")).version, (await o.find("k")).version
    for field in ("size", "content_type", "headers", "user_metadata", "tags"):
        assert getattr(copy, field) == getattr(source, field)
    assert copy.etag == hashlib.md5(DATA).hexdigest()
    assert in_parts or copy.checksums == source.checksums
    await lose_source(o)
    assert await o.get("k") == DATA


async def test_a_copy_that_is_stored_again_has_the_lock_that_it_asked_for(o):
    await o.do.buckets.create("single", o.call(), scheme=Replicated(1))
    await o.do.buckets.create("locked", o.call(), lock=BucketLock())
    await o.put("k", DATA, "single")
    new = NewObject(MetadataChanges(), lock=Lock(Retention("COMPLIANCE", RETAIN_UNTIL_MS_MAX), hold=True))
    await o.copy(SOURCE, "k", "locked", new)
    assert (await o.find("k", "locked")).version.lock == new.lock


async def test_a_copied_part_survives_the_disk_of_its_source(o):
    await o.do.buckets.create("single", o.call(), scheme=Replicated(1))
    await o.put("k", DATA, "single")
    upload = await o.begin("k")
    target = ("bucket", "k", upload.upload_id, 1)
    part = await o.do.upload_parts.copy(
        SOURCE, lambda size: Span(0, size), target, source_condition=NO_CONDITION, call=o.call()
    )
    await o.complete(upload, RequestedPart(1, f'"{part.etag}"'))
    await lose_source(o)
    assert await o.get("k") == DATA
