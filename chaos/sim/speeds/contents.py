"""The data that the simulated cluster stores for the measurement of repair times.

Only the chunks of the lost disk really exist. All other chunks are only padding rows that a scan has to read.
"""

import heapq
from collections.abc import Iterator, Sequence
from random import Random
from typing import NamedTuple

from api.core.data.coding.fragments import StripeLayout
from chaos.sim.chunks.daemon import Daemon
from chaos.sim.chunks.metadata import ChangeTrackingRows
from cluster.limits import KIB, MIB
from metaraft.protocol.model import DEFAULT_SPACE, Chunk, ErasureCoded, Replicated, Scheme, Stripe
from metaraft.rows.encoding import encode_row
from metaraft.rows.schema import CHUNK_ID_BYTES, chunk_key, scheme_bytes, stripe_key


class ChunkClass(NamedTuple):
    """A class of chunks with one scheme and size, and its share of the replicas and fragments on a disk."""

    scheme: Scheme
    size: int
    share: float

    @property
    def file_bytes(self) -> int:
        return (
            StripeLayout(self.scheme, self.size).fragment_bytes(0)
            if isinstance(self.scheme, ErasureCoded)
            else self.size
        )


_COPIES, _CODING = Replicated(3), ErasureCoded(4, 2)

REPLICATED_MIX = (
    ChunkClass(_COPIES, 64 * KIB, 0.75),
    ChunkClass(_COPIES, MIB, 0.18),
    ChunkClass(_COPIES, 8 * MIB, 0.07),
)
CODED_MIX = (
    ChunkClass(_COPIES, 64 * KIB, 0.48),
    ChunkClass(_CODING, 2 * MIB, 0.19),
    ChunkClass(_CODING, 8 * MIB, 0.33),
)
"""The mix of chunks with erasure coding. Small objects are still replicated, as in a real erasure-coded bucket.

In this mix and in `REPLICATED_MIX`, `DISK_FILES` files take 14 TB.
"""

DISK_FILES = 17_000_000


def pick_disks_across_hosts[T](
    random: Random, hosts: Sequence[Sequence[T]], count: int, first: T | None = None
) -> list[T]:
    """Pick `count` random disks, spread over as many hosts as possible. `first`, if given, is included, and must be on
    the first host."""
    order = random.sample(hosts, min(count, len(hosts)))
    if first is not None:
        order = [hosts[0], *(host for host in order if host is not hosts[0])]
    chosen = [] if first is None else [first]
    while len(chosen) < count:
        if (disk := random.choice(order[len(chosen) % len(order)])) not in chosen:
            chosen.append(disk)
    return random.sample(chosen, count)


class PaddedRows(ChangeTrackingRows):
    """In-memory rows whose scans also yield generated chunk rows, which use no memory. `scanned` counts the rows of all
    scans."""

    def __init__(self) -> None:
        super().__init__()
        self.scanned = 0
        self._padding: dict[bytes, tuple[int, bytes]] = {}

    def add_generated_chunk_rows(self, scheme: Scheme, count: int, chunk: Chunk) -> None:
        """Make scans yield `count` copies of a chunk row, under evenly spaced chunk ids."""
        prefix = chunk_key(DEFAULT_SPACE, scheme_bytes(scheme), b"")
        self._padding[prefix] = 256**CHUNK_ID_BYTES // count, encode_row(chunk)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for row in heapq.merge(super().scan(start, stop), self._scan_generated_rows(start, stop)):
            self.scanned += 1
            yield row

    def _scan_generated_rows(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        for prefix, (step, row) in sorted(self._padding.items()):
            if start[: len(prefix)] > prefix:
                continue
            first = start[len(prefix) :][:CHUNK_ID_BYTES] if start.startswith(prefix) else b""
            lowest = int.from_bytes(first.ljust(CHUNK_ID_BYTES, b"\0"))
            for number in range(lowest // step * step, 256**CHUNK_ID_BYTES, step):
                if (key := prefix + number.to_bytes(CHUNK_ID_BYTES)) >= stop:
                    return
                if key >= start:
                    yield key, row


def fill_cluster(
    rows: PaddedRows, hosts: Sequence[Sequence[Daemon]], mix: Sequence[ChunkClass], files: int, random: Random
) -> dict[bytes, int]:
    """Store the chunks that have a replica or fragment on the first disk, and pad the metadata rows as if every disk
    had `files` replicas and fragments.

    Return the size of each replica and fragment by its id.
    """
    sizes: dict[bytes, int] = {}

    def store(sort: ChunkClass, holders: Sequence[Daemon], stripe: bytes = b"") -> bytes:
        name = random.randbytes(CHUNK_ID_BYTES)
        sizes[name] = sort.file_bytes
        for daemon in holders:
            daemon.disk.replicas[name] = True
        rows.put(
            chunk_key(DEFAULT_SPACE, scheme_bytes(sort.scheme), name), encode_row(_chunk_row(sort, holders, stripe))
        )
        return name

    for sort in mix:
        for _ in range(round(sort.share * files)):
            holders = pick_disks_across_hosts(random, hosts, sort.scheme.disks, hosts[0][0])
            if isinstance(sort.scheme, ErasureCoded):
                name = random.randbytes(CHUNK_ID_BYTES)
                stripe = Stripe(sort.size, 1, tuple(store(sort, [daemon], name) for daemon in holders))
                rows.put(stripe_key(DEFAULT_SPACE, scheme_bytes(sort.scheme), name), encode_row(stripe))
            else:
                store(sort, holders)
    for scheme, sort in {sort.scheme: sort for sort in mix}.items():
        copies, stripe_id = (1, bytes(CHUNK_ID_BYTES)) if isinstance(scheme, ErasureCoded) else (scheme.disks, b"")
        others = sum(one.share for one in mix if one.scheme == scheme) * files * (sum(map(len, hosts)) - scheme.disks)
        rows.add_generated_chunk_rows(
            scheme, round(others / copies), _chunk_row(sort, [host[-1] for host in hosts[:copies]], stripe_id)
        )
    return sizes


def _chunk_row(sort: ChunkClass, holders: Sequence[Daemon], stripe: bytes) -> Chunk:
    return Chunk(sort.file_bytes, 1, None, tuple(sorted(one.disk.disk_id for one in holders)), stripe=stripe)
