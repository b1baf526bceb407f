"""Frees the space that failed and interrupted copies occupy during a takeover.

No steward runs during a takeover, so this module runs the steward's garbage collection and its search for orphans
itself. It uses the newest revision as the horizon, because no client reads from the cluster yet. The rules that protect
referenced chunks hold under any horizon (`api.steward.garbage_collector`). A copy that is in progress may lose its
uncommitted chunks; its commit is then refused, and the import repeats the copy.
"""

from contextlib import suppress

import trio

from api.operator.admin.action import Admin, connect_to_cluster
from api.steward.garbage_collector import REFERENCES_PER_COMMAND, GarbageCollector
from api.steward.garbage_round import GarbageRoundCounts
from api.steward.horizon import Horizon
from api.steward.orphans import OrphanSweep, orphan_scan_partition_count
from chunkd.protocol.client import ChunkClient
from cluster.config import Config
from cluster.errors import TrilithError, suppress_refused
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.chunks import MarkGarbage, ReleaseChunkReferences
from metaraft.protocol.commands.uploads import AbortUpload
from metaraft.protocol.queries.uploads import ListStaleUploads

_END_OF_TIME_MS = 2**62
_NO_LEASE_EPOCH = 0


def free_failed_copies(config: Config, *, aborts_uploads: bool) -> None:
    """Block until all chunks that no object or upload references are deleted. With `aborts_uploads`, abort all
    multipart uploads first. Raises the errors of the metadata client."""

    async def run() -> TrilithError | None:
        async with connect_to_cluster(config) as (meta, nodes):
            nodes.deletion_guard.members = meta.status
            try:
                admin = Admin(config, meta, nodes)
                if aborts_uploads:
                    await _abort_all_uploads(admin)
                await _delete_unreferenced_chunks(admin, meta)
            # The error is returned instead of raised, because the nursery would wrap it in an exception group.
            except TrilithError as error:
                return error
        return None

    if error := trio.run(run):
        raise error


async def _abort_all_uploads(admin: Admin) -> None:
    async for page in admin.meta.pages(ListStaleUploads(_END_OF_TIME_MS)):
        for bucket, key, upload_id in page.uploads:
            with suppress_refused("NoSuchUpload"):
                await admin.meta.commit(AbortUpload(bucket, key, upload_id))


async def _delete_unreferenced_chunks(admin: Admin, meta: MetaClient) -> None:
    """Delete the garbage and the orphans on all disks. A disk that fails is skipped."""
    nodes, timings = admin.nodes, admin.config.timings
    while (await admin.meta.commit(ReleaseChunkReferences(REFERENCES_PER_COMMAND))).more:
        pass
    # A daemon deletes only under a horizon above the revision that it received after its start. So send that revision
    # first, and then raise the revision with a command that marks nothing.
    space = await admin.read_space()
    for node in nodes.responding_daemons():
        if status := nodes.last_status(node):
            with suppress(TrilithError):
                deadline = admin.meta.deadline()
                await node.send_current_revision(status.boot, space.revision, space.level, deadline=deadline)
    await admin.meta.commit(MarkGarbage(0, 1))
    horizon = Horizon(0)
    horizon.add_revision_sample(0, (await admin.read_space()).revision)
    await GarbageCollector(meta, nodes, horizon, timings).run_round(_NO_LEASE_EPOCH, GarbageRoundCounts())
    sweep = OrphanSweep(meta, nodes, timings)

    async def delete_orphans(node: ChunkClient) -> None:
        with suppress(TrilithError):
            for _ in range(orphan_scan_partition_count(nodes)):
                await sweep.delete_orphans_on_disk(node)

    async with trio.open_nursery() as nursery:
        for node in nodes.responding_daemons():
            nursery.start_soon(delete_orphans, node)
