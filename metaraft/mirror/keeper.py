"""Keeps a member's mirror up to date: chooses its drive, continues or renews it, scrubs it, and removes stale mirrors.

A mirror consists of a **base**, which is a full copy of the database, and the log entries after the base.

* Only the commits of a sole voter wait for a mirror (`metaraft.mirror.synchronous`, `metaraft.mirror.pair`). No error
  of a data drive stops the member. Each drive and each mirror has its own task, so a drive that hangs delays no other.
* While a new base is written and verified, which may take hours, the old mirror still gets all entries.
* Mirrors are removed only once this member has an up-to-date mirror, or should not have one.
* If all members are on this host and the host has no other drive, the first member keeps a mirror on its own drive, for
  `metaraft.repair`. Only such a mirror is removed before its renewal if the drive has no space for both the old and the
  new one.
"""

import math
import os
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio
from msgspec.structs import replace

from cluster.config import FILE_NAME, ChunkdConfig, Config, MemberConfig, load
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable
from cluster.host_files import COPY_FILE
from cluster.idle import (
    IDLE_CHECK_INTERVAL_S,
    is_avoiding_drive_access,
    is_idle,
    sleep_until_next_poll,
    sleep_while_idle,
    wait_until_drives_in_use,
)
from cluster.keep_marks import clear_no_erase_markers, set_no_erase_marker
from cluster.limits import CHUNK_BYTES, DRIVE_GIVE_UP_S, MIB
from cluster.local.hosts import local_nodes_only
from cluster.local.setup import encode_host_config_backup, host_config_files_version
from cluster.log import get_logger
from cluster.mirror_folders import MirrorFolder
from cluster.tasks import move_on_after_unfrozen_time
from cluster.work_folder import is_work_folder
from metaraft.journal.journal import Journal
from metaraft.mirror.drive import REMOVAL_TIMEOUT_S, MirrorDrive, device_id_of, error_message
from metaraft.mirror.newer_state import NewerMirrorTracker
from metaraft.mirror.pair import MirrorPair, PairLayout, read_pair_layout
from metaraft.mirror.pair_records import Partner
from metaraft.mirror.placement import CandidateDisk, choose_mirror_disk
from metaraft.mirror.reader import BASE, Mirror
from metaraft.mirror.synchronous import SynchronousMirror
from metaraft.mirror.verification import limit_child_processes, verify_mirror, verify_mirror_in_child
from metaraft.mirror.writer import (
    OWN_DRIVE_ROUTINE_BYTES,
    MirrorWriter,
    create_mirror_folder,
    create_mirror_log,
    read_stored_mirror,
)
from metaraft.protocol.addresses import local_member_slots
from metaraft.protocol.messages import Mended, MirrorState, MirrorStatus
from metaraft.raft.history import Landmark, fingerprint_log_entry, histories_conflict
from metaraft.raft.log import Entry
from metaraft.rows.lookups import all_disks
from metaraft.rows.pause import is_paused
from metaraft.snapshot.copier import THREAD_BYTES_MAX, DatabaseCopier, DatabaseCopy
from metaraft.snapshot.snapshot_file import SnapshotInfo
from metaraft.storage.applier import translate_disk_errors

INTERVAL_S = 1.0
"""How often new log entries are written to the metadata mirror, and how often the choice of its drive is
reconsidered."""

DRIVE_SCAN_INTERVAL_S = 10.0
"""How often each data drive's free space and mirror folders are read, unless this process is sleeping."""

RESOLVE_INTERVAL_S = 60.0
"""How often the list of nodes on this host is determined again. A host name may fail to resolve at startup."""

ENTRIES_BYTES_MIN = 64 * MIB
"""A metadata mirror gets a new full copy of the database only once its log entries reach this size, however small the
database is."""

ERASURE_DELAY_S_MIN, ERASURE_DELAY_S_MAX = 900.0, 12 * 3600.0
ERASURE_DELAY_COPIES = 100
"""After a command erases data, the metadata mirror still contains that data until it gets a new full copy of the
database. This is the delay before that copy, as a multiple of the time that a full copy takes.

The delay lets one copy cover additional erasures, and is bounded by `ERASURE_DELAY_S_MIN` and `ERASURE_DELAY_S_MAX`.
The stored results of commands may mention the erased data, but they expire before the minimum delay ends.
"""

ASSUMED_COPY_BYTES_PER_S = 64 * MIB
"""The assumed speed of a database copy, unless `limits.snapshot_bytes_per_s` is set. It determines how soon after a
command erases data the metadata mirror is replaced by a new full copy without that data."""

CONTINUE_FAILURES_MAX = 3
"""The number of failures of a drive after which the member stops trying to continue the mirror there, and starts a new
mirror."""

SPARE_SEGMENTS, SPARE_SHARE = 4, 16
"""These limit the bytes of log entries that a small metadata mirror on the member's own drive may collect before it
gets a new full copy of the database.

Making a copy on that drive slows down requests, so it is postponed: the entries may grow to `SPARE_SEGMENTS` journal
segments, but to at most 1/`SPARE_SHARE` of the free space.
"""

MIRROR_SPACE_FACTOR = 2
"""The free space that a new mirror needs, as a multiple of the database's size. The mirror's log entries grow as large
as its copy of the database."""

STOP_TIMEOUT_S = 5.0
"""How long a stopping member waits for the mirror's drive. This is half of the default `shutdown_s`."""

_log = get_logger("mirror")


class _MirrorBuildJob(NamedTuple):
    """A running task that writes a new mirror, starting with a full copy of the database."""

    drive: MirrorDrive
    folder: MirrorFolder
    scope: trio.CancelScope


