"""A bucket changes its number of copies: references move to the new scheme, and are counted exactly at each step."""

import pytest

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetScheme
from metaraft.protocol.commands.chunks import ConvertChunks, MarkGarbage
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.commands.steward import AcquireLease, RaiseLevel, RecordUnderReplicated
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.model import AssembledBody, ErasureCoded, Parts, Replicated, Scheme, UnderReplicated
from metaraft.protocol.queries.buckets import BucketFound, GetBucket
from metaraft.protocol.queries.chunks import GetSpace, SpaceFound
from metaraft.protocol.queries.rewrites import ListRewrites
from metaraft.protocol.results import BucketDone, ChunksConverted, LeaseGranted, PartDone
from metaraft.rows.schema import Kind, scheme_bytes, upload_assembly_key
from tests.metaraft.metadata import COPIES, Metadata, acks, chunk_id, disk_id, put, put_chunks, with_bucket
from tests.metaraft.state.references import convert, recount
from tests.metaraft.versions import (
    assembled,
    assembly_row,
    begin,
    chunk_rows,
    complete_command,
    copy_command,
    count,
    decode,
    dereference,
    kinds,
    made,
    part_command,
    part_rows,
    put_parts,
    set_versioning,
    versions,
)

ONE, TWO = Replicated(1), Replicated(2)


def set_copies(metadata: Metadata, copies: int, bucket: str = "b") -> None:
    assert isinstance(metadata.do(SetScheme(bucket, Replicated(copies))), Done)


def scheme_of(metadata: Metadata, key: str, bucket_id: int = 1) -> set[Scheme]:
    """The schemes of the newest version's parts."""
    body = versions(metadata, key, bucket_id)[0].body
    match body:
        case Parts(parts):
            return {part.scheme for part in parts}
        case AssembledBody(upload_id, parts):
            rows = part_rows(metadata, upload_id)
            return {rows[number].head.scheme for number, _ in parts}
        case _:
            return set()


def holders(metadata: Metadata, name: str, scheme: Scheme) -> set[int]:
    return {disk[0] for disk in chunk_rows(metadata)[scheme_bytes(scheme), chunk_id(name)].holders}


def under_replicated(metadata: Metadata) -> UnderReplicated | None:
    found = metadata.ask(GetSpace())
    assert isinstance(found, SpaceFound)
    return found.space.under_replicated


def is_converting(metadata: Metadata, bucket: str = "b") -> bool:
    found = metadata.ask(GetBucket(bucket))
    assert isinstance(found, BucketFound)
    return found.converting


@pytest.mark.parametrize("limit", [1, 2, 3, 1000])
def test_every_kind_of_version_and_upload_is_converted(limit: int) -> None:
    metadata = with_bucket(disks=3)
    set_versioning(metadata, "enabled")
    made(metadata, put("inline"))
    made(metadata, put_chunks("parts", ["a", "b", "a"], acks(1, 2)))
    made(metadata, put_chunks("parts", ["a"], acks(1, 2)))
    assembled(metadata, "assembled", {1: ["c", "d"], 2: [], 3: ["a"]})
    made(metadata, DeleteObject("b", "assembled"))
    upload = begin(metadata, "upload")
    put_parts(metadata, upload, {1: ["e"], 7: ["a", "f"]})
    before = recount(metadata)

    set_copies(metadata, 2)
    assert is_converting(metadata)
    steps = convert(metadata, limit)
    assert not is_converting(metadata)
    assert Kind.CONVERSION not in kinds(metadata)
    assert sum(step.references for step in steps) == before.total() == 10
    assert recount(metadata) == {(scheme_bytes(TWO), name): number for (_, name), number in before.items()}
    assert {part.head.scheme for part in part_rows(metadata, upload.upload_id).values()} == {TWO}
    assert [holders(metadata, name, TWO) for name in "abcdef"] == [{1, 2, 3}] + [{1, 2}] + [{1, 2, 3}] * 4
    made(metadata, complete_command(upload, [1, 7], 2))
    assert Kind.CONVERSION not in kinds(metadata), "all its parts were converted"


