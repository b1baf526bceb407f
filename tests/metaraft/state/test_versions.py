"""Versions: the effects of put, delete and copy on the history of a key, and finding its null version."""

from collections.abc import Iterator

import msgspec
import pytest

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.chunks import ReleaseChunkReferences
from metaraft.protocol.commands.objects import Condition, CopyObject, DeleteObject, SetTags
from metaraft.protocol.conditions import ConditionTarget, check_condition
from metaraft.protocol.model import (
    Checksum,
    ChecksumAlgorithm,
    DeleteMarker,
    Inline,
    Usage,
    Version,
    Versioning,
    VersionSelector,
)
from metaraft.protocol.results import Failed, ObjectDone
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import Kind, owner_usage_key
from tests.metaraft.metadata import START_MS, Metadata, acks, etag, put, put_chunks, with_bucket
from tests.metaraft.versions import kinds, made, null_row, set_versioning, trash_rows, value, versions

NULL = VersionSelector()


def with_versions(versioning: Versioning) -> Metadata:
    metadata = with_bucket(disks=3)
    set_versioning(metadata, versioning)
    return metadata


def history(metadata: Metadata, key: str = "k") -> list[str]:
    """A key's versions as text, the newest first: their data, `x` for a delete marker, and `-` after null ones."""
    found = []
    for version in versions(metadata, key):
        text = version.body.data.decode() if isinstance(version.body, Inline) else "x"
        found.append(text + ("-" if version.null else ""))
    return found


def played(metadata: Metadata, story: str) -> None:
    """Letters are puts of themselves, `x` is a delete, `+` enables versioning and `-` suspends it."""
    for step in story:
        if step in "+-":
            set_versioning(metadata, "enabled" if step == "+" else "suspended")
        else:
            made(metadata, DeleteObject("b", "k") if step == "x" else put("k", step.encode()))


def check_null(metadata: Metadata, key: str = "k") -> None:
    """The null version is the newest of its key, or its NULL row names it."""
    there = versions(metadata, key)
    null = [version.revision for version in there if version.null]
    assert len(null) <= 1
    assert null_row(metadata, key) == (null[0] if null and not there[0].null else None)


# ---- what becomes of a key


@pytest.mark.parametrize(
    ("story", "left"),
    [
        ("ab", ["b-"]),
        ("abx", []),
        ("x", []),
        ("+ab", ["b", "a"]),
        ("a+bc", ["c", "b", "a-"]),
        ("a+bx", ["x", "b", "a-"]),
        ("+x", ["x"]),
        ("+xx", ["x", "x"]),
        ("a+b-c", ["c-", "b"]),
        ("a+b-cd", ["d-", "b"]),
        ("+ab-c", ["c-", "b", "a"]),
        ("+a-b+c-d", ["d-", "c", "a"]),
        ("a+b-x", ["x-", "b"]),
        ("a+b-xx", ["x-", "b"]),
        ("+a-x", ["x-", "a"]),
        ("-x", ["x-"]),
        ("-xa", ["a-"]),
        ("a+bx-c+d", ["d", "c-", "x", "b"]),
        ("a-b", ["b-"]),
        ("a-x+b", ["b", "x-"]),
    ],
)
def test_the_versioning_of_a_bucket_decides_which_versions_are_kept(story: str, left: list[str]) -> None:
    metadata = with_bucket()
    played(metadata, story)
    assert history(metadata) == left
    check_null(metadata)


@pytest.mark.parametrize("story", ["a+bc", "a+b-c+d", "+ab", "a", "a+x", "-x+a", "a+bcx", "+a-b+cd"])
def test_the_null_version_is_found_after_deleting_any_version(story: str) -> None:
    first = with_bucket()
    played(first, story)
    for place, gone in enumerate(versions(first)):
        metadata = with_bucket()
        played(metadata, story)
        left = history(metadata)
        result = made(metadata, DeleteObject("b", "k", which=NULL if gone.null else VersionSelector(gone.revision)))
        assert (result.existed, result.null, result.etag) == (True, gone.null, "")
        assert result.delete_marker == isinstance(gone.body, DeleteMarker)
        del left[place]
        assert history(metadata) == left
        check_null(metadata)
        played(metadata, "-n")
        assert history(metadata) == ["n-"] + [one for one in left if not one.endswith("-")]
        check_null(metadata)


