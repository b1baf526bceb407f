"""References, holders and the horizon: a chunk that is referenced, or is about to be, is never garbage."""

import msgspec
import pytest

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.chunks import (
    AddHolders,
    DropGarbage,
    DropHolder,
    MarkGarbage,
    ReleaseChunkReferences,
    StoredChunk,
    mark_garbage_cursor,
)
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.model import Chunk, Disk, ErasureCoded, Replicated, Scheme
from metaraft.protocol.queries.chunks import CountGarbage, GetHolders
from metaraft.protocol.queries.objects import GetObject, ObjectFound
from metaraft.protocol.results import Failed, GarbageChunk, GarbageMarked, ObjectDone, ReferencesReleased
from metaraft.query.chunks import count_garbage_chunks
from metaraft.rows.schema import Kind, disk_key
from metaraft.state.chunks import ROWS_MAX
from tests.metaraft.metadata import COPIES, Metadata, acks, chunk_id, disk_id, encode, put_chunks, with_bucket
from tests.metaraft.state.chunk_rows import chunk, holders


def count(metadata: Metadata, name: object) -> int:
    found = chunk(metadata, name)
    return 0 if found is None else found.count


def mark_garbage(metadata: Metadata, horizon: int, limit: int = 1000, after: bytes = b"") -> GarbageMarked:
    result = metadata.do(MarkGarbage(horizon, limit, after))
    assert isinstance(result, GarbageMarked), result
    return result


def garbage(name: object, *disks: int, scheme: Scheme = COPIES) -> GarbageChunk:
    """A chunk as `mark_garbage` reports it."""
    return GarbageChunk(scheme, chunk_id(name), tuple(disk_id(disk) for disk in disks))


def dereference(metadata: Metadata, limit: int = 1000) -> ReferencesReleased:
    result = metadata.do(ReleaseChunkReferences(limit))
    assert isinstance(result, ReferencesReleased)
    return result


def zero_rows(metadata: Metadata) -> int:
    return sum(key[0] == Kind.ZERO for key, _ in metadata.rows.items())


def delete_and_dereference(metadata: Metadata, key: str) -> None:
    """Delete an object and remove its references."""
    metadata.do(DeleteObject("b", key))
    while dereference(metadata).more:
        pass


# ---- references


@pytest.mark.parametrize(("copies", "needed"), [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)])
def test_a_chunk_needs_w_RegisteredDisks_of_this_request(copies: int, needed: int) -> None:
    metadata = with_bucket(disks=5)
    metadata.do(CreateBucket("c", "o", Replicated(copies)))

    def command(*disks: int) -> Failed | ObjectDone:
        put = put_chunks("k", ["x"], acks(*disks), bucket="c", bucket_id=2, scheme=Replicated(copies))
        result = metadata.do(put)
        assert isinstance(result, Failed | ObjectDone)
        return result

    few = command(*range(1, needed), 9, 8)  # 8 and 9 are not registered
    assert isinstance(few, Failed)
    assert (few.kind, few.code) == ("unavailable", "PutAgain")
    doubled = command(*[1] * 9) if needed > 1 else few
    assert isinstance(doubled, Failed)
    assert isinstance(command(*range(1, needed + 1)), ObjectDone)
    assert chunk(metadata, "x", Replicated(copies)) is not None


def test_acknowledgements_of_a_removed_disk_do_not_count() -> None:
    metadata = with_bucket(disks=2)
    gone = Disk(disk_id(2), "node2", "zone2", 100, "removed")
    metadata.rows.put(disk_key(gone.disk_id), encode(gone))
    metadata.restart()
    assert metadata.code(put_chunks("k", ["x"], acks(1, 2))) == "PutAgain"


