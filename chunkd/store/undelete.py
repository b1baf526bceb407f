"""Finds the bytes of deleted chunks that are still on a disk, without changing anything.

This is needed for a copy of a running cluster's folder, where the metadata may be older than the deletions on the
disks.
"""

from collections.abc import Iterator, Set
from contextlib import suppress
from os import stat_result

from chunkd.protocol.chunk_format import DATA_OFFSET, compute_id_and_hashes
from chunkd.store.layout import Layout, list_folder, trash_or_quarantine_file_name
from chunkd.store.pack_format import PackId, records_in_deletion_log, verified_record_content
from chunkd.store.pack_reader import PackFile, pack_ids
from chunkd.store.pack_writer import ChunkToPack
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import Disk
from cluster.limits import CHUNK_BYTES, MIB

LOGS_MAX = 2000
LOG_BYTES_MAX = 256 * MIB
"""One search reads at most this many bytes of the newest pack logs, and at most `LOGS_MAX` logs. That covers five
million deletions in a few seconds."""


def find_deleted_chunks(disk: Disk, layout: Layout, names: Set[ChunkName]) -> Iterator[ChunkToPack]:
    """Yield each of the named chunks that is still intact in the trash or in a deleted pack record. A chunk may be
    yielded twice. Raises OSError."""
    for hour in list_folder(disk, layout, layout.trash):
        for name in names:
            with suppress(OSError), PackFile(disk, layout.trash / hour / trash_or_quarantine_file_name(name)) as file:
                chunk_id, hashes = compute_id_and_hashes(data := file.read(DATA_OFFSET, CHUNK_BYTES))
                if chunk_id == name[1]:
                    yield ChunkToPack(name, data, hashes)
    for pack in _packs_with_newest_logs(disk, layout):
        with suppress(OSError):  # compaction may have removed the pack in the meantime
            for record in records_in_deletion_log(pack, layout.pack_path(pack, ".log").read_bytes(), names):
                with PackFile(disk, layout.pack_path(pack)) as file:
                    if content := verified_record_content(record, file.read(record.offset, record.size)):
                        yield ChunkToPack(record.name, *content)


def _packs_with_newest_logs(disk: Disk, layout: Layout) -> Iterator[PackId]:
    logs: dict[PackId, stat_result] = {}
    for pack in pack_ids(disk, layout, ".log"):
        with suppress(FileNotFoundError):
            logs[pack] = layout.pack_path(pack, ".log").stat()
    left = LOG_BYTES_MAX
    for pack in sorted(logs, key=lambda pack: -logs[pack].st_mtime)[:LOGS_MAX]:
        if (left := left - logs[pack].st_size) >= 0:
            yield pack
