"""The surviving databases and logs of a host's members, and the states that can be rebuilt from them. Functions
block."""

import errno
import shutil
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from cluster.config import ChunkdConfig, Config
from cluster.disk import DISK_FULL_ERRNOS
from cluster.errors import Corrupt, Refused, TrilithError
from cluster.local.hosts import local_nodes_only
from metaraft.backup.backup_file import read_manifest
from metaraft.mirror.drive import DRIVE_TIMEOUT_S, error_message
from metaraft.mirror.reader import Mirror
from metaraft.raft.history import find_copies_with_minority_history
from metaraft.raft.membership import Membership
from metaraft.rebuild.isolation import run_in_child_process
from metaraft.rebuild.logs import EntrySpan, LogPosition, RaftHistoryEvidence, ScannedLog, SegmentFile
from metaraft.rebuild.routes import (
    ReplayableLogRange,
    apply_entries_in_batches,
    copy_rows,
    find_longest_replayable_range,
)
from metaraft.repair.diagnosis import NON_DAMAGE_ERRNOS, list_usable_mirrors, read_database_entry_fingerprints
from metaraft.repair.errors import not_repaired_error
from metaraft.storage.database import Store
from metaraft.storage.member_folder import initial_membership

UNWRITABLE_ERRNOS = (*DISK_FULL_ERRNOS, errno.EROFS)


class SourceDatabase(NamedTuple):
    """A database file from which a repair can start, with its rows at the log position `start`.

    `source` describes it for the operator. If `file` is None, the repair starts from a new cluster's initial rows.
    """

    source: str
    start: LogPosition
    file: Path | None = None
    is_mirror: bool = False


class RebuildCandidate(NamedTuple):
    """One way to rebuild the metadata: a database, and the longest run of log entries that can be applied to it."""

    database: SourceDatabase
    route: ReplayableLogRange

    @property
    def sources(self) -> tuple[str, ...]:
        logs = (one.span.source for one in self.route.pieces)
        return (*filter(None, dict.fromkeys([self.database.source, *logs])),)


class RebuiltDatabase(msgspec.Struct, frozen=True):
    """The Raft membership and the cluster clock (state time) of a database that has just been rebuilt."""

    membership: Membership
    state_time_ms: int


