"""Queries on one object: its current or a named version, delete markers, and parts of a completed object."""

import msgspec
import pytest

from metaraft.protocol.commands.buckets import SetVersioning
from metaraft.protocol.model import (
    AssembledBody,
    Chunk,
    ChunkRef,
    DeleteMarker,
    PartHead,
    UploadedPart,
    Version,
    VersionSelector,
)
from metaraft.protocol.queries.objects import GetObject, GetParts, ObjectFound, PartsFound
from metaraft.protocol.results import Failed
from metaraft.query.objects import FIRST_REFERENCES_MAX, REFERENCES_MAX, _decode_version_cached
from metaraft.rows.schema import (
    Kind,
    chunk_key,
    part_key,
    scheme_bytes,
    upload_assembly_key,
    version_key,
    versions_prefix,
)
from tests.metaraft.metadata import (
    COPIES,
    START_MS,
    Metadata,
    acks,
    chunk_id,
    disk_id,
    encode,
    put,
    put_chunks,
    with_bucket,
)
from tests.metaraft.query.listings import keep_null, keep_version, upload_id, version

UPLOAD = upload_id(50)


def found(metadata: Metadata, query: GetObject) -> ObjectFound:
    answer = metadata.ask(query)
    assert isinstance(answer, ObjectFound), answer
    return answer


def code(metadata: Metadata, query: GetObject | GetParts) -> str:
    answer = metadata.ask(query)
    assert isinstance(answer, Failed), answer
    assert answer.kind == "refused"
    return answer.code


# ---- versions


def with_versions() -> Metadata:
    """Versions of `k`: 30 is current, 20 a delete marker, 10 the null version. The null version of `n` is current."""
    metadata = with_bucket()
    keep_version(metadata.rows, "k", version(10, null=True, data=b"ten"))
    keep_version(metadata.rows, "k", version(20, deleted=True))
    keep_version(metadata.rows, "k", version(30, data=b"thirty"))
    keep_null(metadata.rows, "k", 10)
    keep_version(metadata.rows, "n", version(40))
    keep_version(metadata.rows, "n", version(41, null=True))
    keep_version(metadata.rows, "other", version(42))
    return metadata


@pytest.mark.parametrize(
    ("key", "which", "revision", "current"),
    [
        ("k", None, 30, True),
        ("k", VersionSelector(30), 30, True),
        ("k", VersionSelector(20), 20, False),
        ("k", VersionSelector(), 10, False),
        ("n", None, 41, True),
        ("n", VersionSelector(), 41, True),
        ("n", VersionSelector(40), 40, False),
    ],
)
def test_the_newest_or_the_named_version_is_returned(
    key: str, which: VersionSelector | None, revision: int, current: bool
) -> None:
    answer = found(with_versions(), GetObject("b", key, which=which))
    assert (answer.version.revision, answer.current) == (revision, current)
    assert answer.bucket.name == "b"


@pytest.mark.parametrize(
    ("key", "which", "expected"),
    [
        ("missing", None, "NoSuchKey"),
        ("", None, "NoSuchKey"),
        ("k\0", None, "NoSuchKey"),
        ("missing", VersionSelector(30), "NoSuchVersion"),
        ("missing", VersionSelector(), "NoSuchVersion"),
        ("", VersionSelector(), "NoSuchVersion"),
        ("k", VersionSelector(10), "NoSuchVersion"),
        ("n", VersionSelector(41), "NoSuchVersion"),
        ("k", VersionSelector(31), "NoSuchVersion"),
        ("k", VersionSelector(42), "NoSuchVersion"),
        ("k", VersionSelector(-1), "NoSuchVersion"),
        ("k", VersionSelector((1 << 64) - 1), "NoSuchVersion"),
        ("other", VersionSelector(), "NoSuchVersion"),
    ],
)
def test_missing_items_are_refused(key: str, which: VersionSelector | None, expected: str) -> None:
    assert code(with_versions(), GetObject("b", key, which=which)) == expected


def test_a_delete_marker_is_returned_as_such() -> None:
    metadata = with_versions()
    keep_version(metadata.rows, "k", version(50, deleted=True))
    for which in (None, VersionSelector(50)):
        answer = found(metadata, GetObject("b", "k", which=which))
        assert (answer.version.revision, answer.version.body, answer.current) == (50, DeleteMarker(), True)
    answer = found(metadata, GetObject("b", "k", which=VersionSelector(20)))
    assert (answer.version.body, answer.current) == (DeleteMarker(), False)


