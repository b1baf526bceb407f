"""Listings of all chunks and references, in pages of any size: each is listed once, also of large objects."""

from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec
import pytest

from metaraft.protocol.commands.buckets import CreateBucket, SetVersioning
from metaraft.protocol.commands.chunks import ReleaseChunkReferences
from metaraft.protocol.commands.disks import RemoveDisk
from metaraft.protocol.commands.objects import CopyObject, DeleteObject
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import ChunkReferences, ListChunks, ListReferences, ReferencesFound
from metaraft.protocol.slices import SLICES, slice_of_chunk
from tests.metaraft.metadata import (
    COPIES,
    Metadata,
    acks,
    chunk_id,
    disk_id,
    error_code,
    put,
    put_chunks,
    with_bucket,
)
from tests.metaraft.versions import assembled, begin, put_parts

TWO = Replicated(2)


def parts_of(key: str, count: int) -> dict[int, Sequence[object]]:
    """Parts with two chunks each."""
    return {number: [(key, number, n) for n in range(2)] for number in range(1, count + 1)}


def world() -> tuple[Metadata, bytes]:
    """Metadata with every kind of version and upload, and the id of an upload in progress."""
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("two", "o", TWO))
    metadata.do(put("inline"))
    metadata.do(put_chunks("one", ["a"], acks(1, 2)))
    metadata.do(put_chunks("twice", ["a", "b", "a"], acks(1, 2, 3)))
    metadata.do(put_chunks("two", ["a"], acks(1, 3), bucket="two", bucket_id=2, scheme=TWO))
    metadata.do(put_chunks("gone", ["g"], acks(1, 2)))
    metadata.do(DeleteObject("b", "gone"))
    metadata.do(put_chunks("taken down", ["d"], acks(1, 2)))
    metadata.do(SetVersioning("b", "enabled"))
    metadata.do(put_chunks("one", ["c"], acks(2, 3)))
    metadata.do(DeleteObject("b", "twice"))
    assembled(metadata, "done", parts_of("done", 5))
    metadata.do(CopyObject("b", "done", "b", "copy"))
    under_way = begin(metadata, "under way")
    put_parts(metadata, under_way, parts_of("under way", 3))
    return metadata, under_way.upload_id


def pages(metadata: Metadata, query: ListChunks | ListReferences, rows_max: int = 10_000) -> Iterator:
    """All pages of a listing."""
    while query.cursor is not None:
        page = metadata.ask(query, rows_max=rows_max)
        yield page
        query = msgspec.structs.replace(query, cursor=page.cursor)


def chunks_of(metadata: Metadata, limit: int, rows_max: int = 10_000) -> list[tuple[Replicated, bytes]]:
    """The chunks of all pages."""
    found: list[tuple[Replicated, bytes]] = []
    for page in pages(metadata, ListChunks(b"", limit), rows_max):
        assert len(page.chunks) <= max(limit, 1)
        for chunk in page.chunks:
            assert isinstance(chunk.scheme, Replicated)
            assert len(chunk.holders) >= 2
            found.append((chunk.scheme, chunk.chunk_id))
    return found


def references_of(metadata: Metadata, limit: int, rows_max: int = 10_000, **fields) -> list[ChunkReferences]:
    """The references of all pages."""
    return [one for page in pages(metadata, ListReferences(b"", limit, **fields), rows_max) for one in page.references]


@pytest.mark.parametrize(("limit", "rows_max"), [(1000, 10_000), (1, 10_000), (3, 10_000), (0, 1), (5, 2)])
def test_each_referenced_chunk_is_listed_once(limit: int, rows_max: int) -> None:
    metadata, _ = world()
    found = chunks_of(metadata, limit, rows_max)
    names: list[object] = ["a", "b", "c", "d", "g"]
    names += [("done", number, n) for number in range(1, 6) for n in range(2)]
    names += [("under way", number, n) for number in range(1, 4) for n in range(2)]
    assert sorted(id_ for scheme, id_ in found if scheme == COPIES) == sorted(map(chunk_id, names))
    assert [id_ for scheme, id_ in found if scheme == TWO] == [chunk_id("a")]
    metadata.do(ReleaseChunkReferences(1000))
    assert (COPIES, chunk_id("g")) not in chunks_of(metadata, limit, rows_max)


@pytest.mark.parametrize(("limit", "rows_max"), [(10_000, 10_000), (1, 10_000), (3, 10_000), (0, 1), (7, 2)])
def test_each_reference_is_listed_once_with_its_object(limit: int, rows_max: int) -> None:
    metadata, upload_id = world()
    found = references_of(metadata, limit, rows_max)
    of = Counter((one.bucket, one.key, one.upload_id) for one in found for _ in one.chunk_ids)
    assert of == {
        ("b", "one", b""): 2,
        ("b", "twice", b""): 2,
        ("two", "two", b""): 1,
        ("b", "taken down", b""): 1,
        ("b", "done", b""): 10,
        ("b", "copy", b""): 10,
        ("b", "under way", upload_id): 6,
    }
    ones = [(one.null, one.chunk_ids) for one in found if one.key == "one"]
    assert ones == [(False, (chunk_id("c"),)), (True, (chunk_id("a"),))]
    assert {one.scheme for one in found if one.bucket == "two"} == {TWO}
    assert all(one.revision > 0 for one in found if not one.upload_id)