@dataclass
class SurvivingFiles:
    """The databases, journals and mirrors that have survived on a host.

    `committed` has log positions that the cluster is known to have reached. `faults` has the reasons why sources are
    unusable.
    """

    config: Config
    databases: list[SourceDatabase] = field(default_factory=list)
    journals: dict[int, ScannedLog] = field(default_factory=dict)
    mirrors: list[ScannedLog] = field(default_factory=list)
    committed: list[LogPosition] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)

    @property
    def log_entry_spans(self) -> list[EntrySpan]:
        return [one for log in (*self.journals.values(), *self.mirrors) for one in log.spans]

    @property
    def highest_term(self) -> int:
        """The highest Raft term that appears in any of the files."""
        return max([0, *(one.term for one in self.committed), *(log.term for log in self.journals.values())])

    def add_mirrors(self, members: Sequence[RaftHistoryEvidence]) -> None:
        """Add the mirrors on all responding drives, except those whose log history conflicts with that of the members
        or of most mirrors.

        Raises Corrupt (`NOT_REPAIRED`) if conflicting histories are backed by equally many sources.
        """
        found: list[tuple[Mirror, RaftHistoryEvidence]] = []
        for disk in local_nodes_only(self.config).chunkd:
            with suppress(TrilithError):
                if run_in_child_process(partial(self._count_mirrors, disk), int, DRIVE_TIMEOUT_S):
                    found += [
                        (one, trace)
                        for one in list_usable_mirrors(self.config, disk)
                        if (trace := self._read_mirror_history(one, members))
                    ]
        forks, is_decided = find_copies_with_minority_history(found, lambda one, other: one[1].conflicts_with(other[1]))
        if not is_decided:
            raise conflicting_histories_error([trace for _, trace in forks])
        for mirror, trace in found:
            if (mirror, trace) not in forks:
                self._add_mirror(mirror, trace.log)

    def add_only_mirror(self, mirror: Mirror) -> None:
        """Add one mirror without comparing its history, because nothing else has survived."""
        if (trace := self._read_mirror_history(mirror, ())) is not None:
            self._add_mirror(mirror, trace.log)

    def _count_mirrors(self, disk: ChunkdConfig) -> int:
        return len(list_usable_mirrors(self.config, disk))

    def _read_mirror_history(
        self, mirror: Mirror, members: Sequence[RaftHistoryEvidence]
    ) -> RaftHistoryEvidence | None:
        log = ScannedLog(f"the mirror in {mirror.folder.parents[1].resolve()}", mirror.cluster_id)
        try:
            log.scan_segment(SegmentFile(*mirror.locate_log()))
            landmarks = log.landmarks()
            # The mirror's log entries are useful even if its database copy is damaged.
            with suppress(TrilithError, OSError):
                landmarks += read_database_entry_fingerprints(mirror.base_file, mirror.cluster_id)
            if any(map((trace := RaftHistoryEvidence(landmarks, log)).conflicts_with, members)):
                raise Corrupt("MirrorDamaged", "its history conflicts with the journal")
        except (TrilithError, OSError) as error:
            self.faults.append(f"{log.source}: {error_message(error)}")
            return None
        return trace

    def _add_mirror(self, mirror: Mirror, log: ScannedLog) -> None:
        self.mirrors.append(log)
        self.committed += [one.end for one in log.spans]
        try:
            base = read_manifest(mirror.base_file)
            self.committed.append(start := LogPosition(base.term, base.index))
            self.databases.append(SourceDatabase(log.source, start, mirror.base_file, is_mirror=True))
        except (TrilithError, OSError) as error:
            self.faults.append(f"{log.source}: {error_message(error)}")

    def list_rebuild_candidates(self) -> list[RebuildCandidate]:
        """Return a way to rebuild the metadata for each surviving database, best first."""
        found = (
            RebuildCandidate(one, find_longest_replayable_range(self.log_entry_spans, one.start))
            for one in self.databases
        )
        return sorted(found, key=lambda one: one.route.rank, reverse=True)

    def build_database(self, candidate: RebuildCandidate, store: Path) -> RebuiltDatabase | None:
        """Durably build the database of a rebuild candidate in the new folder `store`. Return None if the candidate's
        files are damaged.

        Raises OSError if the drive is full or read-only, Unavailable if the child process is killed, and UnknownMeaning
        if a later release wrote the log.
        """
        shutil.rmtree(store, ignore_errors=True)
        try:
            return run_in_child_process(
                partial(_build_database_in_process, self.config, candidate, store), RebuiltDatabase
            )
        except (Corrupt, Refused, OSError) as error:
            if isinstance(error, OSError) and error.errno in (*UNWRITABLE_ERRNOS, *NON_DAMAGE_ERRNOS):
                raise
            self.faults.append(f"{candidate.database.source or 'the log'}: {error_message(error)}")
            return None


def conflicting_histories_error(traces: Sequence[RaftHistoryEvidence]) -> Corrupt:
    """Build the error for sources of metadata whose log histories conflict, when no history is backed by more sources
    than the others."""
    names = " and ".join(one.log.source for one in traces)
    return not_repaired_error(f"{names} have different histories, because a copy of the cluster has run on its own")


def _build_database_in_process(config: Config, candidate: RebuildCandidate, folder: Path) -> RebuiltDatabase:
    cluster_id, limits, members = config.cluster_id, config.limits, initial_membership(config)
    if candidate.database.file is None:
        level = config.founding_level
        Store.create(folder, cluster_id=cluster_id, limits=limits, initial_membership=members, founding_level=level)
    else:
        copy_rows(candidate.database.file, folder, limits.map_bytes)
    with closing(Store.open(folder, cluster_id=cluster_id, limits=limits, initial_membership=members)) as store:
        apply_entries_in_batches(store, candidate.route.entries())
        store.sync()
        return RebuiltDatabase(store.membership, store.state_time_ms)
