"""Placement: ranks the disks for a chunk in order of preference. Does no I/O.

It uses weighted rendezvous hashing: each disk gets a score from a hash of chunk and disk, and a disk of twice the
weight wins twice as often. All nodes compute the same order, and adding or removing a disk moves only the chunks that
it gains or loses. Distinct failure zones come first: the best disk of each zone, then the second of each zone, and so
on. A disk moves back in that order if the disks before it already put enough files of the chunk on the same drive.

Ranking computes one hash for each disk, so a PUT needs more CPU time in a cluster with hundreds of disks.

Sources: Thaler and Ravishankar, "Using name-based mappings to increase hit rates" (1998); Schindelhauer and Schomaker,
"Weighted distributed hash tables" (2005) for the logarithmic method.

A rebalance ranks the disks for every chunk. With 300 disks, that takes the stewards about ten CPU minutes per million
chunks, so it starts slowly. The repair of a lost disk does not wait for it.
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
"""From this chunk size on, only one replica is kept in the page cache. For smaller chunks, every replica is cached."""

_HASH_PERSONALIZATION = b"trilith place v1"
_SCALE = 2.0**53

_unpack = struct.Struct(">Q").unpack


class Disk(Protocol):
    """The properties of a disk that placement uses. A disk of weight 0 gets no chunks."""

    @property
    def disk_id(self) -> bytes:
        """The disk's id, up to 64 bytes."""

    @property
    def seat(self) -> bytes:
        """The id that placement hashes instead of `disk_id`, or empty. A replacement disk inherits the old disk's id
        here, so that it gets the same chunks."""

    @property
    def zone(self) -> str:
        """The name of the disk's failure domain."""

    @property
    def drive(self) -> bytes:
        """A label that is equal for the disks of a zone that share one physical drive, or empty."""

    @property
    def weight(self) -> int:
        """The disk's share of chunks, relative to other disks."""


class Placement[D: Disk]:
    """Ranks a fixed set of disks for many chunks, reusing precomputed state. Each chunk costs one hash per disk."""

    def __init__(self, disks: Iterable[D]) -> None:
        weighted = sorted((disk for disk in disks if disk.weight > 0), key=lambda disk: disk.disk_id)
        self._shares_drives = any(disk.drive for disk in weighted)
        self._keyed = [
            (
                disk,
                blake2b(
                    key=disk.seat or disk.disk_id, digest_size=8, person=_HASH_PERSONALIZATION, usedforsecurity=False
                ),
            )
            for disk in weighted
        ]

    def scores(self, chunk_id: bytes, among: Container[bytes] | None = None) -> list[tuple[float, D]]:
        """Return (score, disk) pairs for a chunk, highest score first. `among` restricts the result to those disk
        ids."""
        scored = []
        for disk, keyed in self._keyed:
            if among is None or disk.disk_id in among:
                digest = keyed.copy()
                digest.update(chunk_id)
                # Uniform in (0, 1), using all 53 bits of a float.
                draw = ((_unpack(digest.digest())[0] >> 11) + 0.5) / _SCALE
                scored.append((-disk.weight / log(draw), disk))
        scored.sort(key=itemgetter(0), reverse=True)  # a stable sort, so ties stay in order of disk id
        return scored

    def order(self, chunk_id: bytes, among: Container[bytes] | None = None, per_drive: int = 1) -> list[D]:
        """Return the disks for a chunk, best first. The best disk of every zone comes before any zone's second disk.

        Where several disks (chunk folders) share a physical drive, the first `per_drive` disks of each drive come
        before its other disks. `among` restricts the result to those ids.
        """
        if len(self._keyed) == 1 and among is None:
            return [self._keyed[0][0]]
        rounds: dict[int, list[D]] = defaultdict(list)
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


def choose_caching_disk(chunk_id: bytes, chunk_bytes: int, holders: Iterable[bytes]) -> bytes | None:
    """Return the id of the one disk that keeps a chunk in its page cache, and that readers prefer.

    None means that all replicas are cached. Filling the cache takes most of the CPU time of a large write, and caching
    three identical replicas would leave only a third of the cache for distinct data.
    """
    if chunk_bytes < ONE_CACHE_BYTES_MIN:
        return None
    return max(holders, key=lambda disk_id: blake2b(chunk_id + disk_id, digest_size=8).digest(), default=None)


def rank_disks[D: Disk](chunk_id: bytes, disks: Iterable[D]) -> list[D]:
    """Return the disks in order of preference for a single chunk. See `Placement.order`."""
    return Placement(disks).order(chunk_id)