def test_counts_rise_with_each_reference_and_holders_are_merged() -> None:
    metadata = with_bucket(disks=4)
    metadata.do(put_chunks("k", ["x", "x", "y"], acks(1, 2)))
    assert (count(metadata, "x"), count(metadata, "y")) == (2, 1)
    metadata.do(put_chunks("l", ["x"], acks(2, 3)))
    assert count(metadata, "x") == 3
    assert holders(metadata, "x") == {1, 2, 3}
    metadata.do(CopyObject("b", "k", "b", "m"))
    assert (count(metadata, "x"), count(metadata, "y")) == (5, 2)
    found = metadata.ask(GetObject("b", "m"))
    assert isinstance(found, ObjectFound)
    assert found.holders[chunk_id("y")] == (disk_id(1), disk_id(2))
    bare = metadata.ask(GetObject("b", "m", with_holders=False))
    assert isinstance(bare, ObjectFound)
    assert bare.holders == {}


def test_known_holders_do_not_replace_acknowledgements_of_the_request() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["x"], acks(1, 2, 3)))
    assert metadata.code(put_chunks("l", ["x"], acks(1))) == "PutAgain"


def test_only_dereferencing_lowers_counts() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(put_chunks("k", ["x", "y"], acks(1, 2)))
    metadata.do(put_chunks("l", ["y"], acks(1, 2)))
    metadata.do(DeleteObject("b", "k"))
    assert (count(metadata, "x"), count(metadata, "y")) == (1, 2)
    assert dereference(metadata) == ReferencesReleased(2, more=False)
    revision = metadata.machine.revision()
    assert chunk(metadata, "x") == Chunk(100, 0, revision, (disk_id(1), disk_id(2)))
    assert count(metadata, "y") == 1
    assert dereference(metadata) == ReferencesReleased(0, more=False)
    assert metadata.machine.revision() == revision


def test_dereferencing_is_limited_and_continues_within_a_version() -> None:
    metadata = with_bucket(disks=2)
    names = [f"c{number}" for number in range(25)]
    metadata.do(put_chunks("k", names, acks(1, 2)))
    metadata.do(put_chunks("l", names[:5], acks(1, 2)))
    metadata.do(DeleteObject("b", "k"))
    metadata.do(DeleteObject("b", "l"))
    done = [dereference(metadata, 10) for _ in range(3)]
    assert done == [
        ReferencesReleased(10, more=True),
        ReferencesReleased(10, more=True),
        ReferencesReleased(10, more=False),
    ]
    assert [count(metadata, name) for name in names] == [0] * 25
    assert zero_rows(metadata) == 25


def test_a_requested_limit_cannot_exceed_the_limit_of_a_command() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(put_chunks("k", [f"c{number}" for number in range(ROWS_MAX + 1)], acks(1, 2)))
    metadata.do(DeleteObject("b", "k"))
    assert dereference(metadata, 10**6) == ReferencesReleased(ROWS_MAX, more=True)
    assert dereference(metadata, -5) == ReferencesReleased(1, more=False)


def test_a_chunk_that_is_referenced_again_is_no_garbage() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    delete_and_dereference(metadata, "k")
    assert zero_rows(metadata) == 1
    metadata.do(put_chunks("k", ["x"], acks(2, 3)))
    found = chunk(metadata, "x")
    assert found is not None
    assert (found.count, found.zero_since) == (1, None)
    assert holders(metadata, "x") == {1, 2, 3}
    assert zero_rows(metadata) == 0


# ---- holders


def late(*disks: int, name: object = "x", seen: int = 0) -> AddHolders:
    return AddHolders(COPIES, (StoredChunk(chunk_id(name), 100, acks(*disks, seen=seen)),))


def test_late_acknowledgements_add_holders_and_void_ones_are_ignored() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    revision = metadata.machine.revision()
    assert metadata.do(late(3, 9)) == Done(revision + 1)
    assert holders(metadata, "x") == {1, 2, 3}
    assert metadata.do(late(1, 2, 3)) == Done(revision + 1)
    assert metadata.do(late(1, name="nobody's")) == Done(revision + 1)
    assert chunk(metadata, "nobody's") is None


def test_late_acknowledgements_below_the_horizon_are_ignored() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    horizon = metadata.machine.revision()
    mark_garbage(metadata, horizon)
    metadata.do(late(3, seen=horizon - 1))
    assert holders(metadata, "x") == {1, 2}
    metadata.do(late(3, seen=horizon))
    assert holders(metadata, "x") == {1, 2, 3}


