"""Restores the chunks that a running cluster has lost from a backup. It is safe to interrupt and repeat at any point.

* A chunk's id is the hash of its content, so the chunk may come from any backup run.
* The disks are chosen as for a client's write. But a write is refused if there are too few disks for its scheme,
  whereas a restored chunk gets as many replicas as there are disks, or several fragments on one disk.
* One command records all replicas or fragments of a chunk, so that a kill leaves no chunk half recorded.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import batched, chain

import msgspec
import trio

from api.client.progress import ProgressMeter
from api.core.data.chunk_rows import IDS_PER_QUERY_MAX, find_chunks_by_id
from api.core.data.locations import find_replicas
from api.host.backup.catalog import ChunkCatalog
from api.host.backup.connection import BlockingClusterConnection, connect
from api.host.backup.destination import Destination
from api.host.backup.locks import Lock
from api.host.backup.opening import open_destination, scratch_parent_folder
from api.host.backup.passwords import NO_SECRETS, BackupSecrets
from api.host.backup.streams import map_in_threads
from api.operator.admin.action import Admin
from api.operator.admin.chunk_files import ChunkContent, encode_chunk_files, store_chunk_files
from api.steward.repair.located import LocatedChunk
from cluster.config import Config
from cluster.sorted_records import SortedRecords
from metaraft.protocol.commands.chunks import AddHolders
from metaraft.protocol.queries.chunks import ListChunks, ListedChunk


class RestoredChunks(msgspec.Struct):
    """The result of restoring lost chunks from a backup.

    `chunks` chunks with `size` bytes were restored. `missing` counts the chunks that are absent or damaged in the
    backup.
    """

    chunks: int = 0
    size: int = 0
    missing: int = 0


def restore_lost_chunks(
    config: Config, source: str, secrets: BackupSecrets = NO_SECRETS, progress: ProgressMeter | None = None
) -> RestoredChunks:
    """Restore the chunks that the running cluster has lost from the backup destination `source`.

    Raises Unavailable (TooFewDisks) if no disk accepts a chunk. The errors of `open_destination`, `Lock` and the
    metadata client propagate.
    """
    with open_destination(source, scratch_parent_folder(config), config, secrets, progress) as destination:
        if not destination.list_runs({}):
            destination.choose_backup_run(None)  # raises the error that explains why there is no backup run
        with Lock(destination.store, exclusive=False).held(if_writable=True), connect(config) as cluster:
            return _restore_from_destination(cluster, destination)


def _restore_from_destination(cluster: BlockingClusterConnection, destination: Destination) -> RestoredChunks:
    destination.progress.start("finding lost chunks", None)
    if not (lost := SortedRecords(destination.scratch, _list_lost_chunks(cluster))):
        return RestoredChunks()
    catalog = ChunkCatalog(destination)
    selection = catalog.select_chunks(lost)
    done = RestoredChunks(missing=sum(1 for _ in lost))
    destination.progress.start("restoring the content", selection.size)
    for sizes in map_in_threads(
        lambda entries: store_restored_chunks(cluster, catalog.read_chunks(entries)), selection.entries_by_pack()
    ):
        done = RestoredChunks(done.chunks + len(sizes), done.size + sum(sizes), done.missing - len(sizes))
        destination.progress.add(sum(sizes))
    return done


def _list_lost_chunks(cluster: BlockingClusterConnection) -> Iterator[bytes]:
    cursor: bytes | None = b""
    while cursor is not None:
        page = cluster.call(cluster.admin.meta.read, ListChunks(cursor))
        yield from (chunk.chunk_id for chunk in cluster.call(_find_unreadable_chunks, cluster.admin, page.chunks))
        cursor = page.cursor


async def _find_unreadable_chunks(admin: Admin, chunks: Sequence[ListedChunk]) -> list[ListedChunk]:
    held = defaultdict[bytes, list[bytes]](list)
    for file in (file for chunk in chunks for file in chunk.files):
        for disk_id in file.holders:
            held[disk_id].append(file.chunk_id)
    wanted = {node: held[node.disk_id] for node in admin.nodes.responding_daemons() if node.disk_id in held}
    found = await find_replicas(wanted, trio.current_time() + admin.config.timings.request_deadline_s)
    return [chunk for chunk in chunks if LocatedChunk.of(chunk, found).confirmed_redundancy().state == "lost"]


async def find_lost_chunk_ids(admin: Admin, chunk_ids: Sequence[bytes]) -> set[bytes]:
    """Return the subset of `chunk_ids` that the cluster references but cannot read."""
    return {
        chunk.chunk_id for chunk in await _find_unreadable_chunks(admin, await find_chunks_by_id(admin.meta, chunk_ids))
    }


def store_restored_chunks(cluster: BlockingClusterConnection, saved: list[ChunkContent]) -> list[int]:
    """Store chunks from a backup under every storage scheme (replicas or erasure coding) with which the cluster
    references them, and return their sizes."""
    admin, contents = cluster.admin, {content.chunk_id: content for content in saved}
    rows = [chunk for chunk in cluster.call(find_chunks_by_id, admin.meta, [*contents]) if chunk.chunk_id in contents]
    for scheme in {chunk.scheme for chunk in rows}:
        ids = (chunk.chunk_id for chunk in rows if chunk.scheme == scheme)
        for batch in batched(ids, IDS_PER_QUERY_MAX // scheme.disks, strict=False):
            chunks = [(chunk_id, encode_chunk_files(scheme, contents[chunk_id])) for chunk_id in batch]
            stored = cluster.map(partial(store_chunk_files, admin, cluster.call(admin.read_space), scheme), chunks)
            cluster.call(admin.meta.commit, AddHolders(scheme, tuple(chain.from_iterable(stored))))
    return [len(content.data) for content in contents.values()]