@pytest.mark.parametrize("story", ["a+bcx", "a+b-c+dx", "a+b", "-x+ab"])
def test_a_key_can_be_emptied_version_by_version_in_any_order(story: str) -> None:
    for backwards in (False, True):
        metadata = with_bucket()
        played(metadata, story)
        there = versions(metadata)
        for version in reversed(there) if backwards else there:
            made(metadata, DeleteObject("b", "k", which=NULL if version.null else VersionSelector(version.revision)))
            check_null(metadata)
        assert not {Kind.VERSION, Kind.NULL, Kind.BUCKET_USAGE, Kind.OWNER_USAGE} & set(kinds(metadata))


@pytest.mark.parametrize(
    ("versioning", "null", "marker"), [("off", True, False), ("enabled", False, True), ("suspended", True, True)]
)
def test_the_result_of_a_delete_describes_the_delete_marker(versioning: Versioning, null: bool, marker: bool) -> None:
    metadata = with_versions(versioning)
    revision = made(metadata, put("k")).revision
    done = metadata.do(DeleteObject("b", "k", owner="me"))
    stored_id = "" if null else versions(metadata)[0].stored_id
    assert done == ObjectDone(
        revision + 1, START_MS, "", True, null, marker, versioning=versioning, stored_id=stored_id
    )
    markers = [version.owner for version in versions(metadata) if isinstance(version.body, DeleteMarker)]
    assert markers == ["me"] * marker


@pytest.mark.parametrize(("versioning", "null"), [("off", True), ("enabled", False), ("suspended", True)])
def test_the_result_of_a_put_describes_the_new_version(versioning: Versioning, null: bool) -> None:
    metadata = with_versions(versioning)
    checksums: dict[ChecksumAlgorithm, Checksum] = {"CRC32": Checksum(b"1234")}
    command = msgspec.structs.replace(put("k", b"hello"), checksums=checksums, tags={"a": "b"})
    done = metadata.do(command)
    revision = metadata.machine.revision()
    assert done == ObjectDone(
        revision,
        START_MS,
        etag(b"hello"),
        False,
        null,
        False,
        5,
        checksums,
        versioning,
        stored_id=versions(metadata)[0].stored_id,
    )
    assert versions(metadata)[0].tags == {"a": "b"}


def test_a_delete_marker_does_not_count_as_an_existing_object() -> None:
    metadata = with_versions("enabled")
    assert not made(metadata, put("k")).existed
    assert made(metadata, put("k")).existed
    assert made(metadata, DeleteObject("b", "k")).existed
    assert not made(metadata, DeleteObject("b", "k")).existed
    assert not made(metadata, put("k")).existed


def test_deleting_a_missing_version_succeeds_without_a_mutation() -> None:
    metadata = with_versions("enabled")
    metadata.do(put("k"))
    newest = metadata.machine.revision()
    before = metadata.facts()
    for which in (
        NULL,
        VersionSelector(1),
        VersionSelector(0),
        VersionSelector(-1),
        VersionSelector((1 << 64) - 1),
        VersionSelector(newest + 1),
    ):
        for key in ("k", "none", "", "k" * 2000, "a\0b"):
            done = made(metadata, DeleteObject("b", key, which=which))
            assert (done.revision, done.existed, done.delete_marker) == (newest, False, False)
            assert (done.null, done.versioning) == (which == NULL, "enabled")
    assert metadata.facts() == before


def test_an_invalid_key_gets_no_delete_marker() -> None:
    metadata = with_versions("enabled")
    for key in ("", "k" * 1025, "a\0b"):
        done = made(metadata, DeleteObject("b", key))
        assert (done.existed, done.delete_marker) == (False, False)
    assert Kind.VERSION not in kinds(metadata)


def test_a_null_version_is_found_only_as_null() -> None:
    metadata = with_versions("off")
    revision = made(metadata, put("k")).revision
    for versioning in ("off", "enabled", "suspended"):
        set_versioning(metadata, versioning)
        assert not made(metadata, DeleteObject("b", "k", which=VersionSelector(revision))).existed
        assert metadata.code(SetTags("b", "k", {}, VersionSelector(revision))) == "NoSuchVersion"
    assert made(metadata, DeleteObject("b", "k", which=NULL)).existed