def test_a_chunk_under_both_schemes_is_no_garbage_at_any_step() -> None:
    """Another bucket still has it under the old scheme; later nobody has, and its disks must not delete it."""
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", COPIES))
    made(metadata, put_chunks("k", ["x"], acks(1, 2)))
    made(metadata, put_chunks("k", ["x"], acks(2, 3), bucket="c", bucket_id=2))
    set_copies(metadata, 1)
    convert(metadata)
    assert (count(metadata, "x"), count(metadata, "x", ONE)) == (1, 1)
    made(metadata, DeleteObject("c", "k"))
    dereference(metadata)
    metadata.do(CreateBucket("later", "o", COPIES))
    done = metadata.do(MarkGarbage(metadata.machine.revision(), 10))
    assert done.chunks == (), "the disks need it for the other scheme"
    assert [*chunk_rows(metadata)] == [(scheme_bytes(ONE), chunk_id("x"))]


def test_a_garbage_row_of_the_new_scheme_gets_the_holders_of_the_old_one() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", ONE))
    made(metadata, put_chunks("k", ["x"], acks(3), bucket="c", bucket_id=2, scheme=ONE))
    made(metadata, DeleteObject("c", "k"))
    dereference(metadata)
    metadata.do(CreateBucket("later", "o", COPIES))
    horizon = metadata.machine.revision()
    assert metadata.do(MarkGarbage(horizon, 10)).chunks[0].holders == (disk_id(3),)
    made(metadata, put_chunks("k", ["x"], acks(1, 2, seen=horizon)))
    set_copies(metadata, 1)
    convert(metadata)
    assert holders(metadata, "x", ONE) == {1, 2}, "disk 3 may have deleted it"


def test_references_in_the_trash_are_removed_from_the_row_that_counts_them() -> None:
    metadata = with_bucket(disks=3)
    made(metadata, put_chunks("k", ["x", "y"], acks(1, 2)))
    made(metadata, put_chunks("k", ["x"], acks(1, 2)))
    upload = begin(metadata, "u")
    put_parts(metadata, upload, {1: ["x"], 2: ["x"], 3: ["z"]})
    made(metadata, complete_command(upload, [1], 3))
    set_copies(metadata, 2)
    convert(metadata)
    assert (count(metadata, "x"), count(metadata, "x", TWO)) == (2, 2)
    recount(metadata)
    while dereference(metadata, 1)[1]:
        recount(metadata)
    assert {place: row.count for place, row in chunk_rows(metadata).items() if row.count} == {
        (scheme_bytes(TWO), chunk_id("x")): 2
    }


def test_an_upload_that_began_before_the_change_commits_and_is_converted() -> None:
    metadata = with_bucket(disks=3)
    set_copies(metadata, 1)
    convert(metadata)
    made(metadata, put_chunks("k", ["x"], acks(1, 2)))
    assert scheme_of(metadata, "k") == {COPIES}
    assert is_converting(metadata)
    assert convert(metadata) == [ChunksConverted(1, more=False)]
    assert scheme_of(metadata, "k") == {ONE}
    recount(metadata)
    assert metadata.code(put_chunks("l", ["x"], acks(1))) == "PutAgain", "it needs the quorum of its own scheme"


def test_a_part_that_was_stored_before_the_change_is_converted_with_the_completed_object() -> None:
    metadata = with_bucket(disks=3)
    upload = begin(metadata)
    set_copies(metadata, 1)
    convert(metadata)
    assert isinstance(metadata.do(part_command(upload, 1, ["x"])), PartDone)
    assert isinstance(metadata.do(part_command(upload, 2, ["y"], scheme=ONE)), PartDone)
    made(metadata, complete_command(upload, [1, 2], 2))
    assert scheme_of(metadata, "k") == {COPIES, ONE}
    assert convert(metadata) == [ChunksConverted(1, more=False)]
    assert scheme_of(metadata, "k") == {ONE}
    recount(metadata)