def test_a_holder_is_dropped_but_never_the_last_one() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    metadata.do(DropHolder(COPIES, chunk_id("x"), disk_id(1)))
    assert holders(metadata, "x") == {2}
    revision = metadata.machine.revision()
    for name, disk in (("x", 2), ("x", 1), ("none", 1)):
        assert metadata.do(DropHolder(COPIES, chunk_id(name), disk_id(disk))) == Done(revision)
    assert holders(metadata, "x") == {2}


def test_commands_on_impossible_chunks_are_refused() -> None:
    metadata = Metadata()
    assert metadata.code(DropHolder(COPIES, b"short", disk_id(1))) == "BadCommand"
    assert metadata.code(AddHolders(COPIES, (StoredChunk(b"short", 1, ()),))) == "BadCommand"
    assert metadata.code(AddHolders(COPIES, (StoredChunk(chunk_id("x"), 1, ()),) * (ROWS_MAX + 1))) == "BadCommand"
    for scheme in (ErasureCoded(4, 0), Replicated(0), Replicated(256)):
        assert metadata.code(DropHolder(scheme, chunk_id("x"), disk_id(1))) == "InvalidScheme"
        assert metadata.code(AddHolders(scheme, ())) == "InvalidScheme"


# ---- the horizon


def test_only_chunks_without_references_since_before_the_horizon_are_garbage() -> None:
    metadata = with_bucket(disks=2)
    for name in ("old", "new", "live"):
        metadata.do(put_chunks(name, [name], acks(1, 2)))
    delete_and_dereference(metadata, "old")
    horizon = metadata.machine.revision() + 1
    delete_and_dereference(metadata, "new")
    result = mark_garbage(metadata, horizon)
    assert result == GarbageMarked(horizon, (garbage("old", 1, 2),), None)
    states = {name: found.garbage for name in ("old", "new", "live") if (found := chunk(metadata, name))}
    assert states == {"old": True, "new": False, "live": False}


def test_a_chunk_whose_count_fell_to_0_at_the_horizon_is_no_garbage_yet() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    delete_and_dereference(metadata, "k")
    zero_since = metadata.machine.revision()
    assert mark_garbage(metadata, zero_since).chunks == ()
    metadata.do(CreateBucket("later", "o", COPIES))
    assert len(mark_garbage(metadata, zero_since + 1).chunks) == 1


def test_the_horizon_never_exceeds_the_newest_revision_and_never_decreases() -> None:
    metadata = with_bucket(disks=2)
    newest = metadata.machine.revision()
    assert metadata.code(MarkGarbage(newest + 1, 10)) == "HorizonTooNew"
    assert mark_garbage(metadata, newest).horizon == newest
    assert mark_garbage(metadata, newest - 1).horizon == newest
    assert mark_garbage(metadata, -1).horizon == newest
    assert metadata.code(MarkGarbage(1, 10, b"x" * 100)) == "BadCommand"


@pytest.mark.parametrize(("level", "raised"), [(1, 0), (2, 1)])
def test_the_revision_rises_with_the_horizon_even_if_nobody_writes(level: int, raised: int) -> None:
    metadata = with_bucket(Metadata(level))
    mark_garbage(metadata, 1)
    newest = metadata.machine.revision()
    mark_garbage(metadata, 1)
    assert metadata.machine.revision() == newest + raised


def test_an_acknowledgement_below_the_horizon_is_refused_with_put_again() -> None:
    metadata = with_bucket(disks=3)
    horizon = metadata.machine.revision()
    mark_garbage(metadata, horizon)
    mixed = acks(1, 2, seen=horizon) + acks(3, seen=horizon - 1)
    assert metadata.code(put_chunks("k", ["x"], mixed)) == "PutAgain"
    assert isinstance(metadata.do(put_chunks("k", ["x"], acks(1, 2, seen=horizon))), ObjectDone)


