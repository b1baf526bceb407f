"""Makes a database of the newest state that the files of a host reach together. Blocking, and changes no source.

The rows of one database are written into a new file, so that no damaged page survives, and are verified against their
set hash. They then get the entries that follow. Apply is a pure function, so the rows are those that the cluster had.
"""

import errno
import shutil
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import batched
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.config import ChunkdConfig, Config
from cluster.disk import FULL, Disk
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.local.hosts import local_nodes_only
from metaraft.backup.backup_file import read_manifest
from metaraft.journal.segments import segment_path, sequences
from metaraft.mending.diagnosis import NO_DAMAGE, mirrors_on
from metaraft.mending.isolation import isolated
from metaraft.mending.logs import Log, Piece, Position, SegmentFile, Stretch, join
from metaraft.mirror.drive import HANG_S, reason_of
from metaraft.mirror.reader import Mirror
from metaraft.raft.membership import Membership
from metaraft.rows.lmdb import checked_rows, errors, open_environment
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.database import Store
from metaraft.storage.member_folder import initial_membership

UNWRITABLE = (*FULL, errno.EROFS)

_ROWS_AT_ONCE, _ENTRIES_AT_ONCE = 20_000, 256  # in one transaction (chosen)


class Database(NamedTuple):
    """A file with the rows at `start`, which `source` names for the operator. Without a file, the first rows."""

    source: str
    start: Position
    file: Path | None = None
    is_mirror: bool = False


class Route(NamedTuple):
    """A database, and the entries that lead from it to `end`."""

    database: Database
    pieces: list[Piece]
    end: Position

    @property
    def sources(self) -> tuple[str, ...]:
        return (*filter(None, dict.fromkeys([self.database.source, *(one.stretch.source for one in self.pieces)])),)


class Built(msgspec.Struct, frozen=True):
    """Facts about the new database."""

    membership: Membership
    state_time_ms: int


@dataclass
class Remains:
    """What a host has left. `committed` has positions that the cluster is known to have reached. `faults` says why
    sources are useless."""

    config: Config
    databases: list[Database] = field(default_factory=list)
    journals: dict[int, Log] = field(default_factory=dict)
    mirrors: list[Log] = field(default_factory=list)
    committed: list[Position] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)

    @property
    def stretches(self) -> list[Stretch]:
        return [one for log in (*self.journals.values(), *self.mirrors) for one in log.stretches]

    @property
    def term(self) -> int:
        """The highest term that any file names."""
        return max([0, *(one.term for one in self.committed), *(log.term for log in self.journals.values())])

    def add_journal(self, slot: int, folder: Path, source: str) -> None:
        """Raises OSError."""
        log = self.journals[slot] = Log(source)
        with suppress(FileNotFoundError):
            for sequence in sequences(Disk(), folder):
                log.read(SegmentFile(segment_path(folder, sequence)), self.config.cluster_id)

    def add_mirrors(self) -> None:
        """Add the mirrors on the drives that respond. Call it after `add_journal`."""
        for disk in local_nodes_only(self.config).chunkd:
            with suppress(TrilithError):
                if isolated(partial(self._count_mirrors, disk), int, HANG_S):
                    for mirror in mirrors_on(self.config, disk):
                        self._add_mirror(mirror)

    def _count_mirrors(self, disk: ChunkdConfig) -> int:
        return len(mirrors_on(self.config, disk))

    def _add_mirror(self, mirror: Mirror) -> None:
        log = Log(f"the mirror in {mirror.folder.parents[1].resolve()}")
        try:
            log.read(SegmentFile(*mirror.log_place()), mirror.cluster_id)
            if any(map(log.contradicts, self.journals.values())):
                raise Corrupt("MirrorDamaged", "it has another history than the journal")
            self.mirrors.append(log)
            self.committed += [one.end for one in log.stretches]
            base = read_manifest(mirror.base)
            self.committed.append(start := Position(base.term, base.index))
            self.databases.append(Database(log.source, start, mirror.base, is_mirror=True))
        except (TrilithError, OSError) as error:
            self.faults.append(f"{log.source}: {reason_of(error)}")

    def routes(self) -> Iterator[Route]:
        """For each database the route that leads furthest; the best first."""
        stretches, unused = self.stretches, sorted(self.databases, key=lambda one: one.start, reverse=True)
        for end in sorted({one.end for one in stretches} | {one.start for one in unused}, reverse=True):
            for database in [*unused]:
                if (pieces := join(stretches, database.start, end)) is not None:
                    unused.remove(database)
                    yield Route(database, pieces, end)

    def build(self, route: Route, store: Path) -> Built | None:
        """Create a database in a new folder, durably. None if the route proves damaged. Raises OSError if the drive
        takes no database; Unavailable, UnknownMeaning."""
        shutil.rmtree(store, ignore_errors=True)
        try:
            return isolated(partial(_build, self.config, route, store), Built)
        except (Corrupt, Refused, OSError) as error:
            if isinstance(error, OSError) and error.errno in (*UNWRITABLE, *NO_DAMAGE):
                raise
            self.faults.append(f"{route.database.source or 'the log'}: {reason_of(error)}")
            return None


def _build(config: Config, route: Route, folder: Path) -> Built:
    cluster_id, limits, members = config.cluster_id, config.limits, initial_membership(config)
    if route.database.file is None:
        level = config.founding_level
        Store.create(folder, cluster_id=cluster_id, limits=limits, initial_membership=members, founding_level=level)
    else:
        _copy_rows(route.database.file, folder, limits.map_bytes)
    with closing(Store.open(folder, cluster_id=cluster_id, limits=limits, initial_membership=members)) as store:
        store.verify_rows()
        _apply(store, route.pieces)
        store.sync()
        return Built(store.membership, store.state_time_ms)


def _copy_rows(file: Path, folder: Path, map_bytes: int) -> None:
    folder.mkdir(mode=0o700)
    with open_snapshot(file) as source, closing(open_environment(folder, map_bytes, create=True)) as target:
        for rows in batched((row[:2] for row in checked_rows(source)), _ROWS_AT_ONCE, strict=False):
            with errors(folder), target.begin(write=True) as txn:
                txn.cursor().putmulti(rows, append=True)


def _apply(store: Store, pieces: Sequence[Piece]) -> None:
    entries = (entry for stretch, first, last in pieces for entry in stretch.entries(first, last))
    for batch in batched(entries, _ENTRIES_AT_ONCE, strict=False):
        store.apply(batch)
