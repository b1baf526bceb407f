"""Counts the orphans on a disk that garbage collection should have deleted. An orphan is a replica whose chunk has no
row in the metadata.

Recent orphans are normal. They belong to writes that are in progress or have failed, and the steward deletes them
within a few hours, or days on a large disk (`api.steward.orphans`).

A replica is not counted if its chunk has a row that does not list the disk: it may be a surplus replica that was
recently dropped from the row. While the steward moves replicas, the chunk's row may be deleted before such a replica
is. Orphans cannot be distinguished from surplus replicas during that time.
"""

from collections.abc import Callable

import msgspec

from api.runtime.workers.throttle import throttled
from api.steward.orphans import PAGE_CHUNKS, SWEEP_INTERVAL_HORIZONS
from chunkd.protocol.client import ChunkClient
from cluster.limits import Timings
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.chunks import FindOrphans

OVERDUE_SWEEP_INTERVALS = 2
"""The number of orphan sweep intervals after which the steward should have deleted an orphan."""

LISTED_MAX = 1000
"""The maximum number of orphans that the report lists for one disk. The count includes all orphans."""


class Orphans(msgspec.Struct):
    """The overdue orphaned replicas on one disk: their number, their total size, and the first chunk ids."""

    node: str
    replicas: int = 0
    bytes: int = 0
    chunk_ids: list[str] = []


class OrphanSearchProgress(msgspec.Struct):
    """The progress of the orphan search on one disk. `after` is the last chunk id checked, or None when finished."""

    found: Orphans
    after: bytes | None = b""


def is_moving_replicas(space: SpaceInfo) -> bool:
    """Return whether the steward is moving replicas, or created replicas in its latest repair."""
    return space.repair is not None and (space.repair.step in ("restoring", "moving") or space.repair.made > 0)


async def find_old_orphans(
    meta: MetaCalls,
    node: ChunkClient,
    timings: Timings,
    parts: int,
    searched: OrphanSearchProgress,
    on_page: Callable[[int], None],
) -> None:
    """Search one disk for orphaned replicas that should have been deleted by now, and record the progress and the
    results in `searched`.

    `parts` is the number of garbage collection sweeps that the steward needs to cover the disk. `on_page` is called
    with the number of replicas in each page. Raises the errors of the daemon and of the metadata client.
    """
    old_s = OVERDUE_SWEEP_INTERVALS * parts * SWEEP_INTERVAL_HORIZONS * timings.horizon_s
    found = searched.found
    while searched.after is not None:
        async with throttled():
            ids, more = await node.list(searched.after, PAGE_CHUNKS, deadline=meta.deadline())
            if not ids:
                searched.after = None
                break
            listed = await meta.read(FindOrphans(node.disk_id, ids))
            orphans = tuple(sorted({*listed.chunk_ids}.difference(listed.known)))
            files = await node.replica_files(orphans, deadline=meta.deadline()) if orphans else ()
        sizes = {
            chunk_id: file.bytes
            for chunk_id, file in zip(orphans, files, strict=True)
            if file is not None and file.age_s > old_s
        }
        found.replicas += len(sizes)
        found.bytes += sum(sizes.values())
        found.chunk_ids += [chunk_id.hex() for chunk_id in sizes][: LISTED_MAX - len(found.chunk_ids)]
        searched.after = ids[-1] if more else None
        on_page(len(ids))
