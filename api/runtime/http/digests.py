"""Computes the digests of an object's entire content: MD5 (the ETag), BLAKE3 (as b3sum prints it), and the requested
checksums.

Each piece of the content is hashed once, in order. A piece larger than INLINE_BYTES is hashed in a thread, because the
hash functions release the GIL. A smaller piece is hashed on the event loop, because a switch to a thread costs 35-70
us. Only the needed digests are computed. They are compared with the client's values before the object becomes visible.

CRCs and XXHash values are stored big-endian, as S3 returns them. The checksum of a multipart object has one of two
types (S3: Checking object integrity). FULL_OBJECT is the CRC of all bytes, computed from the CRCs of the parts without
reading the parts. COMPOSITE is the checksum of the parts' checksums.
"""

import hashlib
from collections.abc import Buffer, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

import msgspec
from awscrt.checksums import combine_crc32, combine_crc32c, combine_crc64nvme, crc32c, crc64nvme
from blake3 import blake3
from xxhash import xxh3_64, xxh3_128, xxh64

from api.runtime.http.records import record
from cluster.errors import Refused
from cluster.isal import crc32
from cluster.limits import KIB
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType

INLINE_BYTES = 64 * KIB
"""The largest piece that is hashed on the event loop instead of in a thread.

Hashing this much takes about 130 us, which is also the cost of a switch to a thread and of the task that waits for the
thread.
"""

DEFAULT_CHECKSUMS: tuple[ChecksumAlgorithm, ...] = ("CRC64NVME", "SHA256", "BLAKE3")
"""The checksums that are stored by default. S3 clients see the first one."""

_ALWAYS_COMPUTED: tuple[ChecksumAlgorithm, ...] = ("MD5", "BLAKE3")


class IncrementalHash(Protocol):
    """The interface of an incremental hash, as in hashlib."""

    def update(self, piece: Buffer, /) -> object:
        """Add bytes to the hash."""

    def digest(self) -> bytes:
        """Return the digest of all bytes added so far."""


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
class ChecksumAlgorithmSpec:
    """A checksum algorithm. `size` is the size of its digests in bytes, and `begin` creates a new hash object.

    `types` lists the checksum types that S3 allows for a multipart object, with the default first. It is empty if S3
    does not support the algorithm. `combine` computes the CRC of two concatenated byte strings from their two CRCs and
    the size of the second string.
    """

    size: int
    begin: Callable[[], IncrementalHash]
    types: tuple[ChecksumType, ...] = ("COMPOSITE",)
    combine: Callable[[int, int, int], int] | None = None


DIGESTS: dict[ChecksumAlgorithm, ChecksumAlgorithmSpec] = {
    "BLAKE3": ChecksumAlgorithmSpec(32, blake3, ()),
    "CRC32": ChecksumAlgorithmSpec(4, partial(_Crc, crc32, 4), ("COMPOSITE", "FULL_OBJECT"), combine_crc32),
    "CRC32C": ChecksumAlgorithmSpec(4, partial(_Crc, crc32c, 4), ("COMPOSITE", "FULL_OBJECT"), combine_crc32c),
    "CRC64NVME": ChecksumAlgorithmSpec(8, partial(_Crc, crc64nvme, 8), ("FULL_OBJECT",), combine_crc64nvme),
    "MD5": ChecksumAlgorithmSpec(16, partial(hashlib.md5, usedforsecurity=False)),
    "SHA1": ChecksumAlgorithmSpec(20, partial(hashlib.sha1, usedforsecurity=False)),
    "SHA256": ChecksumAlgorithmSpec(32, hashlib.sha256),
    "SHA512": ChecksumAlgorithmSpec(64, hashlib.sha512),
    # awscrt also implements XXHash, but holds the GIL while it computes
    "XXHASH64": ChecksumAlgorithmSpec(8, xxh64),
    "XXHASH3": ChecksumAlgorithmSpec(8, xxh3_64),
    "XXHASH128": ChecksumAlgorithmSpec(16, xxh3_128),
}
"""All supported checksum algorithms. The S3 API derives its headers, trailers, XML elements and errors from this
table."""


@record
class ExpectedDigests:
    """The digests that the client declares for an upload, and the checksums to store with the object.

    `values` has the declared digests as raw bytes. `algorithms` lists the checksums to compute and store, in order.
    `late` is called after the entire content has been read, and returns the digests declared in trailers; their
    algorithms must already be among those that `required_algorithms` returns. `sha256_code` is the error code for a
    SHA-256 mismatch, because S3 has a separate code for the digest that the signature covers.
    """

    values: Mapping[ChecksumAlgorithm, bytes] = field(default_factory=dict)
    algorithms: tuple[ChecksumAlgorithm, ...] = DEFAULT_CHECKSUMS
    late: Callable[[], ExpectedDigests] | None = None
    sha256_code: str = "BadDigest"

    def required_algorithms(self) -> tuple[ChecksumAlgorithm, ...]:
        """Return the algorithms to compute in addition to MD5 and BLAKE3, which are always computed."""
        return tuple(dict.fromkeys((*self.algorithms, *self.values)))


class ContentDigests(msgspec.Struct, frozen=True):
    """The digests of an upload's entire content, as raw bytes keyed by algorithm. They always include MD5 and
    BLAKE3."""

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
        """Return the checksums to store with an object version: the given algorithms in order, followed by BLAKE3."""
        return {algorithm: Checksum(self.values[algorithm]) for algorithm in dict.fromkeys((*algorithms, "BLAKE3"))}

    def check(self, expected: ExpectedDigests) -> None:
        """Check that the computed digests match the digests that the client declared.

        Raises Refused for the first mismatch. The code is BadDigest, or `expected.sha256_code` for SHA-256.
        """
        for algorithm, declared in expected.values.items():
            found = self.values[algorithm]
            if declared != found:
                code = expected.sha256_code if algorithm == "SHA256" else "BadDigest"
                raise Refused(
                    code,
                    f"the uploaded content has the {algorithm} checksum {found.hex()}, "
                    f"but the request declares {declared.hex()}",
                )


class Digester:
    """Computes MD5, BLAKE3 and the given `algorithms` incrementally. It may be used from any thread, but not
    concurrently."""

    def __init__(self, algorithms: Iterable[ChecksumAlgorithm] = DEFAULT_CHECKSUMS) -> None:
        self._running = {
            algorithm: DIGESTS[algorithm].begin() for algorithm in dict.fromkeys((*_ALWAYS_COMPUTED, *algorithms))
        }

    def update(self, piece: Buffer) -> None:
        """Add bytes to all hashes."""
        for running in self._running.values():
            running.update(piece)

    def digests(self) -> ContentDigests:
        """Return the digests of all bytes added so far."""
        return ContentDigests({algorithm: running.digest() for algorithm, running in self._running.items()})


def full_object_crc(algorithm: ChecksumAlgorithm, parts: Iterable[tuple[bytes, int]]) -> bytes:
    """Return the FULL_OBJECT checksum of a multipart object, given the CRC and the size of each part in order."""
    known = DIGESTS[algorithm]
    assert known.combine is not None, "only CRCs are of type FULL_OBJECT"
    total = 0
    for value, part_bytes in parts:
        total = known.combine(total, int.from_bytes(value, "big"), part_bytes)
    return total.to_bytes(known.size, "big")


def composite_checksum(algorithm: ChecksumAlgorithm, values: Sequence[bytes]) -> bytes:
    """Return the COMPOSITE checksum of an object, given the checksums of its parts. S3 displays it with the suffix
    `-N`."""
    running = DIGESTS[algorithm].begin()
    running.update(b"".join(values))
    return running.digest()