def test_a_garbage_chunk_that_is_referenced_again_has_only_new_holders() -> None:
    metadata = with_bucket(disks=4)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    delete_and_dereference(metadata, "k")
    metadata.do(CreateBucket("later", "o", COPIES))
    horizon = metadata.machine.revision()
    assert len(mark_garbage(metadata, horizon).chunks) == 1
    assert metadata.code(put_chunks("k", ["x"], acks(3, 4, seen=horizon - 1))) == "PutAgain"
    metadata.do(put_chunks("k", ["x"], acks(3, 4, seen=horizon)))
    assert chunk(metadata, "x") == Chunk(100, 1, None, (disk_id(3), disk_id(4)))
    assert zero_rows(metadata) == 0


def test_garbage_is_reported_until_its_last_holder_is_dropped() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    delete_and_dereference(metadata, "k")
    metadata.do(CreateBucket("later", "o", COPIES))
    horizon = metadata.machine.revision()
    assert mark_garbage(metadata, horizon).chunks == (garbage("x", 1, 2),)
    metadata.do(DropHolder(COPIES, chunk_id("x"), disk_id(1)))
    assert mark_garbage(metadata, horizon).chunks == (garbage("x", 2),)
    metadata.do(DropHolder(COPIES, chunk_id("x"), disk_id(2)))
    assert mark_garbage(metadata, horizon).chunks == ()
    assert chunk(metadata, "x") is None
    assert zero_rows(metadata) == 0


def test_a_reported_deletion_is_void_if_the_chunk_was_referenced_since() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    delete_and_dereference(metadata, "k")
    metadata.do(CreateBucket("later", "o", COPIES))
    horizon = metadata.machine.revision()
    assert mark_garbage(metadata, horizon).chunks == (garbage("x", 1, 2),)
    late_word = DropHolder(COPIES, chunk_id("x"), disk_id(1), horizon=horizon)
    metadata.do(put_chunks("k", ["x"], acks(1, 2, seen=horizon)))
    assert isinstance(metadata.do(late_word), Done)
    assert holders(metadata, "x") == {1, 2}, "the disk got it again"
    delete_and_dereference(metadata, "k")
    assert isinstance(metadata.do(late_word), Done)
    assert holders(metadata, "x") == {1, 2}, "it is to be deleted once more"
    metadata.do(CreateBucket("even-later", "o", COPIES))
    horizon = metadata.machine.revision()
    assert mark_garbage(metadata, horizon).chunks == (garbage("x", 1, 2),)
    assert isinstance(metadata.do(late_word), Done)
    assert holders(metadata, "x") == {1, 2}, "it has not said so for this time"
    metadata.do(msgspec.structs.replace(late_word, horizon=horizon))
    assert holders(metadata, "x") == {2}


def test_a_reported_deletion_of_a_chunk_that_is_no_garbage_changes_nothing() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    delete_and_dereference(metadata, "k")
    newest = metadata.machine.revision()
    assert metadata.do(DropHolder(COPIES, chunk_id("x"), disk_id(1), horizon=newest + 10)) == Done(newest)
    assert holders(metadata, "x") == {1, 2}


def test_garbage_is_reported_with_its_scheme() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", Replicated(1)))
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    metadata.do(put_chunks("l", ["y"], acks(3), bucket="c", bucket_id=2, scheme=Replicated(1)))
    delete_and_dereference(metadata, "k")
    metadata.do(DeleteObject("c", "l"))
    dereference(metadata)
    metadata.do(CreateBucket("later", "o", COPIES))
    found = mark_garbage(metadata, metadata.machine.revision()).chunks
    assert found == (garbage("x", 1, 2), garbage("y", 3, scheme=Replicated(1)))


def test_marking_garbage_is_limited_and_continues_at_a_cursor() -> None:
    metadata = with_bucket(disks=2)
    names = [f"c{number}" for number in range(7)]
    for name in names:
        metadata.do(put_chunks(name, [name], acks(1, 2)))
        delete_and_dereference(metadata, name)
    metadata.do(CreateBucket("later", "o", COPIES))
    horizon = metadata.machine.revision()
    found: list[bytes] = []
    after = b""
    pages = 0
    while True:
        result = mark_garbage(metadata, horizon, 3, after)
        found += [one.chunk_id for one in result.chunks]
        pages += 1
        if result.cursor is None:
            break
        after = result.cursor
    assert found == [chunk_id(name) for name in names]
    assert pages == 3


