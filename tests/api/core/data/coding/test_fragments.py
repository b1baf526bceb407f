"""The stored format of fragments, against fixed vectors and a plain implementation of its specification."""

import struct
from functools import reduce
from itertools import combinations
from operator import xor

import pytest
from blake3 import blake3

from api.core.data.coding import reed_solomon
from api.core.data.coding.fragments import StripeLayout, encode, matches_data_fragment_id
from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster.errors import Unavailable
from cluster.limits import BLOCK_BYTES, CHUNK_BYTES
from metaraft.protocol.model import ErasureCoded

SCHEMES = [ErasureCoded(2, 1), ErasureCoded(3, 3), ErasureCoded(4, 2), ErasureCoded(8, 3), ErasureCoded(12, 4)]


def times(a, b):
    """The product in GF(2^8) with the polynomial 0x11d."""
    product = 0
    for bit in range(8):
        product ^= a * (b >> bit & 1)
        a = a << 1 ^ 0x11D * (a >> 7)
    return product


def plain_parity(slices, m):
    size, parity = max(map(len, slices)), []
    for i in range(len(slices), len(slices) + m):
        terms = []
        for j, data in enumerate(slices):
            inverse = next(x for x in range(256) if times(x, i ^ j) == 1)
            terms.append(int.from_bytes(data.translate(bytes(times(inverse, x) for x in range(256))), "little"))
        parity.append(reduce(xor, terms).to_bytes(size, "little"))
    return parity


def plain_fragments(k, m, chunk):
    """The fragments as the docstring of `fragments` specifies them."""
    step = -(-len(chunk) // (k * BLOCK_BYTES)) * BLOCK_BYTES
    slices = [chunk[j * step : (j + 1) * step] for j in range(k)]
    chunk_id, hashes = compute_id_and_hashes(chunk)
    return [
        payload + hashes + chunk_id + struct.pack("<Q", len(chunk)) + bytes([k, m, index, 1]) + b"TRIFRAGM"
        for index, payload in enumerate(slices + plain_parity(slices, m))
    ]


def encoded(scheme, chunk):
    parity = memoryview(bytearray(b"\xa5") * StripeLayout(scheme, len(chunk)).stripe_bytes)
    return encode(scheme, memoryview(chunk), compute_id_and_hashes(chunk)[1], parity)


@pytest.mark.parametrize("scheme", SCHEMES, ids=str)
@pytest.mark.parametrize("size", [1, BLOCK_BYTES - 1, BLOCK_BYTES, 5 * BLOCK_BYTES + 17, 24 * BLOCK_BYTES])
@pytest.mark.exhaustive
def test_fragments_have_the_specified_bytes_and_are_chunks(scheme, size):
    chunk, shape = blake3(b"chunk").digest(size), StripeLayout(scheme, size)
    fragments = encoded(scheme, chunk)
    for index, (fragment, expected) in enumerate(
        zip(fragments, plain_fragments(scheme.k, scheme.m, chunk), strict=True)
    ):
        assert bytes(fragment.blocks) + fragment.tail == expected
        assert (fragment.fragment_id, fragment.hashes) == compute_id_and_hashes(expected)
        assert fragment.size == shape.fragment_bytes(index)
    hashes = compute_id_and_hashes(chunk)[1]
    for index, fragment in enumerate(fragments[: scheme.k]):
        rest = fragment.tail[: shape.payload_bytes(index) % BLOCK_BYTES]
        assert matches_data_fragment_id(shape, hashes, index, rest, fragment.fragment_id)
        assert not matches_data_fragment_id(shape, hashes, index, rest, fragments[index - 1].fragment_id)


def test_the_ids_of_a_known_stripe_never_change():
    ids = [fragment.fragment_id for fragment in encoded(ErasureCoded(4, 2), blake3(b"").digest(1_000_000))]
    assert [one[:6].hex() for one in ids] == [
        "7557fccbb1c0",
        "03d3d8349d54",
        "ba52f843d45e",
        "c048894cdd45",
        "6c1421eb30e9",
        "50dec8d5e0aa",
    ]


def test_the_fixed_vectors_follow_the_specification():
    for (k, m), (data, parity) in reed_solomon.TEST_VECTORS.items():
        size = len(data) // k
        assert b"".join(plain_parity([data[j * size :][:size] for j in range(k)], m)).hex() == parity


def test_a_library_that_computes_other_bytes_is_not_used(monkeypatch):
    monkeypatch.setitem(reed_solomon.TEST_VECTORS, (2, 1), (b"ab", "00"))
    reed_solomon._check_isal_with_test_vectors.cache_clear()
    with pytest.raises(Unavailable, match="wrong fragments"):
        encoded(ErasureCoded(4, 2), b"data")


def test_the_check_of_the_library_reaches_its_vector_instructions(monkeypatch):
    """ISA-L has other code for buffers that are shorter than a register."""
    multiply = reed_solomon._multiply_fragments_by_matrix
    monkeypatch.setattr(
        reed_solomon, "_multiply_fragments_by_matrix", lambda *given: len(given[1][0]) < 64 and multiply(*given)
    )
    reed_solomon._check_isal_with_test_vectors.cache_clear()
    with pytest.raises(Unavailable, match="wrong fragments"):
        encoded(ErasureCoded(4, 2), b"data")


def test_all_fragments_of_zeros_differ_also_between_schemes():
    stripes = [encoded(scheme, bytes(size)) for scheme in SCHEMES[1:4] for size in (CHUNK_BYTES, CHUNK_BYTES // 2)]
    ids = [fragment.fragment_id for stripe in stripes for fragment in stripe]
    assert len(set(ids)) == len(ids)


@pytest.mark.slow
@pytest.mark.parametrize("scheme", SCHEMES[:4], ids=str)
def test_any_k_fragments_yield_all_others(scheme):
    chunk = blake3(b"chunk").digest(scheme.k * BLOCK_BYTES - 9)
    shape = StripeLayout(scheme, len(chunk))
    fragments = enumerate(plain_fragments(scheme.k, scheme.m, chunk))
    payloads = [memoryview(fragment[: shape.payload_bytes(index)]) for index, fragment in fragments]
    for lost in combinations(range(scheme.disks), scheme.m):
        wanted = {index: memoryview(bytearray(len(payloads[index]))) for index in lost}
        known = {index: payload for index, payload in enumerate(payloads) if index not in lost}
        reed_solomon.compute_fragments(scheme.k, scheme.m, known, wanted)
        assert all(bytes(payloads[index]) == bytes(payload) for index, payload in wanted.items()), lost
