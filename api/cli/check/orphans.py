"""Counts the orphans of a disk that garbage collection should have deleted: replicas of chunks without a row.

Younger ones are normal: they belong to writes in progress, or are left by failed ones, and the steward deletes them
within a few hours (`api.steward.orphans`). A replica that the row of its chunk does not name may have been dropped from
it lately, because it is surplus. While replicas move, such a row may be gone before the replica is, so orphans cannot
be told from others then.
"""

import msgspec
import trio

from api.steward.orphans import HORIZONS, PAGE
from api.steward.repair.throttle import throttled
from chunkd.protocol.client import ChunkClient
from cluster.limits import Timings
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import COPIES_MAX, Replicated, SpaceInfo
from metaraft.protocol.queries.chunks import FindOrphans, GetHolders

INTERVALS = 2
"""An orphan is old after so many intervals between the steward's sweeps of a disk (chosen)."""

NAMED_MAX = 1000
"""Orphans of a disk that are named; all are counted."""


class Orphans(msgspec.Struct):
    """The old orphans of a daemon's disk: their number, bytes, and the first ids."""

    node: str
    replicas: int = 0
    bytes: int = 0
    chunk_ids: list[str] = []


def replicas_move(space: SpaceInfo) -> bool:
    """Whether the steward moves replicas, or did before its last check of all chunks."""
    return space.repair is not None and (space.repair.step in ("restoring", "moving") or space.repair.made > 0)


async def find_old_orphans(meta: Metadata, node: ChunkClient, timings: Timings) -> Orphans:
    """Search one disk. Raises what the daemon and the metadata raise."""
    old_s = INTERVALS * HORIZONS * timings.horizon_s
    found = Orphans(node.name)
    after, more = b"", True
    while more:
        async with throttled():
            deadline = trio.current_time() + timings.metadata_deadline_s
            ids, more = await node.list(after, PAGE, deadline=deadline)
            if not ids:
                break
            after = ids[-1]
            orphans = (await meta.read(FindOrphans(node.disk_id, ids), deadline=deadline)).chunk_ids
            files = await node.files(orphans, deadline=deadline) if orphans else ()
        sizes = {
            chunk_id: file.bytes
            for chunk_id, file in zip(orphans, files, strict=True)
            if file is not None and file.age_s > old_s
        }
        for copies in range(1, COPIES_MAX + 1) if sizes else ():
            deadline = trio.current_time() + timings.metadata_deadline_s
            for chunk_id in (await meta.read(GetHolders(Replicated(copies), tuple(sizes)), deadline=deadline)).chunks:
                del sizes[chunk_id]
        found.replicas += len(sizes)
        found.bytes += sum(sizes.values())
        found.chunk_ids += [chunk_id.hex() for chunk_id in sizes][: NAMED_MAX - len(found.chunk_ids)]
    return found