def test_a_version_written_before_there_were_null_ones_is_null() -> None:
    metadata = with_bucket()
    made = version(7)
    old = [getattr(made, name) for name in made.__struct_fields__[:8]]
    metadata.rows.insert(version_key(versions_prefix(1, 1, b"k"), 7), encode(old))
    for which in (None, VersionSelector()):
        answer = found(metadata, GetObject("b", "k", which=which))
        assert answer.version == msgspec.structs.replace(made, null=True, owner="")


def test_an_older_version_is_returned_with_the_holders_of_its_chunks() -> None:
    metadata = with_bucket(disks=2)
    metadata.do(SetVersioning("b", "enabled"))
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    first = found(metadata, GetObject("b", "k")).version.revision
    metadata.do(put("k"))
    answer = found(metadata, GetObject("b", "k", which=VersionSelector(first)))
    assert answer.holders == {chunk_id("x"): (disk_id(1), disk_id(2))}


# ---- completed objects


def keep_part(metadata: Metadata, number: int, chunks: int, size: int) -> UploadedPart:
    """Write a part with `chunks` references and `size` bytes."""
    ids = [chunk_id((number, at)) for at in range(chunks)]
    each = size // max(chunks, 1)
    refs = tuple(ChunkRef(one, 0, each, each) for one in ids)
    head = PartHead(number, START_MS, f"etag{number}", size, b"m" * 16, COPIES, chunks)
    metadata.rows.insert(part_key(1, UPLOAD, number), encode(head))
    metadata.rows.insert(part_key(1, UPLOAD, number, Kind.PART_CHUNKS), encode(refs))
    for one in ids:
        row = encode(Chunk(each, 1, None, (disk_id(1), disk_id(2))))
        metadata.rows.insert(chunk_key(1, scheme_bytes(COPIES), one), row)
    return UploadedPart(head, refs)


def assembled(sizes: dict[int, tuple[int, int]]) -> Metadata:
    """Metadata with the object `k`, completed from parts: number -> (chunk references, size)."""
    metadata = with_bucket()
    for number, (chunks, size) in sizes.items():
        keep_part(metadata, number, chunks, size)
    parts = tuple((number, size) for number, (_, size) in sizes.items())
    total = sum(size for _, size in parts)
    body = AssembledBody(UPLOAD, parts)
    keep_version(metadata.rows, "k", msgspec.structs.replace(version(60), size=total, body=body))
    metadata.rows.insert(upload_assembly_key(1, UPLOAD), encode([1]))
    return metadata


def numbers(parts: tuple[UploadedPart, ...]) -> list[int]:
    return [one.head.number for one in parts]


@pytest.mark.parametrize(
    ("offset", "expected"),
    [
        (0, [1, 3, 7]),
        (9, [1, 3, 7]),
        (10, [3, 7]),
        (29, [3, 7]),
        (30, [7]),
        (34, [7]),
        (35, []),
        (1 << 50, []),
        (-1, [7]),
        (-5, [7]),
        (-6, [3, 7]),
        (-35, [1, 3, 7]),
        (-1000, [1, 3, 7]),
    ],
)
def test_a_completed_object_is_returned_with_the_parts_from_an_offset(offset: int, expected: list[int]) -> None:
    metadata = assembled({1: (1, 10), 3: (2, 20), 7: (1, 5)})
    answer = found(metadata, GetObject("b", "k", offset=offset))
    assert numbers(answer.parts) == expected
    wanted = {ref.chunk_id for part in answer.parts for ref in part.chunks}
    wanted -= {chunk_id((3, 0))} if offset in (29, -6) else set()
    assert answer.holders == dict.fromkeys(wanted, (disk_id(1), disk_id(2)))


@pytest.mark.parametrize(
    ("offset", "length", "chunks"),
    [(0, 10, [(1, 0)]), (19, 2, [(1, 1), (2, 0)]), (3000, 11, [(151, 0), (151, 1)]), (-1, 99, [(400, 1)])],
)
def test_a_range_looks_up_only_its_own_parts_and_chunks(offset, length, chunks):
    metadata = assembled(dict.fromkeys(range(1, 401), (2, 20)))
    answer = found(metadata, GetObject("b", "k", offset=offset, length=length))
    assert numbers(answer.parts) == sorted({number for number, _ in chunks})
    assert list(answer.holders) == [*map(chunk_id, chunks)]


