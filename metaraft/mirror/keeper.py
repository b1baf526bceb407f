"""Keeps a member's mirror up to date: chooses its drive, watches the data drives, and runs the other parts.

A mirror consists of a **base**, which is a full copy of the database, and the log entries after the base.

* Commits wait for a mirror only if a majority of the voters is on one drive (`metaraft.mirror.synchronous`). No error
  of a data drive stops the member. Each drive has its own task, so a drive that hangs delays no other.
* If all members are on this host and the host has no other drive, the first member keeps a mirror on its own drive, for
  `metaraft.repair`. Only such a mirror is removed before its renewal if the drive has no space for both the old and the
  new one.

New entries are appended once a second. Routine entries wait for another change, so that an idle drive can spin down. A
base is verified by reading it back, and again every `timings.chunk_scrub_s`. A start reads only the last entries of the
mirror, and continues from there.
"""

from collections.abc import Callable
from pathlib import Path

import trio
from msgspec.structs import replace

from cluster.config import Config, MemberConfig
from cluster.errors import TrilithError, Unavailable
from cluster.idle import (
    IDLE_CHECK_INTERVAL_S,
    is_avoiding_drive_access,
    is_idle,
    sleep_until_next_poll,
    sleep_while_idle,
)
from cluster.mirror_folders import MirrorFolder
from cluster.tasks import move_on_after_unfrozen_time
from metaraft.journal.journal import Journal
from metaraft.mirror.active import INTERVAL_S, ActiveMirrors, MirrorBuildJob
from metaraft.mirror.builder import MirrorBuilder
from metaraft.mirror.drive import MirrorDrive
from metaraft.mirror.host import DRIVE_SCAN_INTERVAL_S, MirrorHost
from metaraft.mirror.inventory import MirrorInventory
from metaraft.mirror.key_copies import KeyCopyKeeper
from metaraft.mirror.pair import MirrorPair
from metaraft.mirror.pair_keeper import PairKeeper
from metaraft.mirror.placement import CandidateDisk, choose_mirror_disk
from metaraft.mirror.renewal import SPARE_SHARE, describe_drive_problem, reason_for_new_base
from metaraft.mirror.second_drive import SecondDriveRule
from metaraft.mirror.synchronous import SynchronousMirror
from metaraft.mirror.writer import MirrorWriter
from metaraft.protocol.messages import Mended, MirrorState, MirrorStatus
from metaraft.snapshot.copier import DatabaseCopier

STOP_TIMEOUT_S = 5.0
"""How long a stopping member waits for the mirror's drive. This is half of the default `shutdown_s`."""