def test_a_disk_must_not_delete_a_chunk_that_another_scheme_references() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", Replicated(1)))
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    metadata.do(put_chunks("k", ["x"], acks(2), bucket="c", bucket_id=2, scheme=Replicated(1)))
    delete_and_dereference(metadata, "k")
    metadata.do(CreateBucket("later", "o", COPIES))
    horizon = metadata.machine.revision()
    assert mark_garbage(metadata, horizon).chunks == (garbage("x", 1),)
    metadata.do(DropHolder(COPIES, chunk_id("x"), disk_id(1)))
    assert chunk(metadata, "x") is None
    living = chunk(metadata, "x", Replicated(1))
    assert living is not None
    assert living.holders == (disk_id(2),)


def test_a_garbage_row_is_deleted_at_once_if_another_scheme_needs_all_its_disks() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(CreateBucket("c", "o", Replicated(2)))
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    metadata.do(put_chunks("k", ["x"], acks(1, 2), bucket="c", bucket_id=2, scheme=Replicated(2)))
    delete_and_dereference(metadata, "k")
    metadata.do(CreateBucket("later", "o", COPIES))
    assert mark_garbage(metadata, metadata.machine.revision()).chunks == ()
    assert chunk(metadata, "x") is None
    assert zero_rows(metadata) == 0
    assert chunk(metadata, "x", Replicated(2)) is not None


def marked_chunks(*names):
    """Metadata in which these chunks are garbage, and the result that has marked them."""
    metadata = with_bucket(disks=3)
    metadata.do(put_chunks("k", names, acks(1, 2, 3)))
    metadata.do(DeleteObject("b", "k"))
    metadata.do(ReleaseChunkReferences(1000))
    metadata.do(MarkGarbage(0, 1))
    return metadata, metadata.do(MarkGarbage(metadata.machine.revision(), 1000))


def test_one_command_drops_the_holders_of_all_chunks_that_are_still_garbage():
    metadata, marked = marked_chunks("gone", "partly", "again")
    metadata.do(put_chunks("k", ["again"], acks(1, 2, seen=marked.horizon)))
    disks = {"gone": (1, 2, 3), "partly": (1, 3), "again": (1,), "unknown": (1,)}
    chunks = tuple(GarbageChunk(COPIES, chunk_id(name), tuple(map(disk_id, some))) for name, some in disks.items())
    assert metadata.do(DropGarbage(0, chunks)).removed == 0
    assert metadata.do(DropGarbage(marked.horizon, chunks)).removed == 1
    found = metadata.ask(GetHolders(COPIES, tuple(map(chunk_id, disks)))).chunks
    assert {name: row.holders for name, row in found.items()} == {
        chunk_id("partly"): (disk_id(2),),
        chunk_id("again"): (disk_id(1), disk_id(2)),
    }
    revision = metadata.machine.revision()
    assert (metadata.do(DropGarbage(marked.horizon, chunks)).removed, metadata.machine.revision()) == (0, revision)


def test_a_refused_batch_drops_nothing():
    metadata, marked = marked_chunks("x")
    for chunks in (marked.chunks * 1001, (*marked.chunks, GarbageChunk(COPIES, b"short", ()))):
        assert metadata.code(DropGarbage(marked.horizon, chunks)) == "BadCommand"
    assert metadata.code(DropGarbage(marked.horizon, marked.chunks, epoch=7)) == "StaleSteward"
    assert metadata.do(MarkGarbage(marked.horizon, 1000)) == marked


def test_counting_and_marking_divide_the_garbage_at_a_revision():
    metadata, marked = marked_chunks("x", "y", "z")
    first = count_garbage_chunks(metadata.rows, 1, CountGarbage(marked.horizon), 2)
    second = count_garbage_chunks(metadata.rows, 1, CountGarbage(marked.horizon, first.cursor), 2)
    assert (first.chunks, second.chunks, second.cursor) == (2, 1, None)
    for revision, before in ((first.oldest, 0), (first.oldest + 1, 3)):
        assert metadata.ask(CountGarbage(revision)).chunks == before
        assert len(metadata.do(MarkGarbage(marked.horizon, 10, mark_garbage_cursor(revision))).chunks) == 3 - before