def test_references_and_chunks_match_once_the_trash_is_empty() -> None:
    metadata, _ = world()
    metadata.do(ReleaseChunkReferences(1000))
    referred = {(one.scheme, chunk) for one in references_of(metadata, 4) for chunk in one.chunk_ids}
    assert referred == set(chunks_of(metadata, 2))


@pytest.mark.parametrize(
    "query",
    [
        ListChunks(b"x"),
        ListChunks(b"x" * 36),
        ListReferences(b"x"),
        ListReferences(b"\x00\x00x"),
        ListReferences(b"\x00\x00\x20\x00\x00\x00\x02"),
        ListReferences(b"\x00\x00\x20\x00\x00\x00\x01" + bytes(3000)),
    ],
)
def test_an_invalid_cursor_is_refused(query: ListChunks | ListReferences) -> None:
    metadata, _ = world()
    assert error_code(metadata.ask(query)) == "BadQuery"


def test_objects_deleted_between_two_pages_are_skipped() -> None:
    metadata, _ = world()
    page = metadata.ask(ListReferences(limit=3))
    assert isinstance(page, ReferencesFound)
    assert page.cursor is not None
    for key in ("one", "done", "copy", "twice", "taken down"):
        metadata.do(DeleteObject("b", key))
    assert isinstance(metadata.ask(ListReferences(page.cursor)), ReferencesFound)


def test_garbage_is_what_no_scheme_refers_to_and_counts_once() -> None:
    metadata = with_bucket(disks=3)
    metadata.do(CreateBucket("two", "o", TWO))
    metadata.do(put_chunks("k", ["a"], acks(1, 2)))
    metadata.do(put_chunks("k", ["a"], acks(1, 2), bucket="two", bucket_id=2, scheme=TWO))
    size = metadata.ask(ListChunks(b"")).chunks[0].size
    for bucket, garbage_bytes in (("two", 0), ("b", size)):
        metadata.do(DeleteObject(bucket, "k"))
        metadata.do(ReleaseChunkReferences(1000))
        assert metadata.ask(ListChunks(b"")).garbage_bytes == garbage_bytes


@pytest.mark.parametrize(("bucket", "prefix"), [("b", ""), ("b", "t"), ("b", "one"), ("b", "under"), ("two", "")])
def test_references_can_be_limited_to_a_bucket_and_a_prefix(bucket: str, prefix: str) -> None:
    metadata, _ = world()
    found = references_of(metadata, 2, bucket_id={"b": 1, "two": 2}[bucket], prefix=prefix)
    everything = metadata.ask(ListReferences()).references
    assert found == [one for one in everything if one.bucket == bucket and one.key.startswith(prefix)] != []


def searched(metadata, **fields):
    """The chunks of all pages of three rows each."""
    return [chunk for page in pages(metadata, ListChunks(b"", **fields), 3) for chunk in page.chunks]


def test_each_slice_has_its_own_chunks_of_all_schemes():
    metadata, _ = world()
    metadata.do(put_chunks("many", range(400), acks(1, 2)))
    chunks = searched(metadata)
    for number in range(SLICES):
        assert searched(metadata, slice_number=number) == [c for c in chunks if slice_of_chunk(c.chunk_id) == number]


def test_a_search_finds_the_chunks_of_a_disk_also_after_its_removal():
    metadata, _ = world()
    held = [chunk for chunk in searched(metadata) if disk_id(3) in chunk.holders]
    assert searched(metadata, disks=(disk_id(3),)) == held
    metadata.do(RemoveDisk(disk_id(3)))
    found = searched(metadata, disks=(disk_id(3),))
    assert [chunk.row_id for chunk in found] == [chunk.row_id for chunk in held]
    assert {(chunk.removed, disk_id(3) in chunk.holders) for chunk in found} == {((disk_id(3),), False)}


@pytest.mark.parametrize("lacking", [1, 2, 3])
def test_a_search_counts_neither_absent_nor_removed_disks(lacking):
    metadata, _ = world()
    metadata.do(RemoveDisk(disk_id(3)))
    short = [c.row_id for c in searched(metadata) if c.scheme.n - (disk_id(1) in c.holders) >= lacking]
    assert [c.row_id for c in searched(metadata, lacking=lacking, absent=(disk_id(2),))] == short != []


def test_a_page_of_a_search_ends_by_the_rows_that_it_has_read():
    page = world()[0].ask(ListChunks(lacking=3), rows_max=3)
    assert not page.chunks
    assert page.cursor is not None
