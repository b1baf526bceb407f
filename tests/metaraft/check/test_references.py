"""Reference counts and usage counters are compared with the rows that they count."""

from collections.abc import Callable
from itertools import islice

import msgspec
import pytest

from metaraft.check import references
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import ChunkRefcountMismatch, UsageMismatch, WrongCounters
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.model import Chunk, Usage
from metaraft.rows.schema import Kind, bucket_key, chunk_key, owner_usage_key, scheme_bytes
from tests.metaraft.databases import Twin, run
from tests.metaraft.metadata import COPIES, Metadata, acks, chunk_id, put, put_chunks, with_bucket
from tests.metaraft.versions import assembled, begin, dereference, put_parts

NOTHING = WrongCounters(0, [], [])


@pytest.mark.sample(every=5)
@pytest.mark.parametrize("seed", range(5))
def test_the_counters_are_right_after_any_commands(seed: int) -> None:
    twin = Twin()
    for number, entry in enumerate(islice(run(seed), 300)):
        twin.apply(entry)
        if number % 50 == 0:
            assert find_wrong_counters(twin.rows) == NOTHING
    assert find_wrong_counters(twin.rows) == NOTHING


def some_objects() -> Metadata:
    """Objects in chunks, an upload, a copy, and trash that is partly emptied."""
    metadata = with_bucket(disks=3)
    for key in ("one", "two"):
        metadata.do(put_chunks(key, ["a", "a", "b", key], acks(1, 2)))
    metadata.do(put("small", owner="ann"))
    assembled(metadata, "large", {1: ["a"], 2: ["c"]})
    metadata.do(CopyObject("b", "large", "b", "copy"))
    aborted = begin(metadata, "aborted")
    put_parts(metadata, aborted, {1: ["d", "e", "f"]})
    metadata.do(AbortUpload("b", "aborted", aborted.upload_id))
    put_parts(metadata, begin(metadata, "in progress"), {7: ["g"]})
    metadata.do(DeleteObject("b", "one"))
    dereference(metadata, 2)
    return metadata


def change_count(metadata: Metadata, name: str, change: Callable[[int], int]) -> None:
    """Change the count in a chunk row."""
    key = chunk_key(1, scheme_bytes(COPIES), chunk_id(name))
    chunk = msgspec.msgpack.decode(metadata.rows.get(key) or b"", type=Chunk)
    metadata.rows.put(key, msgspec.msgpack.encode(msgspec.structs.replace(chunk, count=change(chunk.count))))


@pytest.mark.parametrize("at_once", [1, 1_000_000])
def test_each_wrong_count_is_found(monkeypatch: pytest.MonkeyPatch, at_once: int) -> None:
    monkeypatch.setattr(references, "_CHUNKS_PER_PASS_MAX", at_once)
    metadata = some_objects()
    assert find_wrong_counters(metadata.rows) == NOTHING
    change_count(metadata, "two", lambda count: count + 1)
    change_count(metadata, "g", lambda _count: 0)
    metadata.rows.delete(chunk_key(1, scheme_bytes(COPIES), chunk_id("c")))
    found = find_wrong_counters(metadata.rows)
    assert found.wrong_chunks == 3
    assert sorted(found.chunks, key=lambda one: one.chunk_id) == sorted(
        [
            ChunkRefcountMismatch(COPIES, chunk_id("two").hex(), 1, 2),
            ChunkRefcountMismatch(COPIES, chunk_id("g").hex(), 1, 0),
            ChunkRefcountMismatch(COPIES, chunk_id("c").hex(), 1, None),
        ],
        key=lambda one: one.chunk_id,
    )


def test_wrong_usage_is_found() -> None:
    metadata = some_objects()
    bucket, owner = bucket_key(1, 1, Kind.BUCKET_USAGE), owner_usage_key(1, "ann")
    right = msgspec.msgpack.decode(metadata.rows.get(bucket) or b"", type=Usage)
    metadata.rows.put(bucket, msgspec.msgpack.encode(Usage(right.bytes + 5, right.objects)))
    metadata.rows.delete(owner)
    assert find_wrong_counters(metadata.rows).usage == [
        UsageMismatch("b", "", right, Usage(right.bytes + 5, right.objects)),
        UsageMismatch("", "ann", Usage(4, 1), Usage()),
    ]


def test_named_chunks_are_bounded_and_all_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(references, "CHUNKS_LISTED_MAX", 1)
    metadata = some_objects()
    for name in "ab":
        change_count(metadata, name, lambda count: count + 1)
    found = find_wrong_counters(metadata.rows)
    assert (found.wrong_chunks, len(found.chunks)) == (2, 1)
