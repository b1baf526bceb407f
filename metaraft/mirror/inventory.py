"""Compares the mirrors on a host's drives with the member's journal, to continue, keep or remove each of them.

* A mirror with changes that the member lacks is **ahead**, and is never removed (`metaraft.mirror.newer_state`).
* Other mirrors are removed only once this member has an up-to-date mirror, or should not have one.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from cluster.errors import Corrupt, Refused
from cluster.keep_marks import clear_no_erase_markers, set_no_erase_marker
from cluster.log import get_logger
from cluster.mirror_folders import MirrorFolder
from metaraft.mirror.active import ActiveMirrors
from metaraft.mirror.drive import CONTINUE_FAILURES_MAX, REMOVAL_TIMEOUT_S, MirrorDrive
from metaraft.mirror.host import MirrorHost
from metaraft.mirror.newer_state import NewerMirrorTracker
from metaraft.mirror.pair import MirrorPair
from metaraft.mirror.reader import Mirror
from metaraft.mirror.writer import (
    MirrorWriter,
    read_stored_mirror,
)
from metaraft.protocol.messages import MirrorState
from metaraft.raft.history import Landmark, fingerprint_log_entry, histories_conflict
from metaraft.raft.log import Entry
from metaraft.storage.applier import translate_disk_errors

_log = get_logger("mirror")


class MirrorInventory:
    """What one member has found out about the mirrors on its host's drives."""

    def __init__(self, host: MirrorHost, active: ActiveMirrors, pair: MirrorPair) -> None:
        """Blocks on the member's own drive."""
        self._host = host
        self._active = active
        self._pair = pair
        self.newer = NewerMirrorTracker(host.folder, host.journal.last_index)
        self.ahead: set[MirrorFolder] = set()
        self.useless: set[MirrorFolder] = set()
        """The mirrors to which no more log entries can be appended."""
        self.in_the_way: MirrorFolder | None = None
        """A mirror that must be removed before its successor is built."""
        # Mirrors whose entries conflict with the member's log, so they permanently count as newer than the member.
        self._of_other_history: set[MirrorFolder] = set()
        self._marked: dict[MirrorDrive, tuple[bool, set[int]]] = {}

    @property
    def newer_mirrors(self) -> tuple[str, ...]:
        """The folders of the mirrors that have changes which the member lacks."""
        existing = (one for drive in self._host.drives.values() for one in drive.known_mirror_folders)
        found = {*self.newer.mirrors_newer_than_member, *(str(one.path) for one in existing if one in self.ahead)}
        return tuple(sorted(found))

    def has_resumable_mirror(self, drive: MirrorDrive) -> bool:
        return (
            drive.is_usable
            and drive.failures < CONTINUE_FAILURES_MAX
            and any(map(self._is_interrupted_own_mirror, drive.known_mirror_folders))
        )

    def own_mirrors_on(self, drive: MirrorDrive) -> list[MirrorFolder]:
        """Return the member's published mirrors on a drive, except those that are newer than the member."""
        folders = drive.known_mirror_folders
        return [one for one in folders if self._host.is_own_mirror(one) and not (one.is_partial or one in self.ahead)]

    async def find_resumable_mirrors(self, drive: MirrorDrive, folders: Sequence[MirrorFolder]) -> list[MirrorWriter]:
        """Compare the interrupted mirrors on a drive with the journal, and return those that can be continued."""
        found = [
            await self._compare_mirror_with_journal(drive, one)
            for one in folders
            if drive.is_usable and self._is_interrupted_own_mirror(one)
        ]
        before = self.newer.mirrors_newer_than_member
        for folder in self.ahead.intersection(folders) - self._of_other_history if drive.is_usable else ():
            await self._clear_newer_flag_if_caught_up(drive, folder)
        if drive.is_usable:
            self.newer.record_drive_mirrors_checked(
                drive.name, [one.path for one in drive.known_mirror_folders if one in self.ahead]
            )
            if self.newer.is_disk_unchecked_for_mirrors(drive.name):
                await self.newer.save()
        if self.newer.mirrors_newer_than_member != before:
            self._host.wake_drive_monitors()
        return [] if self.newer.is_disk_unchecked_for_mirrors(drive.name) else [one for one in found if one]

    async def maybe_resume_mirror(self, mirror: MirrorWriter) -> None:
        drive, folder, index = mirror.drive, mirror.folder, mirror.end.last_index
        is_wanted = self._pair.partner is None or self._pair.partner.mirror in ("", folder.random)
        if (
            self._active.current is None
            and is_wanted
            and self._host.may_store_mirror(drive)
            and self._host.disk_state(drive) != "removed"
        ):
            if self._is_from_earlier_run(folder, mirror.header.incarnation) and not self._host.is_members_own_drive(
                drive
            ):
                self.newer.record_matching_mirror()
            await mirror.truncate_torn_write()
            self._active.written.add(folder.random)
            await mirror.catch_up(self._host.commit(), self._host.setup)
            if self._active.current is None:
                self._active.start_writing(mirror)
                self._active.make_current(mirror)
                _log.info("mirror_continued", disk=drive.name, index=index)

    async def persist_newer_mirror_flags(self, drive: MirrorDrive) -> None:
        cluster_id = self._host.config.cluster_id
        if not self._host.unread:
            await self.newer.save()
        if drive.is_usable and self._marked.get(drive) != (
            wanted := (bool(self.newer.mirrors_newer_than_member), self._host.local_slots)
        ):
            if self.newer.mirrors_newer_than_member:
                await drive.run_in_thread(set_no_erase_marker, drive.folder, cluster_id, self._host.slot)
            else:
                await drive.run_in_thread(
                    clear_no_erase_markers, drive.folder, cluster_id, self._host.local_slots - {self._host.slot}
                )
            self._marked[drive] = wanted

    async def remove_stale_mirrors(
        self,
        drive: MirrorDrive,
        folders: Sequence[MirrorFolder],
        state: Callable[[], MirrorState],
        has_quorum: Callable[[], bool],
    ) -> None:
        """Remove those of a drive's `folders` that nobody needs. Raises OSError or Unavailable if the drive fails."""
        for folder in folders:
            if drive.is_usable and self._should_delete_mirror(folder, state(), has_quorum=has_quorum()):
                await drive.run_in_thread(folder.remove, extra_s=REMOVAL_TIMEOUT_S)
                self.useless.discard(folder)
                self._active.written.discard(folder.random)
                _log.info("mirror_removed", folder=str(folder.path))
                await drive.rescan()

    async def _clear_newer_flag_if_caught_up(self, drive: MirrorDrive, folder: MirrorFolder) -> None:
        """Stop treating a metadata mirror as newer than its member, once the other members have resent the log entries
        that the member had lost and the mirror still had."""
        with suppress(Corrupt, Refused, OSError):  # a damaged mirror is kept, because a recovery may need it
            _, last = await drive.run_in_thread((mirror := Mirror.from_folder(folder)).read_last_record)
            if last.index > self._host.store.applied:
                return
            known = [one for one in self._host.store.landmarks if one.digest and one.entry <= last.index]
            fits = known and not self._has_conflicting_history(Landmark(last.index, last.term), None)
            if fits and await drive.run_in_thread(mirror.contains_entry, known[-1], extra_s=REMOVAL_TIMEOUT_S):
                self.ahead.remove(folder)
                self.useless.add(folder)
                return
        self._of_other_history.add(folder)

    async def _compare_mirror_with_journal(self, drive: MirrorDrive, folder: MirrorFolder) -> MirrorWriter | None:
        try:
            mirror = MirrorWriter(
                drive, folder, await drive.run_in_thread(read_stored_mirror, folder), self._host.journal
            )
        except Corrupt, Refused, OSError:
            index = 0
            # Even a damaged mirror may have entries that the member lacks, which a recovery can salvage.
            with suppress(Corrupt, OSError):
                header, last = await drive.run_in_thread(Mirror.from_folder(folder).read_last_record)
                index = last.index * self._is_from_earlier_run(folder, header.incarnation)
            (
                self.ahead if self.newer.is_mirror_newer_than_member(drive.name, folder.path, index) else self.useless
            ).add(folder)
            raise
        _, index, term = mirror.end
        is_earlier = self._is_from_earlier_run(folder, mirror.header.incarnation)
        is_foreign = self._has_conflicting_history(
            Landmark(index, term), await drive.run_in_thread(Mirror.from_folder(folder).read_last_data_entry)
        )
        is_ahead = is_earlier and (is_foreign or self.newer.is_mirror_newer_than_member(drive.name, folder.path, index))
        if is_ahead and not mirror.metadata.is_ahead and await self._is_only_last_write_ahead(drive, folder):
            self.useless.add(folder)
        elif is_ahead or mirror.metadata.is_ahead:
            # The member's folder was reset to an older state, or either the member or the mirror is from a diverged
            # copy (a fork) of the cluster. The mirror may have the only copy of some changes.
            self.ahead.add(folder)
            await mirror.update_metadata(is_ahead=True)
        elif self._host.journal.term_at(index) != term or is_foreign:
            self.useless.add(folder)
        else:
            return mirror
        return None

    async def _is_only_last_write_ahead(self, drive: MirrorDrive, folder: MirrorFolder) -> bool:
        """Return whether a sole voter's mirror has merely won the race with the journal before a crash.

        No commit followed that write. The member adopts it at its start, unless the drive was missing then
        (`metaraft.repair.last_write`).
        """
        last = await drive.run_in_thread(Mirror.from_folder(folder).read_last_write)
        is_lost = partial(self.newer.is_mirror_newer_than_member, drive.name, folder.path)
        was_awaited = self._pair.partner is not None or not self._host.is_members_own_drive(drive)
        if last is None or not (self._host.is_only_member and was_awaited) or is_lost(last.before.entry):
            return False
        shared = [one for one in last.entries if not is_lost(one.index)]
        data = next((one for one in reversed(shared) if one.data), last.earlier)
        end = Landmark(shared[-1].index, shared[-1].term) if shared else last.before
        return len(shared) < len(last.entries) and not self._has_conflicting_history(end, data)

    def _has_conflicting_history(self, end: Landmark, last_data: Entry | None) -> bool:
        """Return whether a mirror's last entries conflict with the entries that this member has committed."""
        commit = self._host.commit()
        own = [
            *self._host.store.landmarks,
            *(Landmark(at, self._host.journal.term_at(at) or 0) for at in (commit, end.entry) if at <= commit),
        ]
        if last_data is None:
            return histories_conflict(own, [end])
        # Compare the entry's data as well as its index and term, because a diverged copy (a fork) of the cluster may
        # use the same index and term.
        if self._host.journal.term_at(last_data.index) == last_data.term:
            # Reading an applied log entry can fail, because it may be damaged, or log compaction may be removing it at
            # this moment.
            with translate_disk_errors(), suppress(Corrupt, IndexError):
                own.append(fingerprint_log_entry(self._host.journal.entry(last_data.index)))
        return histories_conflict(own, [end, fingerprint_log_entry(last_data)])

    def _is_from_earlier_run(self, folder: MirrorFolder, incarnation: str) -> bool:
        """Return whether the mirror was written by an earlier run of this same member."""
        return incarnation == self._host.journal.incarnation and folder.random not in self._active.written

    def _is_interrupted_own_mirror(self, folder: MirrorFolder) -> bool:
        """Return whether the folder has a mirror of this member that is not being written, and that may be
        continued."""
        is_excluded = (
            folder.is_partial or folder in self.useless or folder in self.ahead or self._active.is_being_written(folder)
        )
        return self._host.is_own_mirror(folder) and not is_excluded

    def _should_delete_mirror(self, folder: MirrorFolder, state: MirrorState, *, has_quorum: bool) -> bool:
        is_own = self._host.is_own_mirror(folder)
        if self._active.is_being_written(folder):
            return False
        if is_own and (folder.is_partial or folder == self.in_the_way or state == "off"):
            return True
        if state in ("starting", "failed") or not has_quorum or folder in self.ahead:
            return False
        if (
            folder.cluster_id != self._host.config.cluster_id
        ):  # another cluster's mirror may be needed to repeat a recovery
            return not self._host.is_paused
        return is_own or state == "off" or folder.slot not in self._host.local_slots
