"""Lists and restores the replicas in a disk's folder, both files and packed chunks. For use outside the disk's
daemon."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple

from chunkd.protocol.chunk_format import DATA_OFFSET
from chunkd.store.capacity import file_size
from chunkd.store.layout import (
    Layout,
    chunk_names,
    create_space_folders,
    parse_trash_or_quarantine_file_name,
    replace_file,
)
from chunkd.store.pack_format import PackId, PackLogEntryKind, encode_pack_log_entry, is_record_intact
from chunkd.store.pack_reader import PackFile, pack_ids, read_pack_contents, read_pack_log_entries
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import Disk

type State = Literal["live", "trashed", "quarantined"]


class Replica(NamedTuple):
    """A stored chunk. Its header begins at `start` of the file `path`, and its `length` bytes begin at `offset`."""

    name: ChunkName
    state: State
    path: Path
    start: int
    offset: int
    length: int

    @property
    def is_packed(self) -> bool:
        return self.path.suffix == ".pack"


def list_replicas(directory: Path, disk: Disk | None = None) -> Iterator[Replica]:
    """Yield all replicas on a disk, without changing anything. A chunk may occur several times.

    If the disk's daemon is running, a chunk that is being moved may be missed. Raises OSError.
    """
    disk, layout = disk or Disk(), Layout(directory)
    for name in chunk_names(disk, layout):
        yield _file_replica(name, "live", layout.chunk_path(name))
    yield from _replicas_in_folder(disk, layout.quarantine, "quarantined")
    yield from _trashed_files(disk, layout)
    yield from _packed_replicas(disk, layout)


def live_chunk_names(directory: Path, disk: Disk | None = None) -> Iterator[ChunkName]:
    """Yield the names of the chunks that are neither deleted nor quarantined. Unlike `list_replicas`, this needs no
    `stat` for each file."""
    disk, layout = disk or Disk(), Layout(directory)
    yield from chunk_names(disk, layout)
    yield from (one.name for one in _packed_replicas(disk, layout) if one.state == "live")


def replicas_in_pack(disk: Disk, layout: Layout, pack: PackId) -> Iterator[Replica]:
    """Yield the replicas in one pack. Raises OSError."""
    states: dict[PackLogEntryKind | None, State] = {
        None: "live",
        PackLogEntryKind.TRASHED: "trashed",
        PackLogEntryKind.CORRUPT: "quarantined",
    }
    path, fates = layout.pack_path(pack), {mark.record: mark.fate for mark in read_pack_log_entries(disk, layout, pack)}
    for record in read_pack_contents(disk, layout, pack, path.stat().st_size).records:
        if state := states.get(fates.get(record)):
            yield Replica(record.name, state, path, record.offset, record.end - record.length, record.length)


def restore_trash(directory: Path, disk: Disk | None = None) -> int:
    """Restore the deleted chunks from the trash, except those that have been stored again, and return how many were
    restored.

    The caller holds the folder's lock, and syncs the file system afterwards. An interrupted call may be repeated.
    Raises OSError.
    """
    disk, layout = disk or Disk(), Layout(directory)
    files = list(_trashed_files(disk, layout))
    wanted = {one.name for one in files} | {
        one.name for one in _packed_replicas(disk, layout) if one.state == "trashed"
    }
    wanted.difference_update(live_chunk_names(directory, disk))
    count = len(wanted)
    for file in files:
        if file.name in wanted:
            wanted.remove(file.name)
            create_space_folders(disk, layout, file.name[0])
            disk.rename(file.path, layout.chunk_path(file.name))
    if disk.exists(layout.table):  # the saved pack table lacks the deleted chunks, so it must be rebuilt
        disk.unlink(layout.table)
        disk.sync_directory(layout.packs)
    for pack in pack_ids(disk, layout):
        _restore_records(disk, layout, pack, wanted)
    return count - len(wanted)


def _restore_records(disk: Disk, layout: Layout, pack: PackId, wanted: set[ChunkName]) -> None:
    """Undelete the intact records in a pack whose names are in `wanted`, by removing their deletion entries from the
    pack's log. Their names are removed from `wanted`."""
    marks, restored = read_pack_log_entries(disk, layout, pack), set()
    with PackFile(disk, layout.pack_path(pack)) as file:
        for record in sorted(mark.record for mark in marks):
            if record.name in wanted and is_record_intact(pack, record, file.read(record.offset, record.size)):
                wanted.remove(record.name)
                restored.add(record)
    if restored:
        kept = b"".join(encode_pack_log_entry(pack, mark) for mark in marks if mark.record not in restored)
        replace_file(disk, layout, layout.pack_path(pack, ".log"), [kept])


def _file_replica(name: ChunkName, state: State, path: Path) -> Replica:
    return Replica(name, state, path, 0, DATA_OFFSET, max(0, file_size(path) - DATA_OFFSET))


def _replicas_in_folder(disk: Disk, folder: Path, state: State) -> Iterator[Replica]:
    with suppress(FileNotFoundError, NotADirectoryError):
        for text in disk.list_directory(folder):
            if name := parse_trash_or_quarantine_file_name(text):
                yield _file_replica(name, state, folder / text)


def _trashed_files(disk: Disk, layout: Layout) -> Iterator[Replica]:
    with suppress(FileNotFoundError):
        for hour in disk.list_directory(layout.trash):
            yield from _replicas_in_folder(disk, layout.trash / hour, "trashed")


def _packed_replicas(disk: Disk, layout: Layout) -> Iterator[Replica]:
    for pack in pack_ids(disk, layout):
        with suppress(FileNotFoundError):  # the pack was removed by compaction in the meantime
            yield from replicas_in_pack(disk, layout, pack)
