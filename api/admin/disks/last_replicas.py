"""Restores a removed disk if chunks have no replica without it.

A check before the removal cannot rule this out. An upload that began earlier may finish with a replica on that disk
alone, and the steward may drop a replica that the check found on another disk. So the chunk rows are read again after
the removal, and also when an interrupted command is repeated.

A disk that still serves is also restored if a chunk would not survive the loss of a zone without it. A lost disk is
not, because it protects nothing, and its removal starts the repair.
"""

from collections.abc import Callable, Iterable
from itertools import batched

from api.admin.disks.movement import deadline
from api.data.chunk_rows import read_rows
from api.workers.throttle import throttled
from cluster.config import Config
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.disks import RemoveDisk
from metaraft.protocol.model import Scheme, SpaceInfo
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk
from metaraft.protocol.redundancy import redundancy

_QUERIED_MAX = 1000


def removed_disks(info: SpaceInfo, node: str, first: bytes) -> list[bytes]:
    """The removed and replaced disks of a node. `first` is the id of the disk in the node's configuration."""
    removed = [disk for disk in info.disks if disk.state == "removed"]
    return [disk.disk_id for disk in removed if disk.disk_id == first or disk.node == node]


def has_replica(chunk: ListedChunk) -> bool:
    """Whether the registered disks have a replica of the chunk, or enough fragments."""
    return redundancy(chunk.scheme, chunk.file_holders).state != "lost"


async def restore_if_needed(
    meta: Metadata,
    config: Config,
    disks: Iterable[bytes],
    others: tuple[bytes, ...] = (),
    is_safe: Callable[[ListedChunk], bool] = has_replica,
) -> bytes | None:
    """Restore the first of these removed disks with a replica of a chunk that is not safe. Returns its id, or None.

    The restored disk is in the state "draining". `others` is passed to `RemoveDisk`.
    """
    disks = tuple(disks)
    lost_before: set[bytes] = set()
    while disks and (lost := await _unsafe(meta, config, is_safe, lost_before)):
        for disk_id in disks:
            await meta.commit(RemoveDisk(disk_id, restore=True), deadline=deadline(config))
            if await _holds_any(meta, config, disk_id, lost):
                return disk_id
            await meta.commit(RemoveDisk(disk_id, others), deadline=deadline(config))
        lost_before.update(*lost.values())
    return None


async def _unsafe(
    meta: Metadata, config: Config, is_safe: Callable[[ListedChunk], bool], but: set[bytes]
) -> dict[Scheme, list[bytes]]:
    """The referenced chunks that are not safe, by scheme."""
    found: dict[Scheme, list[bytes]] = {}
    cursor: bytes | None = b""
    while cursor is not None:
        async with throttled():
            page = await meta.read(ListChunks(cursor), deadline=deadline(config))
        for chunk in page.chunks:
            if not is_safe(chunk) and chunk.chunk_id not in but:
                found.setdefault(chunk.scheme, []).append(chunk.chunk_id)
        cursor = page.cursor
    return found


async def _holds_any(meta: Metadata, config: Config, disk_id: bytes, chunks: dict[Scheme, list[bytes]]) -> bool:
    """Whether the metadata names the disk for one of the chunks."""
    for scheme, chunk_ids in chunks.items():
        for batch in batched(chunk_ids, _QUERIED_MAX, strict=False):
            if any(
                disk_id in chunk.holders
                for chunk in await read_rows(MetaCalls(meta, until=deadline(config)), scheme, batch)
            ):
                return True
    return False
