"""Finds the chunks that depend on a disk, and undoes the disk's removal if chunks have no replica without it.

A check before the removal cannot rule this out. An upload that began earlier may finish with a replica on that disk
alone, and the steward may drop a replica that the check found on another disk. So the chunk rows are read again after
the removal, and also when an interrupted command is repeated.

A disk that still works is also restored if a chunk would not survive the loss of a zone without it. A lost disk is not
restored in that case, because it protects nothing, and its removal starts the repair.
"""

from collections.abc import Callable, Iterable

from api.core.data.chunk_rows import ChunkKey, batches_by_scheme, read_chunk_rows
from api.operator.admin.action import Admin
from api.operator.admin.check.consistency import Report, check_consistency
from api.runtime.workers.throttle import throttled
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.disks import RemoveDisk
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk
from metaraft.protocol.redundancy import chunk_redundancy


async def find_chunks_on_other_disks(admin: Admin, disk_id: bytes, name: str) -> tuple[Report, tuple[bytes, ...]]:
    """Search the other disks for the chunks of the disk `disk_id`, whose daemon is `name`.

    Return the report, and the ids of the disks that were searched.
    """
    others = tuple(node.disk_id for node in admin.nodes.up() if node.disk_id != disk_id)
    report = await check_consistency(admin, without=disk_id)
    report.silent = [other for other in report.silent if other != name]
    return report, others


def removed_disks(info: SpaceInfo, node: str, configured_id: bytes) -> list[bytes]:
    """Return the ids of a node's removed and replaced disks. `configured_id` is the disk id in the node's
    configuration."""
    removed = [disk for disk in info.disks if disk.state == "removed"]
    return [disk.disk_id for disk in removed if disk.disk_id == configured_id or disk.node == node]


def has_replica(chunk: ListedChunk) -> bool:
    """Return whether the registered disks store a replica of the chunk, or enough fragments to read it."""
    return chunk_redundancy(chunk.scheme, chunk.file_holders).state != "lost"


async def undo_disk_removal_if_unsafe(
    meta: MetaCalls,
    disks: Iterable[bytes],
    others: tuple[bytes, ...] = (),
    is_safe: Callable[[ListedChunk], bool] = has_replica,
) -> bytes | None:
    """Undo the removal of the first of these disks that stores a chunk for which `is_safe` is false.

    Return the id of the restored disk, which is then in the state "draining", or None. A disk that is restored only to
    inspect it is removed again, with `others` as the disks whose replicas make that removal safe.
    """
    disks = tuple(disks)
    lost_before: set[ChunkKey] = set()
    while disks and (lost := await _find_unsafe_chunks(meta, disks, is_safe, lost_before)):
        for disk_id in disks:
            await meta.commit(RemoveDisk(disk_id, restore=True))
            if await _stores_any_chunk(meta, disk_id, lost):
                return disk_id
            await meta.commit(RemoveDisk(disk_id, others))
        lost_before.update(lost)
    return None


async def _find_unsafe_chunks(
    meta: MetaCalls, disks: tuple[bytes, ...], is_safe: Callable[[ListedChunk], bool], excluded: set[ChunkKey]
) -> list[ChunkKey]:
    """Return the chunks of these disks for which `is_safe` is false, except for the chunks in `excluded`."""
    pages = meta.pages(ListChunks(disks=disks), throttled)
    return [
        chunk.row_id
        async for page in pages
        for chunk in page.chunks
        if not (is_safe(chunk) or chunk.row_id in excluded)
    ]


async def _stores_any_chunk(meta: MetaCalls, disk_id: bytes, chunks: Iterable[ChunkKey]) -> bool:
    """Return whether the metadata lists the disk as storing any of the chunks."""
    for scheme, chunk_ids in batches_by_scheme(chunks):
        if any(disk_id in chunk.holders for chunk in await read_chunk_rows(meta, scheme, chunk_ids)):
            return True
    return False
