"""The Reed-Solomon code, which computes any blocks of a stripe from the corresponding blocks of k other fragments. Does
no I/O.

The code is systematic, over GF(2^8) with the polynomial 0x11d. Parity fragment i (k <= i < k + m) is the sum over the
data fragments j of `data[j] / (i xor j)`, byte by byte. The coefficients form a Cauchy matrix, so any k fragments
determine the rest. ISA-L does the arithmetic, in the caller's buffers and without the GIL. ISA-L is included in the
wheel of pyeclib. The interface of pyeclib itself is not used, because it copies each block and takes over twice as long
(measured).

Source: Blömer et al., "An XOR-based erasure-resilient coding scheme" (1995), section 3.
"""

import ctypes
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache, reduce
from itertools import pairwise
from operator import xor

from cluster.errors import Unavailable
from cluster.isal import buffer_memory_address, load_isal

TEST_VECTORS = {
    (2, 1): (b"Trilith!", "0d156929"),
    (4, 2): (b"Stones that carry a lintel.\x00\x01\x7f\x80\xff", "1ebe8b37e9acabe6727c3d9955f17d1b"),
    (8, 3): (bytes(range(7, 256, 8)), "adf80752e4b14e1b3f6a95c0"),
}
"""Test vectors by (k, m): the concatenated data fragments, and the concatenated parity fragments in hex."""

_REPEATS = 67  # ISA-L uses its vector instructions only for longer buffers, so the test vectors are repeated

_TABLE_BYTES = 32  # the size of ISA-L's lookup table for each coefficient (erasure_code.h)


def compute_fragments(k: int, m: int, known: Mapping[int, memoryview], wanted: Mapping[int, memoryview]) -> None:
    """Compute the `wanted` fragments from k `known` fragments.

    Both arguments map a fragment index to bytes that start at the same offset in every fragment. A known fragment that
    is too short is padded with zeros. Raises Unavailable (CoderBroken) if the ISA-L library is missing, or its results
    do not match the stored format.
    """
    _check_isal_with_test_vectors()
    _compute_fragments(k, m, known, wanted)


def _compute_fragments(k: int, m: int, known: Mapping[int, memoryview], wanted: Mapping[int, memoryview]) -> None:
    """Compute the `wanted` fragments without testing the library first.

    ISA-L needs buffers of equal length, so it is called once for each range between the ends of two fragments.
    """
    assert len(known) == k, "exactly k known fragments are required to compute the others"
    indexes = tuple(sorted(known))
    for start, stop in pairwise(sorted({0, *map(len, known.values()), *map(len, wanted.values())})):
        targets = {index: one[start:stop] for index, one in wanted.items() if len(one) >= stop}
        if not targets:
            return
        sources = {at: known[index][start:stop] for at, index in enumerate(indexes) if len(known[index]) >= stop}
        sources = sources or {0: memoryview(bytearray(stop - start))}
        coefficients = bytes(
            _reconstruction_coefficients(k, m, indexes, index)[at] for index in targets for at in sources
        )
        _multiply_fragments_by_matrix(coefficients, [*sources.values()], [*targets.values()])


def _multiply_fragments_by_matrix(matrix: bytes, sources: Sequence[memoryview], targets: Sequence[memoryview]) -> None:
    """Set each target to the sum of the sources, weighted by its row of the matrix."""
    library, tables = _require_isal(), ctypes.create_string_buffer(_TABLE_BYTES * len(matrix))
    sources = [memoryview(bytearray(one)) if one.readonly else one for one in sources]  # ctypes needs writable buffers
    library.ec_init_tables(len(sources), len(targets), matrix, tables)
    library.ec_encode_data(
        len(sources[0]),
        len(sources),
        len(targets),
        tables,
        _c_pointers_to_buffers(sources),
        _c_pointers_to_buffers(targets),
    )


def _c_pointers_to_buffers(views: Sequence[memoryview]) -> ctypes.Array[ctypes.c_void_p]:
    return (ctypes.c_void_p * len(views))(*map(buffer_memory_address, views))


@lru_cache(maxsize=1024)
def _reconstruction_coefficients(k: int, m: int, known: tuple[int, ...], wanted: int) -> bytes:
    """Return the coefficient of each known fragment in the sum that produces the wanted fragment."""
    library, matrix, inverse = (
        _require_isal(),
        ctypes.create_string_buffer((k + m) * k),
        ctypes.create_string_buffer(k * k),
    )
    library.gf_gen_cauchy1_matrix(matrix, k + m, k)
    rows = [matrix.raw[index * k :][:k] for index in range(k + m)]
    is_singular = library.gf_invert_matrix(
        ctypes.create_string_buffer(b"".join(rows[one] for one in known)), inverse, k
    )
    assert not is_singular, "the decoding matrix is singular, although any k rows of a Cauchy matrix are independent"
    return bytes(
        reduce(xor, map(library.gf_mul, rows[wanted], inverse.raw[column::k], strict=False)) for column in range(k)
    )


def _require_isal() -> ctypes.CDLL:
    if (library := load_isal()) is None:
        raise Unavailable(
            "CoderBroken",
            "erasure coding needs the ISA-L library, which was found neither in pyeclib nor on the system",
        )
    return library


@cache
def _check_isal_with_test_vectors() -> None:
    """Check that ISA-L encodes and decodes the test vectors correctly. Raises Unavailable (CoderBroken) otherwise."""
    for (k, m), (data, parity) in TEST_VECTORS.items():
        stripe, size = data + bytes.fromhex(parity), len(data) // k
        fragments = [memoryview(stripe[start : start + size] * _REPEATS) for start in range(0, len(stripe), size)]
        if not (
            _reconstructs_lost_fragments(k, fragments, range(k, k + m))
            and _reconstructs_lost_fragments(k, fragments, range(m))
        ):
            raise Unavailable("CoderBroken", f"the installed ISA-L computes wrong fragments for {k}+{m}")


def _reconstructs_lost_fragments(k: int, fragments: Sequence[memoryview], lost: range) -> bool:
    wanted = {index: memoryview(bytearray(len(fragments[index]))) for index in lost}
    _compute_fragments(k, len(lost), {index: one for index, one in enumerate(fragments) if index not in lost}, wanted)
    return all(fragments[index] == fragment for index, fragment in wanted.items())
