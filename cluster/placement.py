"""Placement: the disks for a chunk, in order of preference. Pure.

Weighted rendezvous hashing: each disk gets a score from a hash of chunk and disk, and a disk of twice the weight wins
twice as often. All nodes compute the same order; adding or removing a disk moves only the chunks that it gets or had.
Distinct failure zones come first: the best disk of each zone, then the second of each zone, and so on.

Sources: Thaler and Ravishankar, "Using name-based mappings to increase hit rates" (1998); Schindelhauer and Schomaker,
"Weighted distributed hash tables" (2005) for the logarithmic method.
"""

from collections import Counter
from collections.abc import Iterable
from hashlib import blake2b
from math import log
from operator import itemgetter
from typing import Protocol

from cluster.limits import MIB

ONE_CACHE_BYTES_MIN = MIB
"""Smaller chunks are cached by all their holders (chosen)."""

_PERSON = b"trilith place v1"
_SCALE = 2.0**53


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
    def weight(self) -> int:
        """The share of chunks, relative to other disks."""


def score(chunk_id: bytes, disk: Disk) -> float:
    """The disk's score for a chunk: the highest wins; 0 for a disk without weight."""
    if disk.weight <= 0:
        return 0.0
    digest = blake2b(
        chunk_id, key=disk.seat or disk.disk_id, digest_size=8, person=_PERSON, usedforsecurity=False
    ).digest()
    draw = ((int.from_bytes(digest) >> 11) + 0.5) / _SCALE  # in (0, 1), all 53 bits of a float
    return -disk.weight / log(draw)


def cached_at(chunk_id: bytes, chunk_bytes: int, holders: Iterable[bytes]) -> bytes | None:
    """The holder that keeps a chunk in its page cache, and that readers prefer. None means that all holders cache it.

    Filling the cache takes most of the CPU time of a large write. And caching three equal replicas would leave only a
    third of the cache for distinct data.
    """
    if chunk_bytes < ONE_CACHE_BYTES_MIN:
        return None
    return max(holders, key=lambda disk_id: blake2b(chunk_id + disk_id, digest_size=8).digest(), default=None)


def place[D: Disk](chunk_id: bytes, disks: Iterable[D]) -> list[D]:
    """The disks with weight, best first; each zone's first disk comes before any second one."""
    weighted = [disk for disk in disks if disk.weight > 0]
    weighted.sort(key=lambda disk: (-score(chunk_id, disk), disk.disk_id))
    rounds: list[tuple[int, D]] = []
    seen: Counter[str] = Counter()
    for disk in weighted:
        rounds.append((seen[disk.zone], disk))
        seen[disk.zone] += 1
    return [disk for _, disk in sorted(rounds, key=itemgetter(0))]  # stable: by score within each round