def test_a_long_row_is_decoded_once_and_again_after_any_change():
    body = AssembledBody(UPLOAD, tuple((number, 1) for number in range(1, 401)))
    first, second = (encode(Version(1, 1, 400, "e" * 32, "", body, tags={"a": value})) for value in "12")
    assert _decode_version_cached(first) is _decode_version_cached(bytes(bytearray(first)))
    assert _decode_version_cached(second).tags == {"a": "2"}


def test_an_empty_part_is_skipped() -> None:
    metadata = assembled({1: (1, 10), 2: (0, 0)})
    assert numbers(found(metadata, GetObject("b", "k", offset=10)).parts) == []
    metadata = assembled({1: (0, 0)})
    assert found(metadata, GetObject("b", "k")).parts == ()


def test_a_completed_object_is_returned_with_the_requested_part() -> None:
    metadata = assembled({1: (1, 10), 3: (2, 20)})
    answer = found(metadata, GetObject("b", "k", part=3))
    assert numbers(answer.parts) == [3]
    assert set(answer.holders) == {chunk_id((3, 0)), chunk_id((3, 1))}
    bare = found(metadata, GetObject("b", "k", part=3, with_holders=False))
    assert (numbers(bare.parts), bare.holders) == ([3], {})
    for number in (0, 2, -1, 1 << 40):
        assert found(metadata, GetObject("b", "k", part=number)).parts == ()


def test_without_holders_no_part_is_read() -> None:
    answer = found(assembled({1: (1, 10)}), GetObject("b", "k", with_holders=False))
    assert (answer.parts, answer.holders) == ((), {})


def test_the_first_response_has_few_parts_and_at_least_one() -> None:
    each = FIRST_REFERENCES_MAX // 2
    metadata = assembled(dict.fromkeys(range(1, 6), (each, 10 * each)))
    assert numbers(found(metadata, GetObject("b", "k")).parts) == [1, 2]
    metadata = assembled(dict.fromkeys(range(1, 4), (FIRST_REFERENCES_MAX + 1, 100)))
    assert numbers(found(metadata, GetObject("b", "k")).parts) == [1]
    metadata = assembled(dict.fromkeys(range(1, 100), (1, 0)) | {100: (1, 1)})
    assert numbers(found(metadata, GetObject("b", "k")).parts) == [100]


def test_additional_parts_are_read_by_number() -> None:
    metadata = assembled({1: (1, 10), 3: (2, 20), 7: (1, 5)})
    answer = metadata.ask(GetParts(UPLOAD, (3, 7)))
    assert isinstance(answer, PartsFound)
    assert numbers(answer.parts) == [3, 7]
    assert len(answer.holders) == 3
    bare = metadata.ask(GetParts(UPLOAD, (3, 7), with_holders=False))
    assert bare == PartsFound(answer.parts)
    assert metadata.ask(GetParts(UPLOAD, ())) == PartsFound(())


def test_parts_read_by_number_are_limited_by_their_references() -> None:
    each = REFERENCES_MAX // 2
    metadata = assembled(dict.fromkeys(range(1, 5), (each, each)))
    answer = metadata.ask(GetParts(UPLOAD, (1, 2, 3, 4), with_holders=False))
    assert isinstance(answer, PartsFound)
    assert numbers(answer.parts) == [1, 2]


def test_parts_before_a_missing_one_are_returned() -> None:
    metadata = assembled({1: (1, 10), 3: (2, 20)})
    answer = metadata.ask(GetParts(UPLOAD, (1, 2, 3), with_holders=False))
    assert isinstance(answer, PartsFound)
    assert numbers(answer.parts) == [1]


@pytest.mark.parametrize(
    ("upload", "asked"),
    [
        (upload_id(51), (1,)),
        (b"", (1,)),
        (b"u" * 5000, (1,)),
        (UPLOAD, (2,)),
        (UPLOAD, (0,)),
        (UPLOAD, (-1,)),
        (UPLOAD, (1 << 40,)),
    ],
)
def test_missing_parts_are_refused(upload: bytes, asked: tuple[int, ...]) -> None:
    assert code(assembled({1: (1, 10)}), GetParts(upload, asked)) == "NoSuchUpload"


def test_parts_of_an_upload_in_progress_cannot_be_read() -> None:
    metadata = with_bucket()
    keep_part(metadata, 1, 1, 10)
    assert code(metadata, GetParts(UPLOAD, (1,))) == "NoSuchUpload"


def test_an_inline_object_has_no_parts() -> None:
    metadata = with_bucket()
    metadata.do(put("k"))
    answer = found(metadata, GetObject("b", "k", offset=-2, part=1))
    assert (answer.parts, answer.holders) == ((), {})
