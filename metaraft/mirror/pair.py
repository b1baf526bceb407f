"""Pairs the only member of a two-drive server with its mirror, so that either drive alone has all that was committed.

Two drives cannot form a majority, and neither knows whether the other is dead or only absent. So a change needs both
drives, and a read needs either one. `metaraft.mirror.pair_records` has the files.

* The member records its **partner** before it marks the mirror as **complete**, and removes the mark before it forgets
  the partner. While it has a partner, it commits only what the mirror has synced.
* Without that mirror, the member serves reads and refuses changes. It accepts changes again once it continues the
  mirror, or has removed the mark on the partner's drive, as after damage or on a full drive.
* It also accepts changes once the operator has replaced or removed the partner's drive, or once it has other members.
  A failover refuses a mirror whose log lists other members.
* A member that a failover has built (`metaraft.repair.failover`) has the old member's drive as its partner. It deletes
  the old member before it accepts a change, so a drive that returns never leads. It first builds a mirror there, so
  that this drive always has the metadata.
* A mirror loses entries if its drive loses writes, or is restored from an image. So the member records how far its
  mirror has come. If the old member proves that the new one lacks changes, it is kept, and nothing is served.

So a server that starts with either drive alone serves reads, also with the old member's drive after a failover. With
two members of which neither has replaced the other, it refuses to start.

A write that was in progress when a drive failed has an unknown outcome, and may be on one drive only. A member that
starts alone must commit it, because it may have been acknowledged. So a client can read such a write, and lose it if
the drives then swap roles without ever running together.
"""

import shutil
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import trio

from cluster.config import Config
from cluster.disk import sync_directory
from cluster.errors import Refused, TrilithError
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.server_layout import read_layout
from cluster.local.standby import is_standby
from cluster.log import get_logger
from cluster.mirror_folders import MirrorFolder
from cluster.work_folder import server_folders
from metaraft.mirror.drive import REMOVAL_TIMEOUT_S, MirrorDrive, error_message
from metaraft.mirror.pair_records import (
    NEWER_MEMBER,
    Partner,
    mark_complete,
    newer_member_error,
    read_lineage,
    read_partner,
    record_mirrored_index,
    unmark_complete,
    write_partner,
)
from metaraft.mirror.writer import MirrorWriter

_log = get_logger("mirror")


class PairLayout(NamedTuple):
    """The disks on the member's drive and on the other drive, which are empty unless the server needs a pair. `leaving`
    has the nodes that the operator is removing."""

    member_disk: str = ""
    mirror_disk: str = ""
    leaving: tuple[str, ...] = ()


def read_pair_layout(config: Config, member: str) -> PairLayout:
    """Return whether the host is a server whose two drives both have all objects, and its disks. Blocks.

    Such a server cannot store chunks without one of the drives either. A standby needs no pair, because its mirror
    lacks the primary's metadata.
    """
    if not (folders := server_folders(config.base)) or is_standby(config.base):
        return PairLayout()
    layout = read_layout(config)
    own, other = (
        [
            node.name
            for node in config.chunkd
            for one in folders
            if node.name in one.nodes and (member in one.nodes) == side
        ]
        for side in (True, False)
    )
    is_mirrored = config.mirror.enabled and config.copies > 1 and not (layout.without_objects or layout.leaving)
    if is_mirrored and (len(folders), len(own), len(other)) == (2, 1, 1) and not is_reachable_by_other_hosts(config):
        return PairLayout(own[0], other[0])
    return PairLayout(leaving=layout.leaving)


