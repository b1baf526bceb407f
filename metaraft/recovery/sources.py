"""A source of the metadata: the folder of a member, a mirror, or a backup file. Blocking, and changes nothing.

Each source has a database and the log entries that follow it. Either may be damaged while the other is still of use.
A member contributes its whole journal, because entries beyond its commit index may have been acknowledged.
"""

import multiprocessing
import os
from bisect import bisect_right
from collections.abc import Callable, Iterator
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from cluster.disk import FULL, ReadingDisk
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError
from cluster.limits import MIB
from cluster.process import end_with_parent
from metaraft.backup.backup_file import FOOTER_BYTES, read_manifest, read_setup
from metaraft.journal.records import HEADER_BYTES, Header, RecordKind, decode_header
from metaraft.journal.segment_reader import SegmentReader
from metaraft.journal.segments import Owner, read_owner, salvage
from metaraft.mirror.reader import Mirror
from metaraft.protocol.commands import chunks, disks, edges, node_keys, steward
from metaraft.protocol.envelope import Batch, Envelope
from metaraft.protocol.iam.commands import ReportKeyUse
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.raft.log import Entry
from metaraft.raft.membership import CHANGE, NO_MEMBERS, Membership, decode_change, is_batch
from metaraft.rows.lmdb import DATA_FILE, LmdbReader, errors, open_file
from metaraft.rows.lookups import disks_of, state_of
from metaraft.rows.schema import Space, space_key
from metaraft.snapshot.install import MARKER_FILE, next_file
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.state.machine import UnknownMeaning, membership
from metaraft.storage.inspect import read_stored, walk_rows
from metaraft.storage.quarantine import refuse_quarantined

_UPKEEP = (
    chunks.AddHolders,
    disks.RegisterDisk,
    edges.ReportEdge,
    node_keys.SetHostState,
    node_keys.SetRegistry,
    node_keys.SetSharedFiles,
    ReportKeyUse,
    steward.AcquireLease,
    steward.RenewShare,
    steward.Touch,
)
"""What an idle cluster commits, beside the commands of its steward."""

_NAMES_MAX = 10

_decode_batch = msgspec.msgpack.Decoder(Batch).decode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
_decode_space = msgspec.msgpack.Decoder(Space).decode


class Position(NamedTuple):
    """A log entry. Within a cluster, the log that ends at the highest position has all committed entries of the others
    (Raft, 5.4.1). The highest revision would not do: a deposed leader may have many entries that were never committed.
    """

    term: int = 0
    entry: int = 0


class Changes(NamedTuple):
    """The `number` of changes, and the `names` of the first. `is_complete` is false if the log begins too late."""

    number: int
    names: list[str]
    is_complete: bool


@dataclass
class Source:
    """`examine` fills in all but the first three fields. `start` and `revision` are those of the database, and `start`
    is None if that is unusable. `end` and `time_ms` are those of the last valid entry."""

    kind: Literal["member", "mirror", "backup"]
    path: Path
    mirror: Mirror | None = None
    owner: Owner | None = None
    cluster_id: str = ""
    start: Position | None = None
    revision: int = 0
    end: Position = field(default_factory=Position)
    time_ms: int = 0
    disk_ids: frozenset[str] = frozenset()
    members: Membership = field(default_factory=lambda: NO_MEMBERS)
    damage: str = ""

    @property
    def database(self) -> Path:
        if self.kind != "member":
            return self.mirror.base if self.mirror else self.path
        is_installing = (self.path / MARKER_FILE).exists() and next_file(self.path).exists()
        return next_file(self.path) if is_installing else self.path / "store" / DATA_FILE

    def setup(self) -> bytes:
        """The packed setup of the source's host, or no bytes."""
        with suppress(TrilithError, OSError):
            return self.mirror.setup() if self.mirror else read_setup(self.path)
        return b""

    def entries(self, since: Position) -> Iterator[Entry]:
        """The log up to its first damage, which is noted in `damage`. The first entry may lack its data. A member's log
        can be very long, so its entries before `since` are left out."""
        try:
            if self.mirror is not None:
                yield from _mirror_log(self.mirror, since)
            elif self.kind == "member":
                yield from self._journal(since)
        except (TrilithError, OSError) as error:
            self.damage = self.damage or str(error)

    def _journal(self, since: Position) -> Iterator[Entry]:
        disk, folder = ReadingDisk(), self.path / "journal"
        self.owner = read_owner(disk, folder)
        if self.owner is None:
            raise Corrupt("JournalRot", f"{folder} has no valid journal")
        log, segments, damage = salvage(disk, folder, self.owner)
        with closing(SegmentReader(disk, log, {one.header.sequence: one for one in segments})) as reader:
            kept = range(log.first_index, log.next_index)
            count = bisect_right(kept, since, key=lambda at: Position(log.term_at(at) or 0, at))
            index = kept.start + max(0, count - 1)
            while index < log.next_index:
                yield from (entries := reader.read(index, log.next_index, MIB))
                index += len(entries)
        if damage is not None:
            raise damage

    def changes_after(self, position: Position) -> Changes:
        """The commands of clients and operators that follow a position."""
        number, names, first = 0, list[str](), self.end
        for entry in self.entries(position):
            first = min(first, here := Position(entry.term, entry.index))
            if here > position and is_batch(entry.data):
                found = [*filter(None, map(_name_of_change, _decode_batch(entry.data).envelopes))]
                number, names = number + len(found), [*names, *found][:_NAMES_MAX]
        return Changes(number, names, first <= position)


