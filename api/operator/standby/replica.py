"""The files of a standby's copy of the primary's metadata (its **replica**). All functions block.

| name | content |
|---|---|
| `current/` | the database whose content is on the disks; a promotion uses it |
| `next/` | a newer copy of the database, whose content is being fetched |
| `previous/` | the database that this site had as a primary, which locates the fragments on its disks |
| `drill/` | the cluster of a running drill |
| `progress` | `Progress` |
"""

import os
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import msgspec
from blake3 import blake3

from api.operator.standby.protocol import Setup
from api.steward.host_sync.envelope import Recipient
from cluster.config import Config
from cluster.disk import lock_folder, sync_directory, write_file
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.local.setup import HostConfigBackup, decode_host_config_backup
from cluster.local.standby import replica_folder
from cluster.sealing import ClusterKeys, PreviousKey
from metaraft.protocol.model import DEFAULT_SPACE, Disk
from metaraft.protocol.queries.chunks import ChunksFound, FindChunks, ListChunks, ListedChunk
from metaraft.query.chunks import find_chunks, list_chunks
from metaraft.raft.log import Entry
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.lookups import decode_chunk, read_cluster_state, schemes_with_chunk_rows
from metaraft.rows.schema import CHUNK_ID_BYTES, Kind, Reader, chunk_key
from metaraft.storage.checksum_file import checksum_file_path
from metaraft.storage.database import Store

PAGE_CHUNKS = 1000
_CHECKSUM_BYTES = 16


class Progress(msgspec.Struct):
    """What a standby remembers besides its database."""

    setups: list[Setup] = []
    """The primary's keys and settings, oldest first. An old version stays while the database may need its keys."""
    disks: tuple[Disk, ...] = ()
    """The rows of the standby's own disks, which a promotion records for the restarted server."""
    disk_ids: set[bytes] = set()
    """The disks that have the content."""
    is_enrolled: bool = False
    missing: set[bytes] = set()
    """Referenced chunks that neither the disks nor the primary could supply."""
    has_lost_disk: bool = False
    """Whether content may be missing until the running audit has finished."""
    is_damaged: bool = False
    """Whether the current database is corrupt, or differs from the primary's."""
    row_cursor: bytes | None = None
    file_cursor: bytes | None = None
    """The positions of an audit, which first checks the chunk rows and then the files. None means finished."""
    audited_s: float = 0.0
    filled: tuple[bytes, int] = (b"", 0)
    """The cursor of the chunk rows in `next/` up to which the content is stored, and the size of that content."""

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)


