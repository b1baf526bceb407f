"""Placement: the disks for a chunk, in order of preference. Pure.

Weighted rendezvous hashing: each disk gets a score from a hash of chunk and disk, and a disk of twice the weight wins
twice as often. All nodes compute the same order; adding or removing a disk moves only the chunks that it gets or had.
Distinct failure zones come first: the best disk of each zone, then the second of each zone, and so on. A disk
moves back in that order if the disks before it already have enough files of the chunk on its drive.

Sources: Thaler and Ravishankar, "Using name-based mappings to increase hit rates" (1998); Schindelhauer and Schomaker,
"Weighted distributed hash tables" (2005) for the logarithmic method.
"""

import struct
from collections import defaultdict
from collections.abc import Container, Iterable
from hashlib import blake2b
from itertools import chain, count
from math import log
from operator import itemgetter
from typing import Protocol

from cluster.limits import MIB

ONE_CACHE_BYTES_MIN = MIB
"""Smaller chunks are cached by all their holders."""

_PERSON = b"trilith place v1"
_SCALE = 2.0**53

_unpack = struct.Struct(">Q").unpack


class Disk(Protocol):
    """The properties of a disk that placement uses. A disk of weight 0 gets no chunks."""

    @property
    def disk_id(self) -> bytes:
        """The disk's id, up to 64 bytes."""

    @property
    def seat(self) -> bytes:
        """The id that placement hashes instead of `disk_id`, or empty. A replacement inherits it from the old disk."""

    @property
    def zone(self) -> str:
        """The failure zone."""

    @property
    def drive(self) -> bytes:
        """The label that the disks of a zone on one drive share, or empty."""

    @property
    def weight(self) -> int:
        """The share of chunks, relative to other disks."""


class Placement[D: Disk]:
    """Some disks, prepared to place many chunks. Each chunk still costs one hash for each disk."""

    def __init__(self, disks: Iterable[D]) -> None:
        weighted = sorted((disk for disk in disks if disk.weight > 0), key=lambda disk: disk.disk_id)
        self._shares_drives = any(disk.drive for disk in weighted)
        self._keyed = [
            (disk, blake2b(key=disk.seat or disk.disk_id, digest_size=8, person=_PERSON, usedforsecurity=False))
            for disk in weighted
        ]

    def scores(self, chunk_id: bytes, among: Container[bytes] | None = None) -> list[tuple[float, D]]:
        """The disks, or those whose ids are `among` some, each with its score for a chunk. The highest comes first."""
        scored = []
        for disk, keyed in self._keyed:
            if among is None or disk.disk_id in among:
                digest = keyed.copy()
                digest.update(chunk_id)
                draw = ((_unpack(digest.digest())[0] >> 11) + 0.5) / _SCALE  # in (0, 1), all 53 bits of a float
                scored.append((-disk.weight / log(draw), disk))
        scored.sort(key=itemgetter(0), reverse=True)  # stable: by id for equal scores
        return scored

    def order(self, chunk_id: bytes, among: Container[bytes] | None = None, per_drive: int = 1) -> list[D]:
        """These disks, best first; each zone's first disk comes before any second one. The first `per_drive` disks of
        each drive come before its additional disks."""
        rounds = defaultdict[int, list[D]](list)
        seen: dict[str, int] = {}
        for _, disk in self.scores(chunk_id, among):
            seen[disk.zone] = number = seen.get(disk.zone, 0) + 1
            rounds[number].append(disk)
        order = [*chain.from_iterable(rounds.values())]
        if self._shares_drives:
            on_drive = defaultdict[object, "count[int]"](count)
            ranks = {disk.disk_id: next(on_drive[disk.zone, disk.drive]) // per_drive for disk in order if disk.drive}
            order.sort(key=lambda disk: ranks.get(disk.disk_id, 0))
        return order


def cached_at(chunk_id: bytes, chunk_bytes: int, holders: Iterable[bytes]) -> bytes | None:
    """The holder that keeps a chunk in its page cache, and that readers prefer. None means that all holders cache it.

    Filling the cache takes most of the CPU time of a large write. And caching three equal replicas would leave only a
    third of the cache for distinct data.
    """
    if chunk_bytes < ONE_CACHE_BYTES_MIN:
        return None
    return max(holders, key=lambda disk_id: blake2b(chunk_id + disk_id, digest_size=8).digest(), default=None)


def place[D: Disk](chunk_id: bytes, disks: Iterable[D]) -> list[D]:
    """`Placement.order` for a single chunk."""
    return Placement(disks).order(chunk_id)