class MirrorPair:
    """The pairing of the member in `folder` with its mirror. `on_change` is called when commits must wait for another
    mirror, or for none."""

    def __init__(self, folder: Path, on_change: Callable[[], None]) -> None:
        """Read the member's partner. Blocks. Raises OSError if the member's drive fails."""
        self._folder = folder
        self._on_change = on_change
        self.partner = read_partner(folder)
        self.is_complete = False
        """Whether this process has marked the partner's mirror as complete."""
        self.problem = ""
        """Why the member can neither use its partner nor do without it. Empty until it has tried both."""
        self.outdated_by = ""
        """Why the member is known to lack acknowledged changes, or the empty string."""
        self.has_checked_old_member = False
        """Whether the drive that has returned after a failover was found to have no changes of its own."""
        self._recorded_index = 0
        self._has_no_rival = False  # whether the partner's drive was found to have no member of its own
        self._unmarked: set[MirrorFolder] = set()

    def is_with(self, mirror: MirrorWriter | None) -> bool:
        return mirror is not None and self.partner == Partner(mirror.drive.name, mirror.folder.random)

    def may_commit_with(self, mirror: MirrorWriter | None) -> bool:
        return self._has_no_rival and self.is_with(mirror)

    async def complete(self, mirror: MirrorWriter, member_disk: str, commit: Callable[[], int]) -> None:
        """Make the mirror's disk the partner, if it is not yet, and mark the mirror as complete.

        Raises OSError or Unavailable if a drive fails, and Refused (OtherMember) if the mirror's drive has a member.
        """
        await self._delete_replaced_member(mirror.drive)
        if self.partner is None:
            partner = Partner(mirror.drive.name, mirror.folder.random)
            await trio.to_thread.run_sync(write_partner, self._folder, partner)
            self.partner = partner
        self._has_no_rival, self.problem = True, ""
        self._on_change()
        self._unmarked.discard(mirror.folder)
        await mirror.catch_up(commit(), b"", flush=True)
        if not mirror.is_sealed:
            await mirror.drive.run_in_thread(mark_complete, mirror.folder, member_disk)
            self.is_complete = True
            _log.info("mirror_paired", disk=mirror.drive.name)

    async def release(self, drive: MirrorDrive | None, mirrors: Collection[MirrorFolder], *, is_forced: bool) -> None:
        """Make sure that the partner's `drive`, which has these `mirrors` of the member, cannot serve alone, and forget
        the partner. A failure sets `problem`, unless the release `is_forced`."""
        self.is_complete = False
        try:
            if drive is not None:
                await self._release_drive(drive, mirrors, is_forced=is_forced)
            await trio.to_thread.run_sync(write_partner, self._folder, None)
        except (TrilithError, OSError) as error:
            self.problem = error_message(error)
            return
        self.partner, self.problem, self._has_no_rival = None, "", False
        _log.info("mirror_released")
        self._on_change()

    async def check_old_member(self, drive: MirrorDrive) -> None:
        """Check whether the drive that has returned after a failover may get a mirror. Sets `problem` in any case."""
        try:
            await self._find_replaced_members(drive)
            self.has_checked_old_member, self.problem = True, f"{drive.name} is back, and is getting the metadata"
        except (TrilithError, OSError) as error:
            self.has_checked_old_member, self.problem = False, error_message(error)

    async def record_progress(self, index: int) -> None:
        """Record that the partner's mirror has synced all entries up to the committed entry `index`."""
        if self.partner is not None and index > self._recorded_index:
            with suppress(OSError):  # the next call tries again
                await trio.to_thread.run_sync(
                    record_mirrored_index, self._folder, self.partner, index, abandon_on_cancel=True
                )
                self._recorded_index = index

    async def unmark_other_mirrors(self, drive: MirrorDrive, mirrors: Collection[MirrorFolder]) -> None:
        """Remove the mark from the mirrors that commits do not wait for, as on an old drive that has returned."""
        for one in {*mirrors} - self._unmarked:
            if self.partner is None or self.partner.mirror != one.random:
                with suppress(TrilithError, OSError):  # the next call tries again
                    await drive.run_in_thread(unmark_complete, one)
                    self._unmarked.add(one)

    async def _release_drive(self, drive: MirrorDrive, mirrors: Collection[MirrorFolder], *, is_forced: bool) -> None:
        with suppress(*(TrilithError, OSError) * is_forced):
            await self._delete_replaced_member(drive)
            for one in mirrors:
                await drive.run_in_thread(unmark_complete, one)

    async def _delete_replaced_member(self, drive: MirrorDrive) -> None:
        replaced = await self._find_replaced_members(drive)
        await drive.run_in_thread(_delete_members, replaced, extra_s=REMOVAL_TIMEOUT_S)

    async def _find_replaced_members(self, drive: MirrorDrive) -> set[Path]:
        try:
            return await drive.run_in_thread(_find_replaced_members, self._folder, drive.resolved)
        except Refused as error:
            if error.code == NEWER_MEMBER:
                self.outdated_by = error.message
            raise


def _find_replaced_members(own: Path, disk: Path) -> set[Path]:
    """Return the folders in and beside a disk's folder that may have the member that the member in `own` has replaced.

    Raises Refused (NewerMember, OtherMember) if any other copy of the member is there, and OSError if the drive fails.
    """
    folders = {disk / own.name, disk.parent / own.name} - {own}
    for other in filter(_has_files, folders):
        theirs, ours = read_lineage(other), read_lineage(own)
        if theirs.is_newer_than(ours):
            raise newer_member_error(other.parent, own.parent)
        if not theirs.is_replaced_by(ours):
            raise Refused("OtherMember", f"{other} has another copy of the member")
    return folders


def _delete_members(folders: Collection[Path]) -> None:
    for folder in folders:
        aside = folder.with_name(f".{folder.name}.replaced")
        shutil.rmtree(aside, ignore_errors=True)
        if _has_files(folder):
            folder.rename(aside)
            _log.info("replaced_member_deleted", folder=str(folder))
        sync_directory(folder.parent)  # also covers a rename by an attempt that failed
        shutil.rmtree(aside, ignore_errors=True)


def _has_files(folder: Path) -> bool:
    return folder.is_dir() and any(folder.iterdir())
