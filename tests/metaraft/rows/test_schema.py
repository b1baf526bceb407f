"""Keys sort in the order of what they name."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from metaraft.protocol.model import ErasureCoded, Replicated, Scheme, parse_scheme
from metaraft.rows.schema import (
    Kind,
    access_key_row_key,
    bucket_key,
    bucket_name_key,
    bucket_setting_key,
    chunk_key,
    command_results_key,
    invalid_object_key_reason,
    null_version_key,
    part_key,
    part_number,
    prefix_range_end,
    scheme_bytes,
    space_key,
    trash_key,
    unreferenced_chunk_key,
    upload_assembly_key,
    upload_key,
    upload_parts_prefix,
    user_access_keys_prefix,
    user_email_key,
    user_id_key,
    user_key,
    version_key,
    versions_prefix,
    versions_range_end,
)

object_keys = st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), min_size=1, max_size=8)
revisions = st.integers(0, (1 << 64) - 1)
upload_ids = st.binary(min_size=16, max_size=16)


def row_of(key: str, revision: int) -> bytes:
    return version_key(versions_prefix(1, 7, key.encode()), revision)


@given(object_keys, object_keys, revisions, revisions)
def test_versions_sort_by_key_bytes_then_newest_first(a: str, b: str, r: int, s: int) -> None:
    expected = (a.encode(), -r) < (b.encode(), -s)
    assert (row_of(a, r) < row_of(b, s)) == expected


@given(object_keys, object_keys, revisions)
def test_one_seek_finds_the_versions_of_a_key_and_no_other(a: str, b: str, revision: int) -> None:
    versions = versions_prefix(1, 7, a.encode())
    assert (versions <= row_of(b, revision) < versions_range_end(versions)) == (a == b)


@given(object_keys, object_keys, upload_ids, upload_ids)
def test_uploads_sort_by_key_bytes_then_by_their_ids(a: str, b: str, first: bytes, second: bytes) -> None:
    rows = [upload_key(1, 7, key.encode(), one) for key, one in ((a, first), (b, second))]
    assert (rows[0] < rows[1]) == ((a.encode(), first) < (b.encode(), second))


@given(upload_ids, upload_ids, st.integers(1, 10_000), st.integers(1, 10_000))
def test_parts_sort_by_number_and_one_scan_finds_those_of_an_upload(
    one: bytes, other: bytes, number: int, second: int
) -> None:
    for kind in (Kind.PART, Kind.PART_CHUNKS):
        assert (part_key(1, one, number, kind) < part_key(1, one, second, kind)) == (number < second)
    parts = upload_parts_prefix(1, one)
    assert part_number(part_key(1, one, number)) == number
    assert (parts <= part_key(1, other, number) < prefix_range_end(parts)) == (one == other)


@given(st.binary(min_size=1).filter(lambda start: start.strip(b"\xff")), st.binary())
def test_the_successor_of_a_prefix_is_after_all_its_keys(start: bytes, more: bytes) -> None:
    assert start + more < prefix_range_end(start)
    assert prefix_range_end(start)[:-1] <= start


def test_keys_start_with_their_kind() -> None:
    versions = versions_prefix(1, 7, b"k")
    keys = [
        space_key(1),
        bucket_name_key("b"),
        bucket_key(1, 2),
        trash_key(1, 3),
        command_results_key(4, 5),
        unreferenced_chunk_key(1, 6, b"", b""),
    ]
    keys += [version_key(versions, 1), null_version_key(1, 7, b"k"), upload_key(1, 7, b"k", b"u" * 16)]
    keys += [part_key(1, b"u" * 16, 1, kind) for kind in (Kind.PART, Kind.PART_CHUNKS)]
    keys += [upload_assembly_key(1, b"u" * 16)]
    assert [key[0] for key in keys] == [
        Kind.SPACE,
        Kind.NAME,
        Kind.BUCKET,
        Kind.TRASH,
        Kind.RESULTS,
        Kind.ZERO,
        Kind.VERSION,
        Kind.NULL,
        Kind.UPLOAD,
        Kind.PART,
        Kind.PART_CHUNKS,
        Kind.ASSEMBLY,
    ]


def test_keys_of_users_and_settings_start_with_their_kind() -> None:
    keys = [
        bucket_setting_key(1, 2, "cors"),
        user_key("u"),
        user_id_key("i"),
        user_email_key("e"),
        access_key_row_key("a"),
    ]
    keys.append(user_access_keys_prefix("u"))
    assert [key[0] for key in keys] == [
        Kind.SETTING,
        Kind.USER,
        Kind.USER_ID,
        Kind.USER_EMAIL,
        Kind.ACCESS_KEY,
        Kind.USER_KEY,
    ]


def test_each_scheme_has_its_own_keys() -> None:
    schemes: list[Scheme] = [Replicated(1), Replicated(3), ErasureCoded(4, 2), ErasureCoded(2, 4)]
    assert len({scheme_bytes(scheme) for scheme in schemes}) == len(schemes)
    assert [parse_scheme(scheme_bytes(scheme)) for scheme in schemes] == schemes
    assert len({chunk_key(1, scheme_bytes(scheme), b"c" * 32) for scheme in schemes}) == len(schemes)


def test_the_longest_key_fits_into_lmdb() -> None:
    assert len(row_of("k" * 1024, 1)) <= 1978
    assert len(upload_key(1, 7, b"k" * 1024, b"u" * 16)) <= 1978


@pytest.mark.parametrize(
    ("key", "fine"),
    [
        ("a", True),
        ("../x", True),
        ("k" * 1024, True),
        ("é" * 512, True),
        ("", False),
        ("k" * 1025, False),
        ("é" * 513, False),
        ("a\0b", False),
    ],
)
def test_keys_are_1_to_1024_bytes_without_nul(key: str, fine: bool) -> None:
    assert (invalid_object_key_reason(key, key.encode()) is None) == fine
