"""Digests of an object's whole content: MD5 (the ETag), BLAKE3 (as b3sum prints it), and the checksums asked for.

Each piece goes in once, in order. One of more than INLINE_BYTES is digested in a thread, because the hash functions
release the interpreter's lock; a smaller one on the event loop, because a hop to a thread costs 35-70 us. Only the
needed digests are computed. What the client expects is compared before the object becomes visible.

CRCs and XXHash are kept as S3 shows them, big endian. The checksum of an object made of parts is either FULL_OBJECT, a
CRC of all its bytes made of its parts' CRCs without reading them, or COMPOSITE, the checksum of its parts' checksums
(S3: Checking object integrity).
"""

import hashlib
from collections.abc import Buffer, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from awscrt.checksums import combine_crc32, combine_crc32c, combine_crc64nvme, crc32c, crc64nvme
from blake3 import blake3
from xxhash import xxh3_64, xxh3_128, xxh64

from api.runtime.http.records import record
from cluster.errors import Refused
from cluster.isal import crc32
from cluster.limits import KIB
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType

INLINE_BYTES = 64 * KIB
"""Digesting this much takes about 130 us, as long as a hop to a thread and the task that waits for it."""

NATIVE: tuple[ChecksumAlgorithm, ...] = ("CRC64NVME", "SHA256", "BLAKE3")
"""The checksums kept by default; S3 clients see the first one."""

_ALWAYS: tuple[ChecksumAlgorithm, ...] = ("MD5", "BLAKE3")


class Running(Protocol):
    """A hash object of hashlib."""

    def update(self, piece: Buffer, /) -> object:
        """Add bytes."""

    def digest(self) -> bytes:
        """The digest of all bytes so far."""


class _Crc:
    """A CRC with the interface of a hash object."""

    def __init__(self, function: Callable[[Buffer, int], int], size: int) -> None:
        self._function = function
        self._size = size
        self._value = 0

    def update(self, piece: Buffer, /) -> None:
        self._value = self._function(piece, self._value)

    def digest(self) -> bytes:
        return self._value.to_bytes(self._size, "big")


@dataclass(frozen=True, slots=True)
class Algorithm:
    """One algorithm: the size of its digests in bytes, and how to begin one.

    `types` are the types of checksum that S3 allows for an object made of parts, the default first; empty if S3 does
    not know the algorithm. `combine` computes the CRC of two concatenated contents from the CRC of each and the size of
    the second.
    """

    size: int
    begin: Callable[[], Running]
    types: tuple[ChecksumType, ...] = ("COMPOSITE",)
    combine: Callable[[int, int, int], int] | None = None


DIGESTS: dict[ChecksumAlgorithm, Algorithm] = {
    "BLAKE3": Algorithm(32, blake3, ()),
    "CRC32": Algorithm(4, partial(_Crc, crc32, 4), ("COMPOSITE", "FULL_OBJECT"), combine_crc32),
    "CRC32C": Algorithm(4, partial(_Crc, crc32c, 4), ("COMPOSITE", "FULL_OBJECT"), combine_crc32c),
    "CRC64NVME": Algorithm(8, partial(_Crc, crc64nvme, 8), ("FULL_OBJECT",), combine_crc64nvme),
    "MD5": Algorithm(16, partial(hashlib.md5, usedforsecurity=False)),
    "SHA1": Algorithm(20, partial(hashlib.sha1, usedforsecurity=False)),
    "SHA256": Algorithm(32, hashlib.sha256),
    "SHA512": Algorithm(64, hashlib.sha512),
    # awscrt has XXHash too, and keeps the interpreter's lock while it computes
    "XXHASH64": Algorithm(8, xxh64),
    "XXHASH3": Algorithm(8, xxh3_64),
    "XXHASH128": Algorithm(16, xxh3_128),
}
"""All supported algorithms: the headers, trailers, elements and refusals of S3 are derived from this table."""


@record
class ExpectedDigests:
    """The digests that the client declares for its content, as raw bytes by algorithm, and those to keep.

    `algorithms` are computed and kept in this order. `late` is called once the whole content was read, and returns what
    trailers declare: its algorithms must be among those needed already. `sha256_code` is the error code of a SHA-256
    mismatch: S3 has a code of its own for the digest that the signature covers.
    """

    values: Mapping[ChecksumAlgorithm, bytes] = field(default_factory=dict)
    algorithms: tuple[ChecksumAlgorithm, ...] = NATIVE
    late: Callable[[], "ExpectedDigests"] | None = None
    sha256_code: str = "BadDigest"

    def needed(self) -> tuple[ChecksumAlgorithm, ...]:
        """The algorithms to compute besides those that always are."""
        return tuple(dict.fromkeys((*self.algorithms, *self.values)))


@record
class ContentDigests:
    """The digests of a whole content by algorithm, as raw bytes. MD5 and BLAKE3 are always among them."""

    values: dict[ChecksumAlgorithm, bytes]

    @property
    def md5(self) -> bytes:
        """MD5 of the content: the ETag."""
        return self.values["MD5"]

    @property
    def blake3(self) -> bytes:
        """BLAKE3 of the content, as b3sum prints it."""
        return self.values["BLAKE3"]

    def checksums(self, algorithms: Iterable[ChecksumAlgorithm]) -> dict[ChecksumAlgorithm, Checksum]:
        """The checksums that a version keeps: these in their order, and BLAKE3."""
        return {algorithm: Checksum(self.values[algorithm]) for algorithm in dict.fromkeys((*algorithms, "BLAKE3"))}

    def check(self, expected: ExpectedDigests) -> None:
        """Raises Refused (BadDigest, or the code for SHA-256) for the first digest that differs."""
        for algorithm, declared in expected.values.items():
            found = self.values[algorithm]
            if declared != found:
                code = expected.sha256_code if algorithm == "SHA256" else "BadDigest"
                raise Refused(
                    code, f"the content's {algorithm} is {found.hex()}, the request declares {declared.hex()}"
                )


class Digester:
    """Incremental digests: MD5, BLAKE3 and those of `algorithms`. Not thread-safe, but not bound to one thread."""

    def __init__(self, algorithms: Iterable[ChecksumAlgorithm] = NATIVE) -> None:
        self._running = {algorithm: DIGESTS[algorithm].begin() for algorithm in dict.fromkeys((*_ALWAYS, *algorithms))}

    def update(self, piece: Buffer) -> None:
        """Add bytes."""
        for running in self._running.values():
            running.update(piece)

    def digests(self) -> ContentDigests:
        """The digests of all bytes so far."""
        return ContentDigests({algorithm: running.digest() for algorithm, running in self._running.items()})


def whole_crc(algorithm: ChecksumAlgorithm, parts: Iterable[tuple[bytes, int]]) -> bytes:
    """The FULL_OBJECT checksum of a content, from the CRC and size of each of its parts in order."""
    known = DIGESTS[algorithm]
    assert known.combine is not None, "only CRCs are of type FULL_OBJECT"
    total = 0
    for value, part_bytes in parts:
        total = known.combine(total, int.from_bytes(value, "big"), part_bytes)
    return total.to_bytes(known.size, "big")


def composite(algorithm: ChecksumAlgorithm, values: Sequence[bytes]) -> bytes:
    """The COMPOSITE checksum of an object, from the checksums of its parts; S3 appends `-N` to it."""
    running = DIGESTS[algorithm].begin()
    running.update(b"".join(values))
    return running.digest()
