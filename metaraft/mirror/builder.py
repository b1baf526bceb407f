"""Writes and verifies a new base for a mirror, and scrubs the current mirror.

While a new base is written and verified, which may take hours, the old mirror still gets all entries.
"""

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from cluster.errors import Corrupt, TrilithError, Unavailable
from cluster.idle import (
    sleep_while_idle,
    wait_until_drives_in_use,
)
from cluster.limits import DRIVE_GIVE_UP_S
from cluster.log import get_logger
from cluster.mirror_folders import MirrorFolder
from metaraft.mirror.active import ActiveMirrors, MirrorBuildJob
from metaraft.mirror.drive import MirrorDrive
from metaraft.mirror.host import DRIVE_SCAN_INTERVAL_S, MirrorHost
from metaraft.mirror.inventory import MirrorInventory
from metaraft.mirror.reader import BASE, Mirror
from metaraft.mirror.verification import limit_child_processes, verify_mirror, verify_mirror_in_child
from metaraft.mirror.writer import (
    MirrorWriter,
    create_mirror_folder,
    create_mirror_log,
)
from metaraft.snapshot.copier import THREAD_BYTES_MAX, DatabaseCopier, DatabaseCopy
from metaraft.snapshot.snapshot_file import SnapshotInfo

_log = get_logger("mirror")


class MirrorBuilder:
    """Builds and scrubs one member's mirrors. `read_settings` brings the host's settings up to date."""

    def __init__(
        self,
        host: MirrorHost,
        active: ActiveMirrors,
        inventory: MirrorInventory,
        copier: DatabaseCopier,
        read_settings: Callable[[], Awaitable[None]],
    ) -> None:
        self._host = host
        self._active = active
        self._inventory = inventory
        self._copier = copier
        self._read_settings = read_settings
        self._scrubbing = trio.Lock()
        self._scrub_scope = trio.CancelScope()

    def cancel_scrub(self) -> None:
        self._scrub_scope.cancel()

    async def build(self, job: MirrorBuildJob, reason: str) -> None:
        """Build the mirror of `job` and make it the current one, or record the failure of its drive."""
        drive, folder, scope = job
        began, mirror = trio.current_time(), None
        _log.info("mirror_base_started", disk=drive.name, reason=reason)
        try:
            with scope, self._copier.begin_copy("a mirror") as copy:
                first_index = copy.index
                snapshot = await self._copy_database_to_mirror(copy, drive, folder)
                log_position = (
                    self._host.journal.incarnation,
                    snapshot.index,
                    self._host.journal.term_at(snapshot.index) or 0,
                )
                stored = await drive.run_in_thread(create_mirror_log, folder, *log_position, snapshot.size)
                self._active.start_writing(mirror := MirrorWriter(drive, folder, stored, self._host.journal))
                on_bytes = copy.begin_progress_step("check", snapshot.size)
                if self._host.is_members_own_drive(drive) and snapshot.size <= THREAD_BYTES_MAX:
                    await drive.run_in_thread(verify_mirror, Mirror.from_folder(folder), snapshot)
                else:
                    async with limit_child_processes(self._host.config):
                        await verify_mirror_in_child(Mirror.from_folder(folder), snapshot, on_bytes)
                if (old := self._active.current) is not None and copy.has_changes:
                    # Ignore the error here, because the task that writes the old mirror will hit and report it too.
                    with suppress(TrilithError, OSError):
                        await old.catch_up(self._host.commit(), self._host.setup)
                if copy.has_changes and (old is None or old.may_have_erased_data_between(first_index, snapshot.index)):
                    # Free pages in the mirror's new copy of the database may still contain the erased data.
                    await mirror.update_metadata(erased_s=time.time())
                await self._read_settings()
                await mirror.catch_up(self._host.commit(), self._host.setup)
                await self._publish_mirror(mirror)
                _log.info("mirror_base_written", disk=drive.name, index=snapshot.index, bytes=snapshot.size)
                if self._active.current is not None:
                    self._active.stop_writing(self._active.current)
                self._active.make_current(mirror)
        except (TrilithError, OSError) as error:
            self._active.record_drive_failure(drive, error, trio.current_time() - began)
        if mirror is not None and mirror is not self._active.current:
            self._active.stop_writing(mirror)
        self._active.job = None
        self._host.wake_drive_monitors()

    async def scrub(self) -> None:
        """Verify the entire mirror, and arrange for its replacement if it is damaged.

        Raises Corrupt (MirrorDamaged) if it is damaged, and Unavailable if it could not be verified.
        """
        async with self._scrubbing:
            if (mirror := self._active.current) is not None:
                with trio.CancelScope() as self._scrub_scope:
                    try:
                        async with limit_child_processes(self._host.config):
                            await verify_mirror_in_child(Mirror.from_folder(mirror.folder))
                        return await mirror.update_metadata(verified_s=time.time())
                    except Corrupt as error:
                        self._inventory.useless.add(mirror.folder)
                        with suppress(TrilithError, OSError):
                            await mirror.update_metadata(damage=error.message)
                        self._active.abandon_failed(mirror, error)
                        raise
                    except (TrilithError, OSError) as error:
                        self._active.abandon_failed(mirror, error)
        raise Unavailable("NotVerified", self._active.problem or "the mirror was replaced while it was being verified")

    async def scrub_when_due(self) -> None:
        while True:
            await sleep_while_idle(DRIVE_SCAN_INTERVAL_S)
            await wait_until_drives_in_use()
            mirror, interval_s = self._active.current, self._host.config.timings.chunk_scrub_s
            if mirror is not None and abs(time.time() - mirror.metadata.verified_s) >= interval_s > 0:
                with suppress(TrilithError):  # the error is already logged and shown in the status
                    await self.scrub()

    async def _copy_database_to_mirror(
        self, copy: DatabaseCopy, drive: MirrorDrive, folder: MirrorFolder
    ) -> SnapshotInfo:
        await drive.run_in_thread(create_mirror_folder, folder)
        if self._host.is_members_own_drive(drive) and self._host.store.tree_bytes <= THREAD_BYTES_MAX:
            return await copy.write_to_file(folder.path / BASE)
        async with limit_child_processes(self._host.config):
            return await copy.write_to_file(folder.path / BASE, hang_s=DRIVE_GIVE_UP_S)

    async def _publish_mirror(self, mirror: MirrorWriter) -> None:
        self._scrub_scope.cancel()
        async with self._scrubbing:
            if (old := self._active.current) is None or old.drive is not mirror.drive:
                await mirror.publish()
                return await trio.lowlevel.checkpoint_if_cancelled()
            try:
                await mirror.publish_in_place_of(old)
                await trio.lowlevel.checkpoint_if_cancelled()
            finally:
                # After a failure, the folder has either the old or the new metadata mirror, and writing later resumes
                # on whichever it has.
                self._active.stop_writing(old)