def test_level_1_accepts_only_the_scheme_of_the_bucket() -> None:
    metadata = with_bucket(Metadata(level=1), disks=3)
    metadata.do(CreateBucket("c", "o", ONE))
    assert metadata.code(put_chunks("k", ["x"], acks(1, 2), scheme=TWO)) == "BadBody"
    assert metadata.code(SetScheme("b", ONE)) == "UnknownLevel"
    upload, _ = assembled(metadata, "k", {1: ["x"]})
    made(metadata, CopyObject("b", "k", "c", "k"))
    made(metadata, CopyObject("b", "k", "b", "l"))
    assert Kind.CONVERSION not in kinds(metadata)
    assembly = assembly_row(metadata, upload)
    assert assembly is not None
    assert (assembly.count, assembly.bucket_id) == (3, 0)
    row = metadata.rows.get(upload_assembly_key(1, upload.upload_id))
    assert len(decode(row)) == 4, "members of the first release write the same bytes"


def test_copies_between_buckets_get_the_scheme_of_their_bucket() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", ONE))
    made(metadata, put_chunks("k", ["x"], acks(1, 2), bucket="c", bucket_id=2, scheme=ONE))
    made(metadata, CopyObject("c", "k", "b", "k"))
    assert is_converting(metadata)
    assert not is_converting(metadata, "c")
    convert(metadata)
    assert (count(metadata, "x"), count(metadata, "x", ONE)) == (1, 1)
    assert under_replicated(metadata) is not None
    source = versions(metadata, "k", 2)[0].revision
    upload = begin(metadata, "u")
    assert isinstance(metadata.do(copy_command(upload, 1, ("c", "k", source), 0, 50)), PartDone)
    made(metadata, complete_command(upload, [1], 1))
    convert(metadata)
    assert (count(metadata, "x"), count(metadata, "x", ONE)) == (2, 1)
    assert scheme_of(metadata, "u") == {COPIES}


def test_parts_shared_by_two_buckets_keep_the_scheme_with_more_replicas() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("c", "o", COPIES))
    assembled(metadata, "k", {1: ["x"], 2: ["y"]})
    made(metadata, CopyObject("b", "k", "c", "k"))
    set_copies(metadata, 1)
    convert(metadata)
    assert scheme_of(metadata, "k") == scheme_of(metadata, "k", 2) == {COPIES}
    set_copies(metadata, 5, "c")
    convert(metadata)
    assert scheme_of(metadata, "k") == {Replicated(5)}
    made(metadata, DeleteObject("c", "k"))
    set_copies(metadata, 2)
    convert(metadata)
    assert scheme_of(metadata, "k") == {TWO}
    recount(metadata)


@pytest.mark.parametrize(("level", "queued"), [(6, set()), (7, {"b"})])
def test_a_version_whose_shared_parts_have_too_many_replicas_is_rewritten_from_level_7(level, queued):
    metadata = with_bucket(Metadata(level=level), disks=3)
    metadata.do(CreateBucket("c", "o", COPIES))
    assembled(metadata, "k", {1: ["x"]})
    made(metadata, CopyObject("b", "k", "c", "k"))
    set_copies(metadata, 2)
    convert(metadata)
    assert metadata.ask(ListRewrites()).buckets.keys() == queued
    metadata.do(RaiseLevel(7))
    for bucket in "bc":  # the bucket c has another scheme, and keeps it
        metadata.do(SetScheme(bucket, TWO, restarts=True))
    convert(metadata)
    assert metadata.ask(ListRewrites()).buckets.keys() == {"b"}


def test_parts_shared_within_one_bucket_are_converted() -> None:
    metadata = with_bucket(disks=3)
    assembled(metadata, "k", {1: ["x"], 2: ["y"]})
    made(metadata, CopyObject("b", "k", "b", "l"))
    made(metadata, CopyObject("b", "l", "b", "m"))
    set_copies(metadata, 1)
    assert sum(step.references for step in convert(metadata)) == 2
    assert scheme_of(metadata, "m") == {ONE}
    recount(metadata)


