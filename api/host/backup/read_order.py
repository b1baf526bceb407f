"""Orders the chunks of a full backup as they lie on hard drives, on which the order of their ids costs a seek for each.

Each chunk is assigned to one disk that stores it or its first fragment, and that disk's daemon reports its position.
Each pack of the backup then has neighbouring chunks of one disk, and consecutive packs come from different disks.
"""

import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

from api.host.backup.catalog import group_into_packs
from api.host.backup.connection import CONCURRENT_CHUNKS, BlockingClusterConnection
from api.host.backup.metadata_rows import find_chunk_rows
from api.operator.admin.action import Admin
from cluster.errors import TrilithError
from cluster.limits import KIB
from cluster.sorted_records import SortedRecords
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.rows.schema import Reader

_CHUNKS_PER_CALL = 256
_HDD_READ_BYTES = 256 * KIB

_POSITIONED = struct.Struct(">QQ32sI?")  # the position, and the chunk's id, its size, and whether it has fragments


class PackToRead(NamedTuple):
    """The chunks for one pack of a backup, each with its rows. If `disk_id` is set, they are in that disk's order."""

    disk_id: bytes
    chunks: list[list[ListedChunk]]

    @property
    def concurrency(self) -> int:
        """How many of the chunks to read concurrently. A hard drive would seek between concurrent large reads."""
        mean_bytes = sum(schemes[0].size for schemes in self.chunks) // len(self.chunks)
        return max(1, min(CONCURRENT_CHUNKS, _HDD_READ_BYTES // mean_bytes)) if self.disk_id else CONCURRENT_CHUNKS


def packs_in_id_order(rows: Reader, chunk_ids: Iterable[bytes]) -> Iterator[PackToRead]:
    """Group chunks into packs in the given order."""
    return _group_into_packs(b"", (find_chunk_rows(rows, chunk_id) for chunk_id in chunk_ids))


def packs_in_drive_order(
    cluster: BlockingClusterConnection, rows: Reader, chunk_ids: Iterable[bytes], scratch: Path
) -> Iterator[PackToRead]:
    """Group chunks into packs in the order of their hard drives. The chunks of other drives come first, by id."""
    disks = cluster.call(_find_hard_drives, cluster.admin)
    positioned = defaultdict[bytes, SortedRecords](lambda: SortedRecords(scratch))
    waiting = defaultdict[bytes, list[ListedChunk]](list)

    def locate_waiting_chunks(disk_id: bytes) -> None:
        chunks = waiting.pop(disk_id)
        positions = cluster.call(_query_positions, cluster.admin, disk_id, [one.files[0].chunk_id for one in chunks])
        if positions is None:
            del disks[disk_id]
        for chunk, position in zip(chunks, positions or [(0, 0)] * len(chunks), strict=True):
            positioned[disk_id].add(_POSITIONED.pack(*position, chunk.chunk_id, chunk.size, bool(chunk.fragments)))

    def chunks_of_other_drives() -> Iterator[list[ListedChunk]]:
        for schemes in (find_chunk_rows(rows, chunk_id) for chunk_id in chunk_ids):
            if not (holders := schemes[0].files[0].holders) or not disks.keys() >= {*holders}:
                yield schemes
                continue
            # Always the same holder, because skipping over a record takes a hard drive as long as reading it.
            waiting[disk_id := min(holders, key=disks.__getitem__)].append(schemes[0])
            if len(waiting[disk_id]) == _CHUNKS_PER_CALL:
                locate_waiting_chunks(disk_id)

    def chunks_of_disk(disk_id: bytes) -> Iterator[list[ListedChunk]]:
        for _, _, chunk_id, size, has_fragments in map(_POSITIONED.unpack, positioned[disk_id]):
            # The row of a replicated chunk is not read again, because in this order it would cost a seek too.
            replica = ListedChunk(Replicated(1), chunk_id, size, (disk_id,))
            yield find_chunk_rows(rows, chunk_id) if has_fragments else [replica]

    yield from _group_into_packs(b"", chunks_of_other_drives())
    for disk_id in [*waiting]:
        locate_waiting_chunks(disk_id)
    for packs in zip_longest(*(_group_into_packs(disk_id, chunks_of_disk(disk_id)) for disk_id in positioned)):
        yield from filter(None, packs)


def _group_into_packs(disk_id: bytes, chunks: Iterable[list[ListedChunk]]) -> Iterator[PackToRead]:
    return (PackToRead(disk_id, some) for some in group_into_packs(chunks, lambda schemes: schemes[0].size))


async def _find_hard_drives(admin: Admin) -> dict[bytes, int]:
    """Return the disks on hard drives, each with its rank by the expected speed of a read."""
    responding = [node.disk_id for node in admin.nodes.responding_daemons()]
    disks = [disk_id for disk_id in responding if await _query_positions(admin, disk_id, []) is not None]
    return {node.disk_id: rank for rank, node in enumerate(admin.nodes.candidate_daemons_for_read(disks))}


async def _query_positions(admin: Admin, disk_id: bytes, ids: list[bytes]) -> Sequence[tuple[int, int]] | None:
    """Return the positions of replicas, or None if the disk is not a hard drive or cannot report them."""
    with suppress(TrilithError):
        if node := admin.nodes.node(disk_id):
            return await node.replica_positions(ids, deadline=admin.meta.deadline())
    return None
