"""Finds out whether chunks lack replicas or are crowded, at a cost that does not grow with the number of chunks.

The steward's count of all chunks is exact but late. It takes time, and it counts the replicas of a disk that is down
until that disk is absent. So the status adds what can be known at once:

* It reads the rows of the chunks that daemons report as corrupt or missing.
* It reads one page of chunk rows while replicas are in doubt, or while several disks share a host or a drive. Replicas
  are in doubt if a disk cannot be reached, or if writers have reported chunks that the steward has yet to handle. Chunk
  ids are hashes, so the page is a random sample. In a small cluster it has all chunks.

If replicas are in doubt and the sample is incomplete, the number of chunks with too few replicas is only a lower bound.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Set
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from api.data.chunk_rows import read_named
from api.data.layout import Layout
from api.data.space import disks_in_use, is_absent
from api.operator.schema import UnderReplicatedFacts
from chunkd.protocol.messages import NodeStatus
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import SpaceInfo, UnderReplicated
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk
from metaraft.protocol.redundancy import redundancy

SAMPLE_MAX = 1000
"""Chunk rows in the sample, and reported chunks whose rows are read: one page each."""


@dataclass(frozen=True, slots=True)
class Replication:
    """What is known about the replicas. `crowded` is a lower bound unless all chunks were examined."""

    under_replicated: UnderReplicatedFacts | None = None
    crowded: int = 0
    is_complete: bool = False


async def read_replication(
    meta: Metadata,
    space: SpaceInfo,
    layout: Layout,
    reachable: Mapping[bytes, NodeStatus | None],
    *,
    absent_after_s: float,
    deadline: float,
) -> Replication:
    """Examine the replicas. `reachable` has the disks that serve their replicas, with their last status."""
    statuses = {disk_id: status for disk_id, status in reachable.items() if status is not None}
    away = [disk for disk in disks_in_use(space) if disk.disk_id not in reachable]
    damaged = defaultdict[bytes, set[bytes]](set)
    for disk_id, status in statuses.items():
        for replica in (*status.bad, *status.missing):
            damaged[replica.chunk_id].add(disk_id)
    has_reports = any(status.short for status in statuses.values())
    reported: list[ListedChunk] = []
    sample: tuple[ListedChunk, ...] = ()
    is_complete = False
    with suppress(TrilithError):  # the result then rests on the steward's count
        reported = await read_named(MetaCalls(meta, until=deadline), tuple(islice(damaged, SAMPLE_MAX)))
        if away or has_reports or layout.may_crowd:
            page = await meta.read(ListChunks(limit=SAMPLE_MAX), deadline=deadline)
            sample, is_complete = page.chunks, page.cursor is None

    def is_suspect(chunk: ListedChunk) -> bool:
        """Any other row with few holders is that of a new chunk whose last replica is on its way."""
        return has_reports or len(reachable) < chunk.scheme.disks or not reachable.keys() >= {*chunk.holders}

    suspects = {chunk.place: chunk for chunk in (*reported, *filter(is_suspect, sample))}
    short, lost, unreachable = _count(suspects.values(), reachable.keys(), damaged)
    repair = space.repair
    counted_ms = 0 if repair is None or repair.step == "counting" else repair.changed_ms
    is_uncounted = has_reports or not all(is_absent(disk, counted_ms, absent_after_s) for disk in away)
    stored = space.under_replicated or UnderReplicated(0, chunks=0)
    short, lost = max(short, stored.chunks or 0), max(lost, stored.lost)
    is_unknown = stored.chunks is None or (is_uncounted and not is_complete)
    under_replicated = None
    if short or is_unknown:
        under_replicated = UnderReplicatedFacts(short or None, lost, unreachable, at_least=is_unknown)
    crowded = layout.count_crowded(sample)
    if layout.may_crowd and not is_complete and repair is not None:
        crowded = max(crowded, repair.crowded)
    return Replication(under_replicated, crowded, is_complete)


def _count(
    chunks: Iterable[ListedChunk], reachable: Set[bytes], damaged: Mapping[bytes, Set[bytes]]
) -> tuple[int, int, int]:
    """Count the chunks that are not whole on the reachable disks, those that are lost, and those that cannot be read
    without a disk that is down."""
    short = lost = unreachable = 0
    for chunk in chunks:
        good = [set(file.holders).difference(damaged.get(file.chunk_id, ())) for file in chunk.files]
        served = redundancy(chunk.scheme, [disks & reachable for disks in good]).state
        is_lost = redundancy(chunk.scheme, good).state == "lost"
        short += served != "whole"
        lost += is_lost
        unreachable += served == "lost" and not is_lost
    return short, lost, unreachable
