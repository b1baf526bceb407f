"""ISA-L's CRC32 equals zlib's."""

import zlib

import pytest

from cluster.isal import crc32, load_isal
from tests.seeded import random_bytes


@pytest.mark.parametrize("value", [0, 2**32 - 1, 0x9E3779B9])
def test_a_crc_continues_over_buffers_of_any_kind(value):
    assert load_isal() is not None
    data = random_bytes(200_003)
    writable = memoryview(bytearray(data))
    for piece in (data, memoryview(data), writable, writable[7:-2], writable[:5], writable[:0]):
        assert crc32(piece, value) == zlib.crc32(piece, value)