def test_keys_that_share_a_prefix_have_separate_versions() -> None:
    metadata = with_versions("off")
    for key in ("k", "kk", "k\x01"):
        metadata.do(put(key, b"1"))
    set_versioning(metadata, "enabled")
    for key in ("k", "kk", "k\x01"):
        metadata.do(put(key, b"2"))
    set_versioning(metadata, "suspended")
    metadata.do(put("k", b"3"))
    assert history(metadata, "k") == ["3-", "2"]
    assert history(metadata, "kk") == history(metadata, "k\x01") == ["2", "1-"]
    assert null_row(metadata, "kk") is not None


# ---- usage and references


def usage(metadata: Metadata, owner: str) -> Usage:
    return value(metadata, owner_usage_key(1, owner), Usage) or Usage()


def test_usage_counts_each_version_for_its_owner_and_no_delete_markers() -> None:
    metadata = with_versions("enabled")
    metadata.do(put("k", b"123", owner="a"))
    metadata.do(put("k", b"12345", owner="b"))
    metadata.do(DeleteObject("b", "k", owner="c"))
    assert (usage(metadata, "a"), usage(metadata, "b"), usage(metadata, "c")) == (Usage(3, 1), Usage(5, 1), Usage())
    marker, second, first = versions(metadata)
    for version in (marker, first):
        metadata.do(DeleteObject("b", "k", which=VersionSelector(version.revision)))
    assert (usage(metadata, "a"), usage(metadata, "b"), usage(metadata, "c")) == (Usage(), Usage(5, 1), Usage())
    assert versions(metadata) == [second]


def test_only_deleted_versions_release_their_chunks() -> None:
    metadata = with_versions("enabled")
    metadata.do(put_chunks("k", ["x"], acks(1, 2)))
    metadata.do(put_chunks("k", ["y"], acks(1, 2)))
    metadata.do(DeleteObject("b", "k"))
    assert trash_rows(metadata) == []
    gone = versions(metadata)[2]
    metadata.do(DeleteObject("b", "k", which=VersionSelector(gone.revision)))
    assert [(trash.key, trash.revision) for trash in trash_rows(metadata)] == [("k", gone.revision)]
    set_versioning(metadata, "suspended")
    metadata.do(put_chunks("k", ["z"], acks(1, 2)))
    metadata.do(DeleteObject("b", "k"))
    assert len(trash_rows(metadata)) == 2


class Counting(MemoryRows):
    """Rows that count reads and writes, except those of kept results."""

    touched = 0

    def _touch(self, key: bytes) -> None:
        self.touched += key[0] != Kind.RESULTS

    def get(self, key: bytes) -> bytes | None:
        self._touch(key)
        return super().get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        self._touch(start)
        return super().first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for row in super().scan(start, stop):
            self._touch(row[0])
            yield row

    def put(self, key: bytes, value: bytes) -> None:
        self._touch(key)
        super().put(key, value)

    def delete(self, key: bytes) -> None:
        self._touch(key)
        super().delete(key)


