"""Reassembles a part from its shards, and reconstructs missing or damaged shards from parity.

At each position in a block, shard i is the value at i of one polynomial over GF(256). So any `data` shards determine
all the others, by Lagrange interpolation.

HighwayHash is slow in Python, so the reader starts with the cheapest check and escalates only after a mismatch:

1. The reader reads only the data shards. The import checks the ETag, and the reader checks the cipher's tags and the S2
   checksums.
2. After a mismatch, the reader compares each block with one additional shard. Where the shards disagree, it uses the
   HighwayHash values to find the damaged shard.
3. If the mismatch remains, the reader checks all hashes. It then accepts an ETag that ends in `-N` or looks like a
   random UUID, because MinIO's option `--no-compat` produces such ETags. The report counts these versions as not
   verified. Any other mismatch is reported as a loss.
"""

import contextlib
import os
from collections.abc import Iterator, Mapping
from enum import IntEnum
from functools import cache
from itertools import accumulate, islice
from typing import BinaryIO

from api.migration.minio.drives.files import describe_file_error
from api.migration.minio.drives.highway_hash import HASH_BYTES, highway_hash
from api.migration.minio.drives.prefetch import read_sequentially
from api.migration.minio.drives.stored import Coding, Part, Shard, StoredVersion
from cluster.errors import Corrupt
from cluster.limits import MIB

_POWERS = [*accumulate(range(254), lambda power, _: power << 1 ^ (0x11D if power & 0x80 else 0), initial=1)]
_LOGARITHMS = {power: exponent for exponent, power in enumerate(_POWERS)}


class ShardCheck(IntEnum):
    """How thoroughly shards are verified while they are read, from the cheapest to the most reliable method."""

    NONE = 0
    PARITY = 1
    """Verify the data against one additional shard, and check the shards' hashes only if they disagree."""
    HASHES = 2


def read_part_as_stored(version: StoredVersion, index: int, check: ShardCheck) -> Iterator[bytes]:
    """Yield the bytes of a part as MinIO stored them, which may be compressed and encrypted. Raises Corrupt
    (Unreadable) if the part cannot be read."""
    part = version.parts[index]
    if version.coding is None:
        if part.stored_bytes:
            start = sum(each.stored_bytes for each in version.parts[:index])
            yield from _read_plain_file_range(version.shards[0], start, part.stored_bytes)
        return
    with contextlib.ExitStack() as files:
        reader = _BlockReader(version.shards, version.coding, part, files)
        for number in range(-(-part.stored_bytes // version.coding.block_bytes)):
            yield reader.read_block(number, check)


def file_ranges_of_version(version: StoredVersion) -> list[tuple[bytes, str, int, int]] | None:
    """Return the file ranges (`SmallLocalContent.spans`) that contain a version with one part and at most one block.
    Return None if a data shard is missing."""
    [part], data = version.parts, version.coding.data if version.coding else 1
    shards, spans = {shard.number: shard for shard in version.shards}, []
    step = -(-part.stored_bytes // data)
    for number, start in enumerate(range(0, part.stored_bytes, step or 1)):
        if (shard := shards.get(number)) is None:
            return None
        path, offset = (
            (_shard_file_path(shard, part), (shard.offset or 0) + HASH_BYTES) if version.coding else (shard.path, 0)
        )
        spans.append((os.fsencode(shard.drive.folder), path, offset, min(step, part.stored_bytes - start)))
    return spans


def _shard_file_path(shard: Shard, part: Part) -> str:
    return f"{shard.path}/part.{part.number}" if shard.offset is None else shard.path


def reconstruct_shard(known: Mapping[int, bytes], wanted: int) -> bytes:
    """Reconstruct the shard with the number `wanted`. `known` maps shard numbers to contents, and must have as many
    entries as there are data shards."""
    if wanted in known:
        return known[wanted]
    total = 0
    for number, shard in known.items():
        exponent = sum(_LOGARITHMS[wanted ^ other] - _LOGARITHMS[number ^ other] for other in known if other != number)
        total ^= int.from_bytes(shard.translate(_multiplication_table(exponent % 255)), "little")
    return total.to_bytes(len(shard), "little")


@cache
def _multiplication_table(exponent: int) -> bytes:
    return bytes(byte and _POWERS[(_LOGARITHMS[byte] + exponent) % 255] for byte in range(256))


def _read_plain_file_range(shard: Shard, start: int, size: int) -> Iterator[bytes]:
    try:
        with shard.drive.open(shard.path) as file:
            file.seek(start)
            while size and (piece := read_sequentially(file, min(size, MIB))):
                size -= len(piece)
                yield piece
    except OSError as error:
        raise Corrupt("Unreadable", describe_file_error(error)) from error


class _BlockReader:
    """Reads the erasure-coded blocks of one part. It prefers data shards, and tries a shard that has failed only as a
    last resort."""

    def __init__(self, shards: tuple[Shard, ...], coding: Coding, part: Part, files: contextlib.ExitStack) -> None:
        self._shards = sorted(shards, key=lambda shard: shard.number)
        self._coding, self._part, self._files = coding, part, files
        self._open: dict[Shard, BinaryIO] = {}
        self._last_error = "several drives store the same shard"

    def read_block(self, number: int, check: ShardCheck) -> bytes:
        data, _, block_bytes = self._coding
        size = min(block_bytes, self._part.stored_bytes - number * block_bytes)
        start = number * (HASH_BYTES + -(-block_bytes // data))
        readable = self._read_available_shards(start, -(-size // data), hashed=check == ShardCheck.HASHES)
        known = dict(islice(readable, data))
        if len(known) < data:
            message = (
                f"part {self._part.number} needs {data} shards, but only {len(known)} can be read ({self._last_error})"
            )
            raise Corrupt("Unreadable", message)
        if check and (spare := next(readable, None)) and reconstruct_shard(known, spare[0]) != spare[1]:
            if check == ShardCheck.HASHES:
                raise Corrupt("Unreadable", f"the shards of part {self._part.number} are inconsistent with each other")
            return self.read_block(number, ShardCheck.HASHES)
        return b"".join([reconstruct_shard(known, wanted) for wanted in range(data)])[:size]

    def _read_available_shards(self, start: int, size: int, *, hashed: bool) -> Iterator[tuple[int, bytes]]:
        numbers = set()
        for shard in [*self._shards]:
            if shard.number in numbers:
                continue
            try:
                content = self._read_shard(shard, start, size, hashed=hashed)
            except OSError as error:
                self._last_error = describe_file_error(error)
                self._shards.remove(shard)
                self._shards.append(shard)
            else:
                numbers.add(shard.number)
                yield shard.number, content

    def _read_shard(self, shard: Shard, start: int, size: int, *, hashed: bool) -> bytes:
        if (file := self._open.get(shard)) is None:
            file = self._open[shard] = self._files.enter_context(shard.drive.open(_shard_file_path(shard, self._part)))
        file.seek((shard.offset or 0) + start)
        digest, content = read_sequentially(file, HASH_BYTES), read_sequentially(file, size)
        if len(content) < size:
            raise OSError(0, "the shard is truncated", file.name)
        if hashed and highway_hash(content) != digest:
            raise OSError(0, "the shard does not match its hash", file.name)
        return content