def test_an_object_that_is_renamed_to_a_converted_key_is_still_converted() -> None:
    metadata = with_bucket(disks=3)
    assembled(metadata, "z", {1: ["x"]})
    made(metadata, put_chunks("b", ["y"], acks(1, 2)))
    set_copies(metadata, 1)
    assert metadata.do(ConvertChunks(2)) == ChunksConverted(1, more=True)
    made(metadata, CopyObject("b", "z", "b", "a"))
    made(metadata, DeleteObject("b", "z"))
    convert(metadata)
    assert scheme_of(metadata, "a") == {ONE}
    recount(metadata)


def test_a_new_change_begins_again_and_the_same_number_changes_nothing() -> None:
    metadata = with_bucket(disks=3)
    for key in "abc":
        made(metadata, put_chunks(key, [key], acks(1, 2)))
    set_copies(metadata, 1)
    assert metadata.do(ConvertChunks(2)) == ChunksConverted(1, more=True)
    revision = metadata.machine.revision()
    assert metadata.do(SetScheme("b", ONE)) == Done(revision)
    set_copies(metadata, 2)
    convert(metadata, 2)
    assert [scheme_of(metadata, key) for key in "abc"] == [{TWO}] * 3
    assert metadata.do(ConvertChunks(10)) == ChunksConverted(0, more=False)
    recount(metadata)


def test_a_deleted_bucket_ends_its_conversion() -> None:
    metadata = with_bucket(disks=3)
    upload = begin(metadata)
    put_parts(metadata, upload, {1: ["x"]})
    set_copies(metadata, 1)
    metadata.do(AbortUpload("b", "k", upload.upload_id))
    assert isinstance(metadata.do(DeleteBucket("b")), Done)
    assert isinstance(metadata.do(CreateBucket("b", "o", TWO)), BucketDone)
    assert not is_converting(metadata)
    convert(metadata)
    assert Kind.CONVERSION not in kinds(metadata)


def test_more_copies_leave_chunks_to_be_counted_and_repaired() -> None:
    metadata = with_bucket(disks=3)
    made(metadata, put_chunks("a", ["a"], acks(1, 2, 3)))
    set_copies(metadata, 2)
    convert(metadata)
    assert under_replicated(metadata) is None, "there are enough replicas"
    made(metadata, put_chunks("b", ["b"], acks(1, 2), scheme=TWO))
    set_copies(metadata, 3)
    began = metadata.machine.revision()
    convert(metadata)
    found = under_replicated(metadata)
    assert found is not None
    assert found.chunks is None
    metadata.do(RecordUnderReplicated(found.since, 1, 0))
    made(metadata, put_chunks("c", ["c"], acks(1, 2), scheme=TWO))
    convert(metadata)
    metadata.do(RecordUnderReplicated(found.since, 0, 0))
    again = under_replicated(metadata)
    assert again is not None, "that count began before the last conversion"
    assert (again.chunks, again.since) == (None, found.since)
    assert began < again.grown
    metadata.do(RecordUnderReplicated(again.grown, 0, 0))
    assert under_replicated(metadata) is None


def test_invalid_schemes_and_stale_stewards_are_refused() -> None:
    metadata = with_bucket()
    for scheme in (Replicated(0), Replicated(16), ErasureCoded(1, 1), ErasureCoded(2, 3), ErasureCoded(14, 3)):
        assert metadata.code(SetScheme("b", scheme)) == "InvalidScheme"
    assert metadata.code(SetScheme("nowhere", ONE)) == "NoSuchBucket"
    assert metadata.do(AcquireLease("s", 0)) == LeaseGranted(1)
    set_copies(metadata, 1)
    assert metadata.code(ConvertChunks(1, epoch=2)) == "StaleSteward"
    assert metadata.do(ConvertChunks(1, epoch=1)) == ChunksConverted(0, more=False)


def test_a_conversion_survives_a_restart_of_the_member() -> None:
    one, other = with_bucket(disks=3), with_bucket(disks=3)
    for metadata in (one, other):
        assembled(metadata, "k", {number: [number] for number in range(1, 20)})
        set_copies(metadata, 2)
        while metadata.do(ConvertChunks(3)).more:
            if metadata is one:
                metadata.restart()
    assert one.facts() == other.facts()
    assert one.rows.set_hash == other.rows.set_hash