@pytest.mark.parametrize("versioning", ["enabled", "suspended"])
def test_the_cost_of_an_operation_does_not_depend_on_the_number_of_versions(versioning: Versioning) -> None:
    def touched(count: int) -> list[int]:
        metadata = with_bucket()
        metadata.rows, before = Counting(), metadata.rows
        for row in before.items():
            metadata.rows.put(*row)
        metadata.restart()
        played(metadata, "a+" + "b" * count)
        some = VersionSelector(versions(metadata)[count // 2].revision)
        set_versioning(metadata, versioning)
        commands: list[Command] = [
            put("k", b"new"),
            DeleteObject("b", "k"),
            CopyObject("b", "k", "b", "k", source_which=some),
            SetTags("b", "k", {"a": "b"}, some),
            DeleteObject("b", "k", which=some),
            DeleteObject("b", "k", which=NULL),
        ]
        steps = []
        for command in commands:
            before_it = metadata.rows.touched
            made(metadata, command)
            steps.append(metadata.rows.touched - before_it)
        return steps

    few = touched(4)
    assert touched(200) == few
    assert max(few) < 20


# ---- conditions


def test_the_condition_of_a_delete_applies_to_the_named_version() -> None:
    metadata = with_versions("enabled")
    old, new = made(metadata, put("k", b"old")), made(metadata, put("k", b"new"))
    only_old = Condition(if_match=(etag(b"old"),))
    assert metadata.code(DeleteObject("b", "k", only_old)) == "PreconditionFailed"
    assert metadata.code(DeleteObject("b", "k", only_old, VersionSelector(new.revision))) == "PreconditionFailed"
    assert metadata.code(DeleteObject("b", "k", only_old, VersionSelector(1))) == "PreconditionFailed"
    assert made(metadata, DeleteObject("b", "k", only_old, VersionSelector(old.revision))).existed
    assert history(metadata) == ["new"]


def test_conditions_treat_a_delete_marker_as_no_object() -> None:
    metadata = with_versions("enabled")
    metadata.do(put("k"))
    marker = made(metadata, DeleteObject("b", "k"))
    any_object = Condition(if_match=("*",))
    assert metadata.code(put("k", condition=any_object)) == "PreconditionFailed"
    assert metadata.code(DeleteObject("b", "k", any_object)) == "PreconditionFailed"
    assert metadata.code(DeleteObject("b", "k", any_object, VersionSelector(marker.revision))) == "PreconditionFailed"
    assert made(metadata, put("k", condition=Condition(if_none_match=("*",)))).etag


_AT = 10_000_500


@pytest.mark.parametrize(
    ("condition", "holds"),
    [
        (Condition(if_made_ms=_AT), True),
        (Condition(if_made_ms=10_000_000), True),
        (Condition(if_made_ms=10_000_999), True),
        (Condition(if_made_ms=9_999_999), False),
        (Condition(if_made_ms=10_001_000), False),
        (Condition(if_size=7), True),
        (Condition(if_size=8), False),
        (Condition(if_size=0), False),
        (Condition(if_size=7, if_made_ms=_AT, if_match=("*",)), True),
        (Condition(if_size=7, if_made_ms=0), False),
        (Condition(if_size=0, if_made_ms=_AT), False),
        (Condition(if_size=7, if_match=("other",)), False),
    ],
)
def test_a_delete_may_require_a_time_in_seconds_and_a_size(condition: Condition, holds: bool) -> None:
    assert (check_condition(condition, ConditionTarget("e", _AT, 7), "k") is None) == holds
    assert check_condition(condition, None, "k") is not None


def test_time_and_size_conditions_apply_to_the_named_version() -> None:
    metadata = with_versions("enabled")
    old = made(metadata, put("k", b"123"))
    metadata.now_ms += 1000
    metadata.do(put("k", b"12345"))
    asked = Condition(if_made_ms=START_MS, if_size=3)
    assert metadata.code(DeleteObject("b", "k", asked)) == "PreconditionFailed"
    assert made(metadata, DeleteObject("b", "k", asked, VersionSelector(old.revision))).existed


# ---- copies


def test_a_named_version_can_be_copied_though_it_is_not_current() -> None:
    metadata = with_versions("enabled")
    old = made(metadata, put("k", b"old"))
    metadata.do(put("k", b"new"))
    metadata.do(DeleteObject("b", "k"))
    assert metadata.code(CopyObject("b", "k", "b", "t")) == "NoSuchKey"
    done = made(metadata, CopyObject("b", "k", "b", "k", source_which=VersionSelector(old.revision)))
    assert (done.existed, done.null, done.size, done.etag) == (False, False, 3, etag(b"old"))
    assert history(metadata) == ["old", "x", "new", "old"]


def test_a_copy_of_a_delete_marker_or_missing_version_is_refused() -> None:
    metadata = with_versions("enabled")
    metadata.do(put("k"))
    marker = made(metadata, DeleteObject("b", "k"))
    sources = {
        "VersionIsDeleteMarker": VersionSelector(marker.revision),
        "NoSuchVersion": VersionSelector(1),
        "NoSuchKey": None,
    }
    for code, which in sources.items():
        assert metadata.code(CopyObject("b", "k", "b", "t", source_which=which)) == code
    assert metadata.code(CopyObject("b", "", "b", "t", source_which=NULL)) == "NoSuchVersion"


def test_a_copy_is_refused_once_its_source_has_changed() -> None:
    metadata = with_versions("off")
    read = made(metadata, put("k", b"1")).revision
    made(metadata, CopyObject("b", "k", "b", "t", source_revision=read))
    metadata.do(put("k", b"2"))
    result = metadata.do(CopyObject("b", "k", "b", "t", source_revision=read))
    assert isinstance(result, Failed)
    assert (result.kind, result.code) == ("unavailable", "SourceChanged")


def test_a_copy_keeps_or_replaces_tags_and_has_new_checksums_first() -> None:
    metadata = with_versions("off")
    sha, crc, other = Checksum(b"s" * 32), Checksum(b"c" * 4), Checksum(b"d" * 4)
    command = msgspec.structs.replace(put("k"), checksums={"SHA256": sha, "CRC32": crc}, tags={"a": "b"})
    metadata.do(command)
    made(metadata, CopyObject("b", "k", "b", "same"))
    made(metadata, CopyObject("b", "k", "b", "new", replace_tags={}, checksums={"CRC32C": other}))
    made(metadata, CopyObject("b", "k", "b", "again", replace_tags={"c": "d"}, checksums={"CRC32": other}))
    found: list[Version] = [versions(metadata, key)[0] for key in ("same", "new", "again")]
    assert [version.tags for version in found] == [{"a": "b"}, {}, {"c": "d"}]
    assert [list(version.checksums.items()) for version in found] == [
        [("SHA256", sha), ("CRC32", crc)],
        [("CRC32C", other), ("SHA256", sha), ("CRC32", crc)],
        [("CRC32", other), ("SHA256", sha)],
    ]


def test_a_copy_that_replaces_its_source_keeps_the_chunks() -> None:
    metadata = with_versions("suspended")
    metadata.do(put_chunks("k", ["x", "y"], acks(1, 2)))
    before = versions(metadata)[0]
    made(metadata, CopyObject("b", "k", "b", "k", replace=("text/html", {}, {})))
    metadata.do(ReleaseChunkReferences(1000))
    after = versions(metadata)
    assert [(one.body, one.content_type) for one in after] == [(before.body, "text/html")]
    assert Kind.ZERO not in kinds(metadata)


# ---- tags


def test_replacing_tags_changes_nothing_else_of_a_version() -> None:
    metadata = with_versions("enabled")
    metadata.do(put("k", b"old"))
    metadata.do(put("k", b"new"))
    new, old = versions(metadata)
    metadata.now_ms += 1000
    newest = metadata.machine.revision()
    done = made(metadata, SetTags("b", "k", {"a": "b"}))
    assert done == ObjectDone(
        new.revision, START_MS, new.etag, True, False, size=3, versioning="enabled", stored_id=new.stored_id
    )
    assert metadata.machine.revision() == newest + 1
    made(metadata, SetTags("b", "k", {"c": "d"}, VersionSelector(old.revision)))
    replace = msgspec.structs.replace
    assert versions(metadata) == [replace(new, tags={"a": "b"}), replace(old, tags={"c": "d"})]
    made(metadata, SetTags("b", "k", {}))
    assert versions(metadata)[0] == new


def test_a_delete_marker_cannot_have_tags() -> None:
    metadata = with_versions("enabled")
    assert metadata.code(SetTags("nowhere", "k", {})) == "NoSuchBucket"
    assert metadata.code(SetTags("b", "k", {})) == "NoSuchKey"
    assert metadata.code(SetTags("b", "", {})) == "NoSuchKey"
    metadata.do(put("k"))
    marker = made(metadata, DeleteObject("b", "k"))
    assert metadata.code(SetTags("b", "k", {})) == "NoSuchKey"
    assert metadata.code(SetTags("b", "k", {}, VersionSelector(marker.revision))) == "VersionIsDeleteMarker"
    assert metadata.code(SetTags("b", "k", {}, NULL)) == "NoSuchVersion"