class MirrorKeeper:
    """Keeps one member's mirror up to date, and manages the mirrors on its host's data drives.

    `commit` returns the member's commit index. `has_quorum` returns whether the member is a voter and has a leader.
    `on_change` is called when `has_read_drives`, `newer_mirrors` or the problem of the `pair` may have changed.
    """

    def __init__(
        self,
        config: Config,
        node: MemberConfig,
        journal: Journal,
        copier: DatabaseCopier,
        *,
        commit: Callable[[], int],
        has_quorum: Callable[[], bool],
        on_change: Callable[[], None],
    ) -> None:
        """Create the keeper. Blocks on the member's own drive, but accesses no data drive. Raises OSError if that drive
        fails."""
        self._config = config
        self._slot, self._name = node.slot, node.name
        self._on_change = on_change
        self._journal = journal
        self._copier = copier
        self._store = copier.store
        self._commit = commit
        self._has_quorum = has_quorum
        self._folder = config.path(node.directory)
        self._device = device_id_of(self._folder)
        self._supports_repair = False
        self._last_repair: Mended | None = None
        self._has_all_members = False
        self._newer = NewerMirrorTracker(self._folder, journal.last_index)
        self._marked: dict[MirrorDrive, tuple[bool, set[int]]] = {}
        self._stamp: object = None
        self._resolved: object = None
        self._local_slots = {node.slot}
        self._setup = b""
        self._disk_states: dict[str, str] = {}
        self._is_paused = True
        self._nodes: dict[str, bool] = {}  # whether each chunk daemon has a disk in use, keyed by the daemon's name
        self._drives: dict[Path, MirrorDrive] = {}
        self._configured: set[tuple[str, Path]] = set()
        self._unread: set[MirrorDrive] = set()
        self._changed = trio.Event()
        self._writers: dict[MirrorWriter, trio.CancelScope] = {}
        self._current: MirrorWriter | None = None
        self._job: _MirrorBuildJob | None = None
        self._written: set[str] = set()  # random ids of the mirrors that this process has written to
        self._useless: set[MirrorFolder] = set()  # metadata mirrors to which no more log entries can be appended
        self._in_the_way: MirrorFolder | None = None
        self._ahead: set[MirrorFolder] = set()
        # Mirrors whose entries conflict with the member's log, so they permanently count as newer than the member.
        self._of_other_history: set[MirrorFolder] = set()
        self._scrubbing = trio.Lock()
        self._scrub_scope = trio.CancelScope()
        self._problem = ""
        self._is_stopping = False
        self._pair_layout, self._is_pair_due = PairLayout(), trio.Event()
        self.synchronous = SynchronousMirror(
            journal,
            choose=self._choose_awaited_mirror,
            is_required=lambda: self.pair.partner is not None,
            on_failure=self._abandon_failed_mirror,
        )
        self.pair = MirrorPair(self._folder, self.synchronous.update)

    def enable_repair_support(self, repaired: Mended | None) -> None:
        """Keep the mirror and the log entries that `metaraft.repair` needs to rebuild a damaged member, and report the
        last such repair (`repaired`) in the status."""
        self._supports_repair, self._last_repair = True, repaired

    @property
    def oldest_needed_index(self) -> int:
        """The oldest log index that the metadata mirrors need. Compacting the log beyond it would force a mirror to
        start over with a full copy of the database."""
        if self._stamp is None or self._unread:
            return 0
        bases = [copy.index for copy in self._copier.copies if copy.purpose == "a mirror" and copy.step == "copy"]
        return min([*bases, *(writer.end.last_index for writer in self._writers)], default=self._journal.last_index)

    @property
    def has_read_drives(self) -> bool:
        """Whether each data drive has been checked for mirrors, or has failed."""
        return not self._config.chunkd or (self._stamp is not None and not self._unread)

    @property
    def has_all_members(self) -> bool:
        """Whether all members are on this host."""
        return self._has_all_members

    @property
    def newer_mirrors(self) -> tuple[str, ...]:
        """The folders of the mirrors that have changes which the member lacks."""
        existing = (one for drive in self._drives.values() for one in drive.known_mirror_folders)
        found = {*self._newer.mirrors_newer_than_member, *(str(one.path) for one in existing if one in self._ahead)}
        return tuple(sorted(found))

    def index_retained_for_volume_copies(self, free_bytes: int, bytes_max: int) -> int:
        """Return the index from which the Raft log is retained for the sake of external tools that copy the entire
        volume.

        Such a tool may copy the metadata mirror first, when it lacks the last second of entries, and the journal much
        later. The journal must then still have those entries. `free_bytes` is the free space of the member's drive.
        """
        limits = self._config.limits
        wanted = max(2 * limits.journal_segment_bytes, limits.journal_tail_bytes or 0)
        if self._supports_repair and self._has_all_members and self._current is not None:
            return self._journal.compaction_index_keeping_bytes(min(wanted, bytes_max, free_bytes // SPARE_SHARE))
        return self._journal.last_index

    def status(self) -> MirrorStatus:
        awaited = self._newer.disks_awaiting_mirror_check if self._config.mirror.enabled else ()
        missed = tuple(one.name for one in self._drives.values() if one.name in awaited and one not in self._unread)
        status = self._current_mirror_status()
        is_unpaired = status.state == "current" and self._may_pair(self._current) and not self.pair.is_complete
        if self.pair.problem:
            status = replace(status, state="failed", problem=self.pair.problem)
        elif is_unpaired:
            status = replace(status, state="starting")
        return replace(
            status,
            awaited=missed,
            is_looking=self._stamp is None or len(missed) < len(awaited),
            is_missing=status.state == "starting" and self._stamp is not None and not self._unread,
            is_paired=self.pair.partner is not None,
            is_undecided=status.state == "none"
            and not all(one.device for one in self._drives.values() if self._is_disk_in_use(one)),
        )

    def _current_mirror_status(self) -> MirrorStatus:
        job, mirror = self._job, self._current
        building = "" if job is None else job.drive.name
        ahead = self.newer_mirrors
        if mirror is None:
            return MirrorStatus(self._state, self._problem, building, ahead, mended=self._last_repair)
        return MirrorStatus(
            self._state,
            self._problem,
            building,
            ahead,
            disk=mirror.drive.name,
            folder=str(mirror.folder.path),
            last_index=mirror.end.last_index,
            behind_s=round(mirror.lag_s(self._commit()), 3),
            bytes_used=mirror.base_bytes + mirror.end.size,
            verified_ms=int(1000 * mirror.metadata.verified_s),
            shares_drive=self._is_members_own_drive(mirror.drive),
            mended=self._last_repair,
        )

    async def run(self) -> None:
        """Maintain the mirror until cancelled. Raises DiskFailed only if the member's own drive fails."""
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self._scrub_when_due)
            self._nursery.start_soon(self.synchronous.run)
            self._nursery.start_soon(self._maintain_pair)
            while True:
                before = self._stamp, self._disk_states, self._is_paused
                if is_work_folder(self._config.base):
                    self._pair_layout = await trio.to_thread.run_sync(read_pair_layout, self._config, self._name)
                await self._read_settings()
                with translate_disk_errors():
                    disks, self._is_paused = await self._store.read(lambda rows: ([*all_disks(rows)], is_paused(rows)))
                self._disk_states = {one.disk_id.hex(): one.state for one in disks}
                self._nodes = {one.node: False for one in disks}
                self._nodes |= {one.node: True for one in disks if one.state != "removed"}
                if before != (self._stamp, self._disk_states, self._is_paused):
                    self._wake_drive_monitors()
                self._update_mirror_placement()
                self._is_pair_due.set()
                await (
                    sleep_until_next_poll
                    if self._job or self._problem or self.pair.problem or self._state == "starting"
                    else sleep_while_idle
                )(INTERVAL_S)
                self._newer.forget_disks_except(
                    [one.name for one in self._drives.values() if self._is_disk_in_use(one)]
                )
                await self._newer.save()

    async def flush_for_shutdown(self) -> None:
        """Write all committed log entries to the metadata mirror, followed by a SEAL record that confirms them, for a
        clean stop.

        If the first mirror is still being created, wait a limited time for it.
        """
        with move_on_after_unfrozen_time(STOP_TIMEOUT_S):
            await self._read_settings()
            self._update_mirror_placement()
            self._is_stopping = True
            while self._current is None and self._job is not None:
                await self._changed.wait()
            if self._job is not None:
                self._job.scope.cancel()
            if (mirror := self._current) is not None:
                try:
                    await mirror.catch_up(self._commit(), self._setup, seal=True)
                except (TrilithError, OSError) as error:
                    self._record_drive_failure(mirror.drive, error)
            await self._record_mirrored_index()

    # ---- decisions

    async def _read_settings(self) -> None:
        membership = self._store.membership
        occasion = membership.index, trio.current_time() // RESOLVE_INTERVAL_S
        drives = [one.drive for one in (self._job, self._current) if one]

        def read() -> tuple[object, Config, tuple[ChunkdConfig, ...], set[int]] | None:
            config, stamp, has_mirror = (
                self._config,
                host_config_files_version(self._config),
                any(map(self._needs_host_settings, drives)),
            )
            if stamp != self._stamp or (has_mirror and not self._setup):
                # The file is probably being edited, so keep the previous configuration.
                with suppress(Refused, OSError):
                    if (found := load(Path(config.base, FILE_NAME))).cluster_id == config.cluster_id:
                        config, self._setup = found, encode_host_config_backup(found) if has_mirror else b""
            elif occasion == self._resolved:
                return None
            return stamp, config, local_nodes_only(config).chunkd, {self._slot, *local_member_slots(config, membership)}

        if (changed := await trio.to_thread.run_sync(read)) is None:
            return
        if self._stamp is None:
            self._newer.mark_disks_unchecked_for_mirrors([node.name for node in changed[2]])
        self._resolved = occasion
        self._stamp, self._config, disks, self._local_slots = changed
        self._has_all_members = membership.assignments.keys() <= self._local_slots
        # The paths are not resolved, because that would access the data drives.
        self._configured = {(node.name, self._config.unresolved_path(node.directory)) for node in self._config.chunkd}
        for node in disks:
            if (folder := self._config.unresolved_path(node.directory)) not in self._drives:
                drive = self._drives[folder] = MirrorDrive(node.name, folder, self._config.cluster_id)
                self._unread.add(drive)
                self._nursery.start_soon(self._monitor_drive, drive)
            self._drives[folder].name = node.name

    @property
    def _state(self) -> MirrorState:
        if not self._config.mirror.enabled:
            return "off"
        if self._current is not None:
            return "current"
        if self._stamp is not None and not self._unread and not self._candidate_drives():
            return "none"
        return "failed" if self._problem else "starting"

    def _disk_state(self, drive: MirrorDrive) -> str:
        if (drive.name, drive.folder) not in self._configured:
            return "removed"
        return self._disk_states.get(drive.disk_id, "active")

    def _is_disk_in_use(self, drive: MirrorDrive) -> bool:
        """Return whether the drive's disk is still in use in the cluster. If the drive has not been read yet, its disk
        id is unknown, so the daemon's name is used instead."""
        return self._disk_state(drive) != "removed" and self._nodes.get(drive.name, True)

    def _may_store_mirror(self, drive: MirrorDrive) -> bool:
        may_share = self._supports_repair and self._has_all_members and self._slot == min(self._local_slots)
        return (
            self._config.mirror.enabled and bool(drive.device) and (may_share or not self._is_members_own_drive(drive))
        )

    def _is_members_own_drive(self, drive: MirrorDrive) -> bool:
        return drive.device == self._device

    def _failure_independence_rank(self, drive: MirrorDrive) -> int:
        """Rank how unlikely a disk is to be lost together with the member's files.

        Return 0 for a disk next to the member's folder, 1 for a disk elsewhere on the member's drive, and 2 for another
        drive.
        """
        return int(drive.resolved.parent != self._folder.parent) if self._is_members_own_drive(drive) else 2

    def _needs_host_settings(self, drive: MirrorDrive) -> bool:
        """Return whether a metadata mirror on this drive should include the host's settings. Blocks.

        The settings are left out where possible, because encrypting them loads megabytes of modules. They are useless
        in a mirror on the member's drive if the member's files, or their copies in another folder of `trilith server`,
        are next to that mirror, because all would be lost together.
        """
        distance = self._failure_independence_rank(drive)
        return distance == 2 or (distance == 1 and not os.path.exists(drive.resolved.parent / COPY_FILE))

    def _log_bytes_max_on_own_drive(self, drive: MirrorDrive) -> int:
        free_bytes = 0 if drive.last_scan is None else drive.last_scan.free_bytes
        return min(SPARE_SEGMENTS * self._config.limits.journal_segment_bytes, max(MIB, free_bytes // SPARE_SHARE))

    def _candidate_drives(self) -> list[MirrorDrive]:
        found = [
            one for one in self._drives.values() if self._may_store_mirror(one) and self._disk_state(one) == "active"
        ]
        if (partner := self.pair.partner) and partner.mirror:  # another mirror would replace the complete one
            return [one for one in found if one.name == partner.disk]
        if partner and not self.pair.has_checked_old_member:
            found = [one for one in found if one.name != partner.disk]
        farthest = max(map(self._failure_independence_rank, found), default=0)
        return [one for one in found if self._failure_independence_rank(one) == farthest]

    def _update_mirror_placement(self) -> None:
        candidates, mirror, job = self._candidate_drives(), self._current, self._job
        if job is not None:
            if job.drive not in candidates:
                job.scope.cancel()
        elif self._unread or self._is_stopping:
            return
        elif not candidates:
            self._problem = ""
            if mirror and (not self._may_store_mirror(mirror.drive) or self._disk_state(mirror.drive) == "removed"):
                self._stop_writing_mirror(mirror)
        elif self._has_quorum() and self._store.applied > 0:
            self._choose_drive_and_build_mirror(candidates)

    def _choose_drive_and_build_mirror(self, candidates: list[MirrorDrive]) -> None:
        mirror = self._current
        reason = "missing" if mirror is None else self._reason_for_new_full_copy(mirror)
        kept = mirror.drive if mirror is not None and not reason else None
        obstacles = {one: self._describe_drive_problem(one, for_base=one is not kept) for one in candidates}
        options = [
            CandidateDisk(str(one.folder), one.device, self._slots_with_mirror_on_drive(one), obstacles.get(one) == "")
            for one in self._drives.values()
        ]
        chosen = choose_mirror_disk(
            self._slot, self._local_slots, options, "" if mirror is None else str(mirror.drive.folder)
        )
        drive = None if chosen is None else self._drives[Path(chosen)]
        is_too_early = drive is not None and self._newer.is_disk_unchecked_for_mirrors(drive.name)
        if is_too_early or (mirror is None and any(map(self._has_resumable_mirror, candidates))):
            self._wake_drive_monitors()
        elif drive is not None and drive is not kept:
            folder = MirrorFolder.new(drive.folder, self._config.cluster_id, self._slot)
            self._job = _MirrorBuildJob(drive, folder, trio.CancelScope())
            self._nursery.start_soon(self._build_mirror, self._job, reason or "moved")
        elif (
            mirror is not None
            and reason
            and mirror.drive in candidates
            and self._must_delete_before_replacement(mirror)
        ):
            self._in_the_way = mirror.folder
            self._useless.add(mirror.folder)
            self._stop_writing_mirror(mirror)
        elif mirror is None or reason or mirror.drive not in candidates:
            self._problem = obstacles[candidates[0]]
        else:
            self._problem = ""

    def _must_delete_before_replacement(self, mirror: MirrorWriter) -> bool:
        """Return whether this metadata mirror must be deleted to make space for a new mirror on the member's own drive.

        If it were not replaced, the log entries appended to it would eventually fill that drive.
        """
        drive, size = mirror.drive, mirror.base_bytes + mirror.end.size
        return self._is_members_own_drive(drive) and not self._describe_drive_problem(
            drive, for_base=True, freed_bytes=size
        )

    def _has_resumable_mirror(self, drive: MirrorDrive) -> bool:
        return (
            drive.is_usable
            and drive.failures < CONTINUE_FAILURES_MAX
            and any(map(self._is_interrupted_own_mirror, drive.known_mirror_folders))
        )

    def _slots_with_mirror_on_drive(self, drive: MirrorDrive) -> frozenset[int]:
        return frozenset(one.slot for one in drive.known_mirror_folders if one.cluster_id == self._config.cluster_id)

    def _reason_for_new_full_copy(self, mirror: MirrorWriter) -> str:
        copy_s = mirror.base_bytes / (self._config.limits.snapshot_bytes_per_s or ASSUMED_COPY_BYTES_PER_S)
        wait_s = min(max(ERASURE_DELAY_COPIES * copy_s, ERASURE_DELAY_S_MIN), ERASURE_DELAY_S_MAX)
        if mirror.metadata.erased_s is not None and abs(time.time() - mirror.metadata.erased_s) >= wait_s:
            return "erased"
        if self._has_all_members and not mirror.offset:
            return "format"
        bytes_min = (
            self._log_bytes_max_on_own_drive(mirror.drive)
            if self._is_members_own_drive(mirror.drive)
            else ENTRIES_BYTES_MIN
        )
        return "outgrown" if mirror.end.size > max(mirror.base_bytes, bytes_min) else ""

    def _describe_drive_problem(self, drive: MirrorDrive, *, for_base: bool, freed_bytes: int = 0) -> str:
        """Return why a drive cannot store a new mirror (`for_base`) or keep its current one, or the empty string if it
        can."""
        if drive.last_scan is None or not drive.is_usable:
            return f"{drive.name}: {drive.problem}"
        needed = (
            self._config.limits.disk_reserve_bytes
            + CHUNK_BYTES
            + for_base * MIRROR_SPACE_FACTOR * self._store.used_bytes
        )
        # The disk's reserved space is meant for the metadata, so a mirror on the member's own drive may use it.
        if self._is_members_own_drive(drive):
            needed = for_base * (CHUNK_BYTES + self._store.tree_bytes)
        lacks_space = drive.last_scan.free_bytes + freed_bytes < needed
        return f"{drive.name} has less than {math.ceil(needed / MIB)} MiB free" * lacks_space

    # ---- creating and scrubbing a mirror

    async def _build_mirror(self, job: _MirrorBuildJob, reason: str) -> None:
        drive, folder, scope = job
        began, mirror = trio.current_time(), None
        _log.info("mirror_base_started", disk=drive.name, reason=reason)
        try:
            with scope, self._copier.begin_copy("a mirror") as copy:
                first_index = copy.index
                snapshot = await self._copy_database_to_mirror(copy, drive, folder)
                log_position = self._journal.incarnation, snapshot.index, self._journal.term_at(snapshot.index) or 0
                stored = await drive.run_in_thread(create_mirror_log, folder, *log_position, snapshot.size)
                self._start_writing_mirror(mirror := MirrorWriter(drive, folder, stored, self._journal))
                on_bytes = copy.begin_progress_step("check", snapshot.size)
                if self._is_members_own_drive(drive) and snapshot.size <= THREAD_BYTES_MAX:
                    await drive.run_in_thread(verify_mirror, Mirror.from_folder(folder), snapshot)
                else:
                    async with limit_child_processes(self._config):
                        await verify_mirror_in_child(Mirror.from_folder(folder), snapshot, on_bytes)
                if (old := self._current) is not None and copy.has_changes:
                    # Ignore the error here, because the task that writes the old mirror will hit and report it too.
                    with suppress(TrilithError, OSError):
                        await old.catch_up(self._commit(), self._setup)
                if copy.has_changes and (old is None or old.may_have_erased_data_between(first_index, snapshot.index)):
                    # Free pages in the mirror's new copy of the database may still contain the erased data.
                    await mirror.update_metadata(erased_s=time.time())
                await self._read_settings()
                await mirror.catch_up(self._commit(), self._setup)
                await self._publish_mirror(mirror)
                _log.info("mirror_base_written", disk=drive.name, index=snapshot.index, bytes=snapshot.size)
                if self._current is not None:
                    self._stop_writing_mirror(self._current)
                self._make_current(mirror)
        except (TrilithError, OSError) as error:
            self._record_drive_failure(drive, error, trio.current_time() - began)
        if mirror is not None and mirror is not self._current:
            self._stop_writing_mirror(mirror)
        self._job = None
        self._wake_drive_monitors()

    async def _copy_database_to_mirror(
        self, copy: DatabaseCopy, drive: MirrorDrive, folder: MirrorFolder
    ) -> SnapshotInfo:
        await drive.run_in_thread(create_mirror_folder, folder)
        if self._is_members_own_drive(drive) and self._store.tree_bytes <= THREAD_BYTES_MAX:
            return await copy.write_to_file(folder.path / BASE)
        async with limit_child_processes(self._config):
            return await copy.write_to_file(folder.path / BASE, hang_s=DRIVE_GIVE_UP_S)

    async def _publish_mirror(self, mirror: MirrorWriter) -> None:
        self._scrub_scope.cancel()
        async with self._scrubbing:
            if (old := self._current) is None or old.drive is not mirror.drive:
                await mirror.publish()
                return await trio.lowlevel.checkpoint_if_cancelled()
            try:
                await mirror.publish_in_place_of(old)
                await trio.lowlevel.checkpoint_if_cancelled()
            finally:
                # After a failure, the folder has either the old or the new metadata mirror, and writing later resumes
                # on whichever it has.
                self._stop_writing_mirror(old)

    async def scrub(self) -> None:
        """Verify the entire mirror, and arrange for its replacement if it is damaged.

        Raises Corrupt (MirrorDamaged) if it is damaged, and Unavailable if it could not be verified.
        """
        async with self._scrubbing:
            if (mirror := self._current) is not None:
                with trio.CancelScope() as self._scrub_scope:
                    try:
                        async with limit_child_processes(self._config):
                            await verify_mirror_in_child(Mirror.from_folder(mirror.folder))
                        return await mirror.update_metadata(verified_s=time.time())
                    except Corrupt as error:
                        self._useless.add(mirror.folder)
                        with suppress(TrilithError, OSError):
                            await mirror.update_metadata(damage=error.message)
                        self._abandon_failed_mirror(mirror, error)
                        raise
                    except (TrilithError, OSError) as error:
                        self._abandon_failed_mirror(mirror, error)
        raise Unavailable("NotVerified", self._problem or "the mirror was replaced while it was being verified")

    async def _scrub_when_due(self) -> None:
        while True:
            await sleep_while_idle(DRIVE_SCAN_INTERVAL_S)
            await wait_until_drives_in_use()
            mirror, interval_s = self._current, self._config.timings.chunk_scrub_s
            if mirror is not None and abs(time.time() - mirror.metadata.verified_s) >= interval_s > 0:
                with suppress(TrilithError):  # the error is already logged and shown in the status
                    await self.scrub()

    # ---- appending entries to a mirror

    def _start_writing_mirror(self, mirror: MirrorWriter) -> None:
        self._written.add(mirror.folder.random)
        if self._is_members_own_drive(mirror.drive):
            mirror.routine_bytes_max = OWN_DRIVE_ROUTINE_BYTES
        scope = self._writers[mirror] = trio.CancelScope()
        self._nursery.start_soon(self._append_entries_forever, mirror, scope)

    def _make_current(self, mirror: MirrorWriter) -> None:
        self._current, self._problem, mirror.drive.failures = mirror, "", 0
        self.synchronous.update()
        self._is_pair_due.set()

    async def _append_entries_forever(self, mirror: MirrorWriter, scope: trio.CancelScope) -> None:
        try:
            with scope:
                while True:
                    began = trio.current_time()
                    await mirror.catch_up(self._commit(), self._setup)
                    await sleep_until_next_poll(max(0.0, began + INTERVAL_S - trio.current_time()))
        except (TrilithError, OSError) as error:
            self._abandon_failed_mirror(mirror, error)

    def _abandon_failed_mirror(self, mirror: MirrorWriter, error: Exception) -> None:
        self._record_drive_failure(mirror.drive, error)
        self._stop_writing_mirror(mirror)
        self.synchronous.update()

    def _stop_writing_mirror(self, mirror: MirrorWriter) -> None:
        """Stop writing to a mirror, without deleting its files."""
        if (scope := self._writers.pop(mirror, None)) is not None:
            scope.cancel()
        if self._job is not None and self._job.folder.random == mirror.folder.random:
            self._job.scope.cancel()
        if mirror is self._current:
            self._current = None
            self._scrub_scope.cancel()
            self.synchronous.abandon_write(mirror)
            self._is_pair_due.set()
        self._wake_drive_monitors()

    def _record_drive_failure(self, drive: MirrorDrive, error: Exception, wasted_s: float = 0.0) -> None:
        drive.record_failure(error, wasted_s)
        reason = f"{drive.name}: {drive.problem}"
        if self._current is None or drive is self._current.drive or (self._job and drive is self._job.drive):
            self._problem = reason
        _log.error("mirror_damaged" if isinstance(error, Corrupt) else "mirror_failed", reason=reason)

    # ---- the mirror that commits wait for

    def _choose_awaited_mirror(self) -> MirrorWriter | None:
        mirror = self._current
        if self.pair.partner is not None:
            return mirror if self.pair.may_commit_with(mirror) else None
        return mirror if mirror is not None and not self._is_members_own_drive(mirror.drive) else None

    def _may_pair(self, mirror: MirrorWriter | None) -> bool:
        return mirror is not None and mirror.drive.name == self._pair_layout.mirror_disk and self._is_only_member

    @property
    def _is_only_member(self) -> bool:
        return len(self._store.membership.assignments) == 1

    async def _maintain_pair(self) -> None:
        while True:
            await self._is_pair_due.wait()
            self._is_pair_due = trio.Event()
            mirror, pair = self._current, self.pair
            if pair.partner is not None and not (pair.is_with(mirror) and self._may_pair(mirror)):
                await self._maybe_release_partner(pair.partner)
            if mirror is self._current and mirror is not None and self._may_pair(mirror):
                await self._maybe_complete_pair(mirror)
            elif pair.partner is None:
                pair.problem = ""
            for drive in [*self._drives.values()] if is_work_folder(self._config.base) else ():
                if drive.is_usable and drive not in self._unread:
                    await pair.unmark_other_mirrors(drive, self._own_mirrors_on(drive))
            self.synchronous.update()
            self._on_change()
            if not is_idle():
                await self._record_mirrored_index()

    async def _record_mirrored_index(self) -> None:
        await self.pair.record_progress(min(self.synchronous.stored_index, self._commit()))

    async def _maybe_complete_pair(self, mirror: MirrorWriter) -> None:
        pair = self.pair
        if pair.partner is None or (pair.is_with(mirror) and not pair.is_complete):
            try:
                await pair.complete(mirror, self._pair_layout.member_disk, self._commit)
            except (TrilithError, OSError) as error:
                pair.problem = error_message(error)

    async def _maybe_release_partner(self, partner: Partner) -> None:
        """Continue without the partner if its mirror cannot be continued, and that is safe."""
        pair, pair.is_complete = self.pair, False
        drives = (one for one in self._drives.values() if (one.name, one.folder) in self._configured)
        drive = next((one for one in drives if one.name == partner.disk), None)
        if self._stamp is None or drive in self._unread:
            return
        if drive is not None:
            await drive.rescan()
        is_removed = drive is None or not self._is_disk_in_use(drive) or partner.disk in self._pair_layout.leaving
        if drive is None or is_removed or not self._is_only_member:
            await pair.release(drive, self._own_mirrors_on(drive) if drive else (), is_forced=True)
        elif drive.last_scan is None or self._may_continue_with_partner(drive, partner):
            if not pair.is_with(self._current):
                pair.problem = f"{drive.name}: {drive.problem}"
            if drive.is_usable:
                self._wake_drive_monitors()
        elif self._awaits_mirror_after_failover(drive, partner):
            await pair.check_old_member(drive)
            self._update_mirror_placement()
        else:
            await pair.release(drive, self._own_mirrors_on(drive), is_forced=False)
            if pair.partner is None and not drive.is_full:
                drive.end_backoff()
                self._wake_drive_monitors()

    def _may_continue_with_partner(self, drive: MirrorDrive, partner: Partner) -> bool:
        """Return whether the partner's mirror is worth waiting for, although commits cannot use it now."""
        folder = next((one for one in drive.known_mirror_folders if one.random == partner.mirror), None)
        if folder is None or self._pair_layout.mirror_disk != partner.disk or not self._may_store_mirror(drive):
            return False
        if folder in self._ahead or self.pair.is_with(self._current):
            return True
        return folder not in self._useless and drive.failures < CONTINUE_FAILURES_MAX and not drive.is_full

    def _awaits_mirror_after_failover(self, drive: MirrorDrive, partner: Partner) -> bool:
        """Return whether the old member's drive has returned, and can get the mirror that it still lacks."""
        has_mirror = self._current is not None and self._current.drive is drive
        if partner.mirror or has_mirror or self._pair_layout.mirror_disk != partner.disk:
            return False
        is_candidate = self._may_store_mirror(drive) and self._disk_state(drive) == "active"
        return is_candidate and not drive.failures and not self._describe_drive_problem(drive, for_base=True)

    def _own_mirrors_on(self, drive: MirrorDrive) -> list[MirrorFolder]:
        """Return the member's published mirrors on a drive, except those that are newer than the member."""
        folders = drive.known_mirror_folders
        return [one for one in folders if self._is_own_mirror(one) and not (one.is_partial or one in self._ahead)]

    # ---- monitoring the drives

    def _wake_drive_monitors(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def _monitor_drive(self, drive: MirrorDrive) -> None:
        """Monitor a drive and its mirrors, until it has been removed from the configuration and has no mirror of this
        member."""
        while (drive.name, drive.folder) in self._configured or self._slot in self._slots_with_mirror_on_drive(drive):
            changed, mirror = self._changed, self._current
            await drive.rescan()
            folders = drive.known_mirror_folders
            if mirror is self._current and mirror and mirror.drive is drive and mirror.folder not in folders:
                self._abandon_failed_mirror(
                    mirror,
                    OSError(f"the mirror {mirror.folder.path} has disappeared" if drive.last_scan else drive.problem),
                )
            try:
                for fitting in await self._find_resumable_mirrors(drive, folders):
                    await self._maybe_resume_mirror(fitting)
                if drive in self._unread:
                    self._unread.discard(drive)
                    self._is_pair_due.set()
                self._on_change()
                await self._persist_newer_mirror_flags(drive)
                for folder in folders:
                    if drive.is_usable and self._should_delete_mirror(folder):
                        await drive.run_in_thread(folder.remove, extra_s=REMOVAL_TIMEOUT_S)
                        self._useless.discard(folder)
                        self._written.discard(folder.random)
                        _log.info("mirror_removed", folder=str(folder.path))
                        await drive.rescan()
            except (TrilithError, OSError) as error:
                self._record_drive_failure(drive, error)
                self._unread.discard(drive)
            self._on_change()
            with trio.move_on_after(
                IDLE_CHECK_INTERVAL_S if is_idle() and self._is_members_own_drive(drive) else DRIVE_SCAN_INTERVAL_S
            ):
                await changed.wait()
            while is_avoiding_drive_access() and drive.is_usable and not self._problem and not changed.is_set():
                await sleep_while_idle(1)  # a process that is asleep need not be idle
        self._unread.discard(self._drives.pop(drive.folder))

    async def _find_resumable_mirrors(self, drive: MirrorDrive, folders: Sequence[MirrorFolder]) -> list[MirrorWriter]:
        """Compare the interrupted mirrors on a drive with the journal, and return those that can be continued."""
        found = [
            await self._compare_mirror_with_journal(drive, one)
            for one in folders
            if drive.is_usable and self._is_interrupted_own_mirror(one)
        ]
        before = self._newer.mirrors_newer_than_member
        for folder in self._ahead.intersection(folders) - self._of_other_history if drive.is_usable else ():
            await self._clear_newer_flag_if_caught_up(drive, folder)
        if drive.is_usable:
            self._newer.record_drive_mirrors_checked(
                drive.name, [one.path for one in drive.known_mirror_folders if one in self._ahead]
            )
            if self._newer.is_disk_unchecked_for_mirrors(drive.name):
                await self._newer.save()
        if self._newer.mirrors_newer_than_member != before:
            self._wake_drive_monitors()
        return [] if self._newer.is_disk_unchecked_for_mirrors(drive.name) else [one for one in found if one]

    async def _clear_newer_flag_if_caught_up(self, drive: MirrorDrive, folder: MirrorFolder) -> None:
        """Stop treating a metadata mirror as newer than its member, once the other members have resent the log entries
        that the member had lost and the mirror still had."""
        with suppress(Corrupt, Refused, OSError):  # a damaged mirror is kept, because a recovery may need it
            _, last = await drive.run_in_thread((mirror := Mirror.from_folder(folder)).read_last_record)
            if last.index > self._store.applied:
                return
            known = [one for one in self._store.landmarks if one.digest and one.entry <= last.index]
            fits = known and not self._has_conflicting_history(Landmark(last.index, last.term), None)
            if fits and await drive.run_in_thread(mirror.contains_entry, known[-1], extra_s=REMOVAL_TIMEOUT_S):
                self._ahead.remove(folder)
                self._useless.add(folder)
                return
        self._of_other_history.add(folder)

    async def _persist_newer_mirror_flags(self, drive: MirrorDrive) -> None:
        cluster_id = self._config.cluster_id
        if not self._unread:
            await self._newer.save()
        if drive.is_usable and self._marked.get(drive) != (
            wanted := (bool(self._newer.mirrors_newer_than_member), self._local_slots)
        ):
            if self._newer.mirrors_newer_than_member:
                await drive.run_in_thread(set_no_erase_marker, drive.folder, cluster_id, self._slot)
            else:
                await drive.run_in_thread(
                    clear_no_erase_markers, drive.folder, cluster_id, self._local_slots - {self._slot}
                )
            self._marked[drive] = wanted

    async def _compare_mirror_with_journal(self, drive: MirrorDrive, folder: MirrorFolder) -> MirrorWriter | None:
        try:
            mirror = MirrorWriter(drive, folder, await drive.run_in_thread(read_stored_mirror, folder), self._journal)
        except Corrupt, Refused, OSError:
            index = 0
            # Even a damaged mirror may have entries that the member lacks, which a recovery can salvage.
            with suppress(Corrupt, OSError):
                header, last = await drive.run_in_thread(Mirror.from_folder(folder).read_last_record)
                index = last.index * self._is_from_earlier_run(folder, header.incarnation)
            (
                self._ahead
                if self._newer.is_mirror_newer_than_member(drive.name, folder.path, index)
                else self._useless
            ).add(folder)
            raise
        _, index, term = mirror.end
        is_earlier = self._is_from_earlier_run(folder, mirror.header.incarnation)
        is_foreign = self._has_conflicting_history(
            Landmark(index, term), await drive.run_in_thread(Mirror.from_folder(folder).read_last_data_entry)
        )
        is_ahead = is_earlier and (
            is_foreign or self._newer.is_mirror_newer_than_member(drive.name, folder.path, index)
        )
        if is_ahead and not mirror.metadata.is_ahead and await self._is_only_last_write_ahead(drive, folder):
            self._useless.add(folder)
        elif is_ahead or mirror.metadata.is_ahead:
            # The member's folder was reset to an older state, or either the member or the mirror is from a diverged
            # copy (a fork) of the cluster. The mirror may have the only copy of some changes.
            self._ahead.add(folder)
            await mirror.update_metadata(is_ahead=True)
        elif self._journal.term_at(index) != term or is_foreign:
            self._useless.add(folder)
        else:
            return mirror
        return None

    async def _is_only_last_write_ahead(self, drive: MirrorDrive, folder: MirrorFolder) -> bool:
        """Return whether a sole voter's mirror has merely won the race with the journal before a crash.

        No commit followed that write. The member adopts it at its start, unless the drive was missing then
        (`metaraft.repair.last_write`).
        """
        last = await drive.run_in_thread(Mirror.from_folder(folder).read_last_write)
        is_lost = partial(self._newer.is_mirror_newer_than_member, drive.name, folder.path)
        was_awaited = self.pair.partner is not None or not self._is_members_own_drive(drive)
        if last is None or not (self._is_only_member and was_awaited) or is_lost(last.before.entry):
            return False
        shared = [one for one in last.entries if not is_lost(one.index)]
        data = next((one for one in reversed(shared) if one.data), last.earlier)
        end = Landmark(shared[-1].index, shared[-1].term) if shared else last.before
        return len(shared) < len(last.entries) and not self._has_conflicting_history(end, data)

    def _has_conflicting_history(self, end: Landmark, last_data: Entry | None) -> bool:
        """Return whether a mirror's last entries conflict with the entries that this member has committed."""
        commit = self._commit()
        own = [
            *self._store.landmarks,
            *(Landmark(at, self._journal.term_at(at) or 0) for at in (commit, end.entry) if at <= commit),
        ]
        if last_data is None:
            return histories_conflict(own, [end])
        # Compare the entry's data as well as its index and term, because a diverged copy (a fork) of the cluster may
        # use the same index and term.
        if self._journal.term_at(last_data.index) == last_data.term:
            # Reading an applied log entry can fail, because it may be damaged, or log compaction may be removing it at
            # this moment.
            with translate_disk_errors(), suppress(Corrupt, IndexError):
                own.append(fingerprint_log_entry(self._journal.entry(last_data.index)))
        return histories_conflict(own, [end, fingerprint_log_entry(last_data)])

    async def _maybe_resume_mirror(self, mirror: MirrorWriter) -> None:
        drive, folder, index = mirror.drive, mirror.folder, mirror.end.last_index
        is_wanted = self.pair.partner is None or self.pair.partner.mirror in ("", folder.random)
        if (
            self._current is None
            and is_wanted
            and self._may_store_mirror(drive)
            and self._disk_state(drive) != "removed"
        ):
            if self._is_from_earlier_run(folder, mirror.header.incarnation) and not self._is_members_own_drive(drive):
                self._newer.record_matching_mirror()
            await mirror.truncate_torn_write()
            self._written.add(folder.random)
            await mirror.catch_up(self._commit(), self._setup)
            if self._current is None:
                self._start_writing_mirror(mirror)
                self._make_current(mirror)
                _log.info("mirror_continued", disk=drive.name, index=index)

    def _is_from_earlier_run(self, folder: MirrorFolder, incarnation: str) -> bool:
        """Return whether the mirror was written by an earlier run of this same member."""
        return incarnation == self._journal.incarnation and folder.random not in self._written

    def _is_own_mirror(self, folder: MirrorFolder) -> bool:
        return (folder.cluster_id, folder.slot) == (self._config.cluster_id, self._slot)

    def _is_mirror_being_written(self, folder: MirrorFolder) -> bool:
        return any(one is not None and one.folder.random == folder.random for one in (self._job, *self._writers))

    def _is_interrupted_own_mirror(self, folder: MirrorFolder) -> bool:
        """Return whether the folder has a mirror of this member that is not being written, and that may be
        continued."""
        is_excluded = (
            folder.is_partial
            or folder in self._useless
            or folder in self._ahead
            or self._is_mirror_being_written(folder)
        )
        return self._is_own_mirror(folder) and not is_excluded

    def _should_delete_mirror(self, folder: MirrorFolder) -> bool:
        state, is_own = self._state, self._is_own_mirror(folder)
        if self._is_mirror_being_written(folder):
            return False
        if is_own and (folder.is_partial or folder == self._in_the_way or state == "off"):
            return True
        if state in ("starting", "failed") or not self._has_quorum() or folder in self._ahead:
            return False
        if folder.cluster_id != self._config.cluster_id:  # another cluster's mirror may be needed to repeat a recovery
            return not self._is_paused
        return is_own or state == "off" or folder.slot not in self._local_slots