class ReplicaFiles:
    """The paths of a replica."""

    def __init__(self, config: Config) -> None:
        self.folder = folder = replica_folder(config)
        self.current, self.next, self.previous = folder / "current", folder / "next", folder / "previous"
        self.download, self.drill = folder / "download", folder / "drill"

    def read_progress(self) -> Progress:
        """Read the progress. If its file is missing or damaged, the result makes the standby check all content."""
        with suppress(FileNotFoundError):
            content = (self.folder / "progress").read_bytes()
            if blake3(body := content[_CHECKSUM_BYTES:]).digest(_CHECKSUM_BYTES) == content[:_CHECKSUM_BYTES]:
                return msgspec.msgpack.decode(body, type=Progress)
        return Progress(has_lost_disk=self.current.exists(), row_cursor=b"")

    def write_progress(self, encoded: bytes) -> None:
        write_file(self.folder / "progress", blake3(encoded).digest(_CHECKSUM_BYTES) + encoded, 0o600)

    def open_setups(self, setups: Sequence[Setup]) -> tuple[ClusterKeys, HostConfigBackup]:
        """Return the cluster keys of all versions, and the newest settings.

        Raises Corrupt (BadSeal) if they cannot be decrypted, and Refused (StandbyTooOld) for a later release's
        settings.
        """
        opened = [*filter(None, (Recipient(self.folder).open(one.sealed) for one in setups))]
        if not opened:
            raise Corrupt("BadSeal", "the standby lacks the primary's keys")
        if (host := decode_host_config_backup(opened[-1]["host"])) is None:
            raise Refused("StandbyTooOld", "the primary has settings of a later release; upgrade the standby")
        *older, keys = (ClusterKeys.decode(one["keys"].decode()) for one in opened)
        dropped = dict.fromkeys(key for one in older for key in one.all if key not in keys.all)
        return replace(keys, previous=(*keys.previous, *(PreviousKey(one, datetime.now(UTC)) for one in dropped))), host

    def make_next_current(self) -> None:
        """Replace the current database by the next one, in one atomic step."""
        with self.locked():
            if self.current.exists():
                (self.next / DATA_FILE).replace(self.current / DATA_FILE)
                with suppress(FileNotFoundError):
                    checksum_file_path(self.next / DATA_FILE).replace(checksum_file_path(self.current / DATA_FILE))
                sync_directory(self.current)
            else:
                self.next.rename(self.current)
            self.remove(self.next, self.previous)

    def remove(self, *folders: Path) -> None:
        for one in folders:
            shutil.rmtree(one, ignore_errors=True)
        sync_directory(self.folder)

    @contextmanager
    def locked(self, folder: Path | None = None) -> Iterator[None]:
        """Lock a folder. The default lock is held to change the current database, and by a drill to copy it.

        Raises Unavailable (DrillUnderWay) if another process has the lock.
        """
        with ExitStack() as held:
            busy = Unavailable("DrillUnderWay", "a drill is using the standby's metadata")
            held.callback(os.close, lock_folder(folder or self.folder, busy=busy))
            yield

    def has_running_drill(self) -> bool:
        try:
            with suppress(FileNotFoundError), self.locked(self.drill):
                pass
        except Unavailable:
            return True
        return False


def preview_chunk_changes(store: Store, entries: Sequence[Entry]) -> tuple[list[ListedChunk], list[bytes]]:
    """Execute entries in memory. Return the chunks that become referenced, and the files that lose a row."""
    with closing(store.open_in_memory_preview()) as preview, store.reader() as before:
        preview.apply(entries)
        changes = [(key, row) for key, row in preview.rows.changes() if key[0] == Kind.CHUNK]
        new = [key[-CHUNK_ID_BYTES:] for key, row in changes if _is_referenced(row) > _is_referenced(before.get(key))]
        return referenced_chunks(preview.rows, new), [key[-CHUNK_ID_BYTES:] for key, row in changes if row is None]


def referenced_chunks(rows: Reader, ids: Sequence[bytes]) -> list[ListedChunk]:
    """Return the referenced chunks that have one of these ids, or a fragment with such an id."""
    found = {}
    while ids:
        page = find_chunks(rows, DEFAULT_SPACE, FindChunks(tuple(ids[:PAGE_CHUNKS])), 0)
        found.update({one.row_id: one for one in page.chunks})
        ids = ids[page.answered :]
    return [*found.values()]


def last_entry_time_ms(rows: Reader) -> int:
    """Return the leader's wall clock at the last applied entry. The dates of objects may be ahead of that clock."""
    state = read_cluster_state(rows)
    return state.state_time_ms if state.clock is None else state.clock.wall_ms


def page_of_chunks(rows: Reader, cursor: bytes) -> ChunksFound:
    page = list_chunks(rows, DEFAULT_SPACE, ListChunks(cursor, PAGE_CHUNKS), 10 * PAGE_CHUNKS)
    assert isinstance(page, ChunksFound), "the cursor is that of a page"
    return page


def files_without_row(rows: Reader, ids: Sequence[bytes]) -> list[bytes]:
    schemes = schemes_with_chunk_rows(rows, DEFAULT_SPACE)
    return [one for one in ids if all(rows.get(chunk_key(DEFAULT_SPACE, scheme, one)) is None for scheme in schemes)]


def _is_referenced(row: bytes | None) -> bool:
    return row is not None and decode_chunk(row).count > 0
