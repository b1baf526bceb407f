"""The files of a standby's copy of the primary's metadata (its **replica**). All functions block.

| name | content |
|---|---|
| `current/` | the database whose content is on the disks; a promotion uses it |
| `next/` | a newer copy of the database, whose content is being fetched |
| `download/` | a snapshot that is being received, and then becomes `next/` |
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
from typing import NamedTuple

import msgspec
from blake3 import blake3

from api.operator.standby.protocol import Setup
from api.steward.host_sync.envelope import Recipient
from cluster.config import Config
from cluster.disk import lock_folder, sync_directory, write_file
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.local.lost_changes import LostChange
from cluster.local.setup import HostConfigBackup, decode_host_config_backup
from cluster.local.standby import replica_folder
from cluster.sealing import ClusterKeys, PreviousKey, key_id, sealing_key_id
from metaraft.protocol.model import DEFAULT_SPACE, Disk
from metaraft.protocol.named_keys import NamedKey
from metaraft.protocol.queries.chunks import ChunksFound, FindChunks, ListChunks, ListedChunk
from metaraft.protocol.targets import Target
from metaraft.query.chunks import find_chunks, list_chunks
from metaraft.raft.log import Entry
from metaraft.rows.access import decode_access_key
from metaraft.rows.lmdb import DATA_FILE
from metaraft.rows.lookups import decode_chunk, read_cluster_state, rows_with_prefix, schemes_with_chunk_rows
from metaraft.rows.schema import CHUNK_ID_BYTES, Kind, Reader, chunk_key, kind_prefix
from metaraft.storage.checksum_file import checksum_file_path
from metaraft.storage.database import Store

PAGE_CHUNKS = 1000
_CHECKSUM_BYTES = 16
_KINDS_WITH_SECRETS = (Kind.ACCESS_KEY, Kind.TARGET, Kind.NAMED_KEY)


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
    incomplete_until: int = 0
    """The log index before which a database may lack chunks that the standby has dropped for lack of space, or 0."""
    unapplied: tuple[LostChange, ...] = ()
    """The changes to users, keys and policies that the standby has received, and the current database lacks."""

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
            raise Corrupt("BadSeal", "the standby cannot decrypt the primary's keys; start it with a new token")
        if (host := decode_host_config_backup(opened[-1]["host"])) is None:
            raise Refused("StandbyTooOld", "the primary has settings of a later release; upgrade the standby")
        *older, keys = (ClusterKeys.decode(one["keys"].decode()) for one in opened)
        dropped = dict.fromkeys(key for one in older for key in one.all if key not in keys.all)
        return replace(keys, previous=(*keys.previous, *(PreviousKey(one, datetime.now(UTC)) for one in dropped))), host

    def key_ids(self, setups: Sequence[Setup]) -> set[bytes]:
        """Return the ids of the cluster keys in some versions of the setup. Raises like `open_setups`."""
        return {*map(key_id, self.open_setups(setups)[0].all)}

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


class Preview(NamedTuple):
    """What some entries change: the chunks that become referenced, the files that lose a row, and the ids of the
    cluster keys that rows begin to need."""

    chunks: list[ListedChunk]
    dropped: list[bytes]
    key_ids: set[bytes]


def preview_entries(store: Store, entries: Sequence[Entry], is_complete: bool) -> Preview:
    """Execute entries in memory. Unless the database `is_complete`, the result has every referenced chunk whose row
    changes, because a dropped chunk may lose its references and gain a new one within these entries."""
    with closing(store.open_in_memory_preview()) as preview, store.reader() as before:
        preview.apply(entries)
        new, dropped, key_ids = [], [], set()
        for key, row in preview.rows.changes():
            if key[0] in _KINDS_WITH_SECRETS:
                key_ids |= _key_ids_of_row(key, row) - _key_ids_of_row(key, before.get(key))
            elif key[0] == Kind.CHUNK and row is None:
                dropped.append(key[-CHUNK_ID_BYTES:])
            elif key[0] == Kind.CHUNK and _is_referenced(row) and not (is_complete and _is_referenced(before.get(key))):
                new.append(key[-CHUNK_ID_BYTES:])
        return Preview(referenced_chunks(preview.rows, new), dropped, key_ids)


def needed_key_ids(rows: Reader) -> set[bytes]:
    """Return the ids of the cluster keys that encrypt the secrets in a database."""
    found = (row for kind in _KINDS_WITH_SECRETS for row in rows_with_prefix(rows, kind_prefix(kind)))
    return {one for key, row in found for one in _key_ids_of_row(key, row)}


def _key_ids_of_row(key: bytes, row: bytes | None) -> set[bytes]:
    if row is None:
        return set()
    secrets = []
    if key[0] == Kind.ACCESS_KEY:
        secrets = [decode_access_key(row).sealed_secret]
    elif key[0] == Kind.TARGET:
        secrets = [msgspec.msgpack.decode(row, type=Target).sealed]
    elif key.index(0) == len(key) - 1:  # the other rows of a named key count its uses
        named = msgspec.msgpack.decode(row, type=NamedKey)
        secrets = [one.sealed for one in (*named.versions, named.vault) if one]
    return {sealing_key_id(one) for one in secrets if one}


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