def examine(source: Source) -> Source:
    """Find out how far a source reaches. Reads its log, but only a few rows."""
    if isinstance(found := isolated(_with_database, source), str):
        source.damage = found
    else:
        source = found
    batch = b""
    for entry in source.entries(source.start or Position()):
        if source.start is None or entry.index > source.start.entry:
            source.end = Position(entry.term, entry.index)
            batch = entry.data if is_batch(entry.data) else batch
            if entry.data[:1] == CHANGE and source.members != NO_MEMBERS:
                source.members = source.members.changed(decode_change(entry.data), entry.index)
    if batch:
        source.time_ms = _decode_batch(batch).state_time_ms
    if writer := source.owner or source.mirror:
        source.cluster_id = source.cluster_id or writer.cluster_id
    return source


def verify_member(source: Source) -> None:
    """Note as damage what keeps an examined member from starting or serving. Reads all its rows."""
    if (start := source.start) is None:
        return
    if reason := isolated(_verify_database, source.database):
        source.start, source.damage = None, reason
    elif start.entry and not (source.path / MARKER_FILE).exists():
        first = next(source.entries(start), None)
        if first is None or first.index not in (start.entry, start.entry + 1):
            source.damage = source.damage or f"its journal does not continue its database at entry {start.entry}"


def copy_compact(database: Path, file: Path) -> None:
    """The copy has no list of free pages, whose damage no checksum shows. Raises Corrupt (StoreRot), OSError."""
    with errors(database), closing(open_file(database)) as env, file.open("wb") as target:
        env.copyfd(target.fileno(), compact=True)


def _verify_database(database: Path) -> None:
    with open_snapshot(database) as txn:
        walk_rows(txn)
    copy_compact(database, Path(os.devnull))


def _mirror_log(mirror: Mirror, since: Position) -> Iterator[Entry]:
    try:
        base = read_manifest(mirror.base)
    except (TrilithError, OSError):
        yield from _searched_log(mirror, since)
        raise
    yield Entry(base.index, base.term, b"")
    yield from mirror.entries()


def _searched_log(mirror: Mirror, since: Position) -> Iterator[Entry]:
    """The entries of a mirror whose base does not say where they begin. They are committed, so any term fits."""
    with mirror.log_place()[0].open("rb") as file:
        size = os.fstat(descriptor := file.fileno()).st_size
        for offset in range(0, size, FOOTER_BYTES):
            header = decode_header(os.pread(descriptor, HEADER_BYTES, offset))
            if isinstance(header, Header) and header.cluster_id == mirror.cluster_id:
                break
        else:
            return
        yield Entry(header.first_index - 1, since.term, b"")
        records = header.codec.walk(
            lambda count, at: os.pread(descriptor, count, offset + at), HEADER_BYTES, size - offset
        )
        yield from (Entry(one.index, one.term, one.data) for one in records if one.kind == RecordKind.ENTRY)


def _with_database(source: Source) -> Source:
    if source.kind == "member":
        refuse_quarantined(source.path / "store")
    else:
        read_manifest(source.database)
    with open_snapshot(source.database) as txn:
        stored = read_stored(rows := LmdbReader(txn), source.database)
        source.cluster_id, source.time_ms = stored.cluster_id, state_of(rows).state_time_ms
        source.start = source.end = Position(stored.term, stored.index)
        source.revision = _decode_space(rows.get(space_key(DEFAULT_SPACE)) or b"").revision
        source.disk_ids = frozenset(disk.disk_id.hex() for disk in disks_of(rows))
        source.members = membership(rows) or NO_MEMBERS
    return source


def _name_of_change(envelope: msgspec.Raw) -> str:
    """The command with its bucket and key; empty for upkeep."""
    try:
        command = _decode_envelope(envelope).command
    except UNDECODABLE:
        return "a command of a later release"
    if isinstance(command, _UPKEEP) or bool(getattr(command, "epoch", 0)):
        return ""
    path = [text for name in ("bucket", "key") if isinstance(text := getattr(command, name, None), str)]
    return f"{type(command).__name__} {'/'.join(path)}".rstrip()


def isolated[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T | str:
    """Call a function in a child process, because a damaged database can crash LMDB. Returns the reason if it fails.
    Raises OSError for a full disk and Refused (NewerProgram), since another source would lose data for no reason."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork"), end_with_parent()) as child:
        try:
            return child.submit(_caught, function, arguments).result()
        except BrokenExecutor:
            return "its database is damaged, and crashed the process that read it"
        except UnknownMeaning as error:
            raise newer_program(error) from None


def newer_program(error: UnknownMeaning) -> Refused:
    return Refused("NewerProgram", f"{error}; install the release that the cluster ran")


def _caught[T](function: Callable[..., T], arguments: tuple[object, ...]) -> T | str:
    try:
        return function(*arguments)
    except (TrilithError, OSError, AssertionError, *UNDECODABLE) as error:  # assertions: rows are missing
        if isinstance(error, OSError) and error.errno in FULL:
            raise
        return str(error) or "rows are missing in its database"