class MirrorKeeper:
    """Keeps one member's mirror up to date, and manages the mirrors on its host's data drives.

    `commit` returns the member's commit index. `has_quorum` returns whether the member is a voter and has a leader.
    `on_change` is called when `has_read_drives`, `newer_mirrors` or the problem of the `pair` may have changed.
    `drive_of` returns the `device` of another member, or "" if that is not known.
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
        drive_of: Callable[[int], str],
    ) -> None:
        """Create the keeper. Blocks on the member's own drive, but accesses no data drive. Raises OSError if that drive
        fails."""
        self._on_change = on_change
        self._copier = copier
        self._has_quorum = has_quorum
        self._last_repair: Mended | None = None
        self._is_stopping = False
        host = self._host = MirrorHost(config, node, journal, copier.store, commit)
        active = self._active = ActiveMirrors(host, on_stop=self._on_mirror_stopped, on_change=self._on_mirror_changed)
        self.pair = MirrorPair(host.folder, lambda: self.synchronous.update())  # noqa: PLW0108 - it is created below
        self.synchronous: SynchronousMirror = SynchronousMirror(
            journal,
            choose=self._choose_awaited_mirror,
            shares_drive=lambda slot: slot == node.slot or drive_of(slot) == host.device,
            is_required=lambda: self.pair.partner is not None,
            refuses_changes=lambda: self.second_drive.refusal() is not None,
            on_failure=active.abandon_failed,
            on_late=self._move_hanging_mirror,
        )
        inventory = self._inventory = MirrorInventory(host, active, self.pair)
        self._key_copies = KeyCopyKeeper(host)
        self._builder = MirrorBuilder(host, active, inventory, copier, self._read_settings)
        self._pairing = PairKeeper(
            host,
            active,
            inventory,
            self.pair,
            self.synchronous,
            place_mirror=self._update_mirror_placement,
            on_change=on_change,
        )
        self.second_drive: SecondDriveRule = SecondDriveRule(
            host, active, self._pairing, self.synchronous, has_had_mirror=self.pair.partner is not None
        )

    def enable_repair_support(self, repaired: Mended | None) -> None:
        """Keep the mirror and the log entries that `metaraft.repair` needs to rebuild a damaged member, and report the
        last such repair (`repaired`) in the status."""
        self._host.supports_repair, self._last_repair = True, repaired

    @property
    def oldest_needed_index(self) -> int:
        """The oldest log index that the metadata mirrors need. Compacting the log beyond it would force a mirror to
        start over with a full copy of the database."""
        if self._host.version is None or self._host.unread:
            return 0
        bases = [copy.index for copy in self._copier.copies if copy.purpose == "a mirror" and copy.step == "copy"]
        return min(
            [*bases, *(writer.end.last_index for writer in self._active.writers)], default=self._host.journal.last_index
        )

    @property
    def device(self) -> str:
        """The id of the member's own drive."""
        return self._host.device

    @property
    def has_read_drives(self) -> bool:
        """Whether each data drive has been checked for mirrors, or has failed."""
        return self._host.has_read_drives

    @property
    def has_all_members(self) -> bool:
        """Whether all members are on this host."""
        return self._host.has_all_members

    @property
    def newer_mirrors(self) -> tuple[str, ...]:
        """The folders of the mirrors that have changes which the member lacks."""
        return self._inventory.newer_mirrors

    def index_retained_for_volume_copies(self, free_bytes: int, bytes_max: int) -> int:
        """Return the index from which the Raft log is retained for the sake of external tools that copy the entire
        volume.

        Such a tool may copy the metadata mirror first, when it lacks the last second of entries, and the journal much
        later. The journal must then still have those entries. `free_bytes` is the free space of the member's drive.

        If the journal grows by more than is retained while the tool runs, the copy can lack the writes of the last
        second before it began. Its status then shows the time up to which it is complete.
        """
        limits = self._host.config.limits
        wanted = max(2 * limits.journal_segment_bytes, limits.journal_tail_bytes or 0)
        if self._host.supports_repair and self._host.has_all_members and self._active.current is not None:
            return self._host.journal.compaction_index_keeping_bytes(min(wanted, bytes_max, free_bytes // SPARE_SHARE))
        return self._host.journal.last_index

    def status(self) -> MirrorStatus:
        awaited = self._inventory.newer.disks_awaiting_mirror_check if self._host.config.mirror.enabled else ()
        missed = tuple(
            one.name for one in self._host.drives.values() if one.name in awaited and one not in self._host.unread
        )
        status = self._current_mirror_status()
        is_unpaired = (
            status.state == "current" and self._pairing.may_pair(self._active.current) and not self.pair.is_complete
        )
        if self.pair.problem:
            status = replace(status, state="failed", problem=self.pair.problem)
        elif is_unpaired:
            status = replace(status, state="starting")
        return replace(
            status,
            awaited=missed,
            is_looking=self._host.version is None or len(missed) < len(awaited),
            is_missing=status.state == "starting" and self._host.version is not None and not self._host.unread,
            is_paired=self.pair.partner is not None,
            refuses_changes=self.second_drive.refusal() is not None,
            is_undecided=status.state == "none"
            and not all(one.device for one in self._host.drives.values() if self._host.is_disk_in_use(one)),
        )

    def _current_mirror_status(self) -> MirrorStatus:
        job, mirror = self._active.job, self._active.current
        building = "" if job is None else job.drive.name
        ahead = self.newer_mirrors
        if mirror is None:
            return MirrorStatus(self._state, self._active.problem, building, ahead, mended=self._last_repair)
        return MirrorStatus(
            self._state,
            self._active.problem,
            building,
            ahead,
            disk=mirror.drive.name,
            folder=str(mirror.folder.path),
            last_index=mirror.end.last_index,
            behind_s=round(mirror.lag_s(self._host.commit()), 3),
            bytes_used=mirror.base_bytes + mirror.end.size,
            verified_ms=int(1000 * mirror.metadata.verified_s),
            shares_drive=self._host.is_members_own_drive(mirror.drive),
            mended=self._last_repair,
        )

    async def run(self) -> None:
        """Maintain the mirror until cancelled. Raises DiskFailed only if the member's own drive fails."""
        async with trio.open_nursery() as self._nursery:
            self._active.nursery = self._nursery
            self._nursery.start_soon(self._builder.scrub_when_due)
            self._nursery.start_soon(self.synchronous.run)
            self._nursery.start_soon(self._pairing.run)
            while True:
                await self._pairing.read_layout()
                await self._read_settings()
                await self._host.read_disk_states()
                await self._key_copies.update_plan()
                self._update_mirror_placement()
                self._pairing.wake()
                await (
                    sleep_until_next_poll
                    if self._active.job or self._active.problem or self.pair.problem or self._state == "starting"
                    else sleep_while_idle
                )(INTERVAL_S)
                self._inventory.newer.forget_disks_except(
                    [one.name for one in self._host.drives.values() if self._host.is_disk_in_use(one)]
                )
                await self._inventory.newer.save()

    async def scrub(self) -> None:
        """Verify the entire mirror, and arrange for its replacement if it is damaged.

        Raises Corrupt (MirrorDamaged) if it is damaged, and Unavailable if it could not be verified.
        """
        await self._builder.scrub()

    async def flush_for_shutdown(self) -> None:
        """Write all committed log entries to the metadata mirror, followed by a SEAL record that confirms them, for a
        clean stop.

        If the first mirror is still being created, wait a limited time for it.
        """
        with move_on_after_unfrozen_time(STOP_TIMEOUT_S):
            await self._read_settings()
            self._update_mirror_placement()
            self._is_stopping = True
            while self._active.current is None and self._active.job is not None:
                await self._host.changed.wait()
            if self._active.job is not None:
                self._active.job.scope.cancel()
            if (mirror := self._active.current) is not None:
                try:
                    await mirror.catch_up(self._host.commit(), self._host.setup, seal=True)
                except (TrilithError, OSError) as error:
                    self._active.record_drive_failure(mirror.drive, error)
            await self._pairing.record_mirrored_index()

    # ---- decisions

    async def _read_settings(self) -> None:
        is_first = self._host.version is None
        added = await self._host.read_settings([one.drive for one in (self._active.job, self._active.current) if one])
        if is_first:
            self._inventory.newer.mark_disks_unchecked_for_mirrors([one.name for one in added])
        for drive in added:
            self._nursery.start_soon(self._monitor_drive, drive)

    @property
    def _state(self) -> MirrorState:
        if not self._host.config.mirror.enabled:
            return "off"
        if self._active.current is not None:
            return "current"
        if self._host.version is not None and not self._host.unread and not self._candidate_drives():
            return "none"
        return "failed" if self._active.problem else "starting"

    def _candidate_drives(self) -> list[MirrorDrive]:
        found = [
            one
            for one in self._host.drives.values()
            if self._host.may_store_mirror(one) and self._host.disk_state(one) == "active"
        ]
        if (partner := self.pair.partner) and partner.mirror:  # another mirror would replace the complete one
            return [one for one in found if one.name == partner.disk]
        if partner and not self.pair.has_checked_old_member:
            found = [one for one in found if one.name != partner.disk]
        farthest = max(map(self._host.failure_independence_rank, found), default=0)
        return [one for one in found if self._host.failure_independence_rank(one) == farthest]

    def _update_mirror_placement(self) -> None:
        candidates, mirror, job = self._candidate_drives(), self._active.current, self._active.job
        if job is not None:
            if job.drive not in candidates:
                job.scope.cancel()
        elif self._host.unread or self._is_stopping:
            return
        elif not candidates:
            self._active.problem = ""
            if mirror and (
                not self._host.may_store_mirror(mirror.drive) or self._host.disk_state(mirror.drive) == "removed"
            ):
                self._active.stop_writing(mirror)
        elif self._has_quorum() and self._host.store.applied > 0:
            self._choose_drive_and_build_mirror(candidates)

    def _choose_drive_and_build_mirror(self, candidates: list[MirrorDrive]) -> None:
        mirror = self._active.current
        reason = "missing" if mirror is None else reason_for_new_base(self._host, mirror)
        kept = mirror.drive if mirror is not None and not reason else None
        obstacles = {one: describe_drive_problem(self._host, one, for_base=one is not kept) for one in candidates}
        options = [
            CandidateDisk(
                str(one.folder), one.device, self._host.slots_with_mirror_on_drive(one), obstacles.get(one) == ""
            )
            for one in self._host.drives.values()
        ]
        chosen = choose_mirror_disk(
            self._host.slot, self._host.local_slots, options, "" if mirror is None else str(mirror.drive.folder)
        )
        drive = None if chosen is None else self._host.drives[Path(chosen)]
        is_too_early = drive is not None and self._inventory.newer.is_disk_unchecked_for_mirrors(drive.name)
        if is_too_early or (mirror is None and any(map(self._inventory.has_resumable_mirror, candidates))):
            self._host.wake_drive_monitors()
        elif drive is not None and drive is not kept:
            folder = MirrorFolder.new(drive.folder, self._host.config.cluster_id, self._host.slot)
            self._active.job = MirrorBuildJob(drive, folder, trio.CancelScope())
            self._nursery.start_soon(self._builder.build, self._active.job, reason or "moved")
        elif (
            mirror is not None
            and reason
            and mirror.drive in candidates
            and self._must_delete_before_replacement(mirror)
        ):
            self._inventory.in_the_way = mirror.folder
            self._inventory.useless.add(mirror.folder)
            self._active.stop_writing(mirror)
        elif mirror is None or reason or mirror.drive not in candidates:
            self._active.problem = obstacles[candidates[0]]
        else:
            self._active.problem = ""

    def _must_delete_before_replacement(self, mirror: MirrorWriter) -> bool:
        """Return whether this metadata mirror must be deleted to make space for a new mirror on the member's own drive.

        If it were not replaced, the log entries appended to it would eventually fill that drive.
        """
        drive, size = mirror.drive, mirror.base_bytes + mirror.end.size
        return self._host.is_members_own_drive(drive) and not describe_drive_problem(
            self._host, drive, for_base=True, freed_bytes=size
        )

    # ---- the mirror that commits wait for

    def _choose_awaited_mirror(self) -> MirrorWriter | None:
        mirror = self._active.current
        if self.pair.partner is not None:
            return mirror if self.pair.may_commit_with(mirror) else None
        return mirror if mirror is not None and not self._host.is_members_own_drive(mirror.drive) else None

    def _on_mirror_stopped(self, mirror: MirrorWriter) -> None:
        self._builder.cancel_scrub()
        self.synchronous.abandon_write(mirror)
        self._pairing.wake()

    def _on_mirror_changed(self) -> None:
        self.second_drive.record_mirrors()
        self.synchronous.update()
        self._pairing.wake()

    def _move_hanging_mirror(self, mirror: MirrorWriter) -> None:
        """Give up a mirror that keeps commits waiting for too long, if another drive can store a mirror."""
        if any(one.device != mirror.drive.device for one in self.second_drive.working_drives()):
            self._active.abandon_failed(mirror, Unavailable("DriveHangs", f"the drive of {mirror.drive.folder} hangs"))

    # ---- monitoring the drives

    async def _monitor_drive(self, drive: MirrorDrive) -> None:
        """Monitor a drive and its mirrors, until it has been removed from the configuration and has no mirror of this
        member."""
        while self._host.is_configured(drive) or self._host.slot in self._host.slots_with_mirror_on_drive(drive):
            changed, mirror = self._host.changed, self._active.current
            await drive.rescan()
            folders = drive.known_mirror_folders
            self.second_drive.record_mirrors()
            if mirror is self._active.current and mirror and mirror.drive is drive and mirror.folder not in folders:
                self._active.abandon_failed(
                    mirror,
                    OSError(f"the mirror {mirror.folder.path} has disappeared" if drive.last_scan else drive.problem),
                )
            try:
                for fitting in await self._inventory.find_resumable_mirrors(drive, folders):
                    await self._inventory.maybe_resume_mirror(fitting)
                if drive in self._host.unread:
                    self._host.unread.discard(drive)
                    self._on_mirror_changed()
                self._on_change()
                await self._key_copies.update_drive(drive)
                await self._inventory.persist_newer_mirror_flags(drive)
                await self._inventory.remove_stale_mirrors(drive, folders, lambda: self._state, self._has_quorum)
            except (TrilithError, OSError) as error:
                self._active.record_drive_failure(drive, error)
                self._host.unread.discard(drive)
            self._on_change()
            is_quiet = is_idle() and self._host.is_members_own_drive(drive)
            pause_s = IDLE_CHECK_INTERVAL_S if is_quiet else DRIVE_SCAN_INTERVAL_S
            # Clients write again as soon as there is space, so the mirror must continue within its usual lag.
            with trio.move_on_after(INTERVAL_S if drive.awaits_space else pause_s):
                await changed.wait()
            while is_avoiding_drive_access() and drive.is_usable and not self._active.problem and not changed.is_set():
                await sleep_while_idle(1)  # a process that is asleep need not be idle
        self._host.unread.discard(self._host.drives.pop(drive.folder))
