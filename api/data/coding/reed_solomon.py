"""The Reed-Solomon code: computes any blocks of a stripe from the same blocks of k other fragments. Pure.

The code is systematic, over GF(2^8) with the polynomial 0x11d. Parity fragment i (k <= i < k + m) is the sum over the
data fragments j of `data[j] / (i xor j)`, byte by byte. That is a Cauchy matrix, so any k fragments determine the rest.
ISA-L does the arithmetic, through pyeclib. The headers that pyeclib puts before each fragment change with its releases,
and are never stored.

Source: Blömer et al., "An XOR-based erasure-resilient coding scheme" (1995), section 3.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cache

from cluster.errors import Unavailable
from cluster.limits import BLOCK_BYTES

VECTORS = {
    (2, 1): (b"Trilith!", "0d156929"),
    (4, 2): (b"Stones that carry a lintel.\x00\x01\x7f\x80\xff", "1ebe8b37e9acabe6727c3d9955f17d1b"),
    (8, 3): (bytes(range(7, 256, 8)), "adf80752e4b14e1b3f6a95c0"),
}
"""For k and m: the data fragments one after another, and the parity fragments likewise, in hex."""

_ZEROS = memoryview(bytes(BLOCK_BYTES))


def solve(k: int, m: int, known: Mapping[int, memoryview], wanted: Mapping[int, memoryview]) -> None:
    """Fill the `wanted` fragments from k `known` ones. Both map the index of a fragment to bytes that start at the same
    offset in each fragment. Zeros follow the end of a known fragment.

    A block takes about 30 us, during which the library holds the GIL. Raises Unavailable (CoderBroken) if the library
    does not compute the stored format.
    """
    _check_library()
    _coder(k, m).solve(known, wanted)


class _Coder:
    """pyeclib's coder for one scheme, with the headers that it expects before the blocks of each fragment."""

    def __init__(self, k: int, m: int) -> None:
        from pyeclib.ec_iface import ECDriver

        self._k = k
        self._driver = ECDriver(k=k, m=m, ec_type="isa_l_rs_cauchy")
        self._headers = [block[:-BLOCK_BYTES] for block in self._driver.encode(bytes(k * BLOCK_BYTES))]

    def solve(self, known: Mapping[int, memoryview], wanted: Mapping[int, memoryview]) -> None:
        """See `solve`. It encodes too, because the library's `encode` copies all data twice more (measured)."""
        assert len(known) == self._k, "exactly k fragments determine the others"
        for start in range(0, max(map(len, wanted.values()), default=0), BLOCK_BYTES):
            blocks = [*self._blocks(known, start)]
            for index, fragment in wanted.items():
                if target := fragment[start : start + BLOCK_BYTES]:
                    (block,) = self._driver.reconstruct(blocks, [index])
                    target[:] = memoryview(block)[-BLOCK_BYTES:][: len(target)]

    def _blocks(self, known: Mapping[int, memoryview], start: int) -> Iterator[bytes]:
        for index, fragment in known.items():
            block = fragment[start : start + BLOCK_BYTES]
            yield b"".join((self._headers[index], block, _ZEROS[len(block) :]))


_coder = cache(_Coder)


@cache
def _check_library() -> None:
    """Encode and decode the fixed vectors."""
    for (k, m), (data, parity) in VECTORS.items():
        whole, size = memoryview(data + bytes.fromhex(parity)), len(data) // k
        fragments = [whole[start : start + size] for start in range(0, len(whole), size)]
        if not (_restores(k, fragments, range(k, k + m)) and _restores(k, fragments, range(m))):
            raise Unavailable("CoderBroken", f"the installed pyeclib computes wrong fragments for {k}+{m}")


def _restores(k: int, fragments: Sequence[memoryview], lost: range) -> bool:
    wanted = {index: memoryview(bytearray(len(fragments[index]))) for index in lost}
    _coder(k, len(lost)).solve({index: one for index, one in enumerate(fragments) if index not in lost}, wanted)
    return all(fragments[index] == fragment for index, fragment in wanted.items())
