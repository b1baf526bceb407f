"""A damaged row fails its checksum, and different rows have different hashes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.errors import Corrupt
from metaraft.rows.checksums import append_checksum, row_hash, verify_and_strip_checksum


@given(st.binary(min_size=1, max_size=50), st.binary(max_size=50), st.data())
def test_a_flipped_bit_in_key_or_value_is_detected(key: bytes, value: bytes, data: st.DataObject) -> None:
    stored = append_checksum(key, value)
    assert verify_and_strip_checksum(key, stored) == value
    bit = data.draw(st.integers(0, 8 * (len(key) + len(stored)) - 1))
    corrupt = bytearray(key + stored)
    corrupt[bit // 8] ^= 1 << bit % 8
    with pytest.raises(Corrupt, match="checksum") as raised:
        verify_and_strip_checksum(bytes(corrupt[: len(key)]), bytes(corrupt[len(key) :]))
    assert raised.value.code == "RowRot"


def test_a_value_too_short_for_a_checksum_is_corrupt() -> None:
    for stored in (b"", b"abc"):
        with pytest.raises(Corrupt):
            verify_and_strip_checksum(b"key", stored)


def test_the_row_hash_depends_on_the_length_of_the_key() -> None:
    assert row_hash(b"ab", b"c") != row_hash(b"a", b"bc")
    assert 0 <= row_hash(b"ab", b"c") < 1 << 128
