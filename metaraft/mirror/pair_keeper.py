"""Decides when the only member of a two-drive server pairs with its mirror, and when it releases its partner.

`metaraft.mirror.pair` has the rules and the steps.
"""

from collections.abc import Callable

import trio

from cluster.errors import TrilithError
from cluster.idle import (
    is_idle,
)
from cluster.work_folder import is_work_folder
from metaraft.mirror.active import ActiveMirrors
from metaraft.mirror.drive import CONTINUE_FAILURES_MAX, MirrorDrive, error_message
from metaraft.mirror.host import MirrorHost
from metaraft.mirror.inventory import MirrorInventory
from metaraft.mirror.pair import MirrorPair, PairLayout, read_pair_layout
from metaraft.mirror.pair_records import Partner
from metaraft.mirror.renewal import describe_drive_problem
from metaraft.mirror.synchronous import SynchronousMirror
from metaraft.mirror.writer import (
    MirrorWriter,
)


class PairKeeper:
    """Keeps a member's `MirrorPair` in step with its mirror and with the server's layout.

    `place_mirror` starts a new mirror if one is due. `on_change` is called after each round.
    """

    def __init__(
        self,
        host: MirrorHost,
        active: ActiveMirrors,
        inventory: MirrorInventory,
        pair: MirrorPair,
        synchronous: SynchronousMirror,
        *,
        place_mirror: Callable[[], None],
        on_change: Callable[[], None],
    ) -> None:
        self._host = host
        self._active = active
        self._inventory = inventory
        self._pair = pair
        self._synchronous = synchronous
        self._place_mirror = place_mirror
        self._on_change = on_change
        self._is_due = trio.Event()
        self.layout = PairLayout()

    def wake(self) -> None:
        self._is_due.set()

    async def read_layout(self) -> None:
        if is_work_folder(self._host.config.base):
            self.layout = await trio.to_thread.run_sync(read_pair_layout, self._host.config, self._host.name)

    def may_pair(self, mirror: MirrorWriter | None) -> bool:
        return mirror is not None and mirror.drive.name == self.layout.mirror_disk and self._host.is_only_member

    async def run(self) -> None:
        while True:
            await self._is_due.wait()
            self._is_due = trio.Event()
            mirror, pair = self._active.current, self._pair
            if pair.partner is not None and not (pair.is_with(mirror) and self.may_pair(mirror)):
                await self._maybe_release_partner(pair.partner)
            if mirror is self._active.current and mirror is not None and self.may_pair(mirror):
                await self._maybe_complete_pair(mirror)
            elif pair.partner is None:
                pair.problem = ""
            for drive in [*self._host.drives.values()] if is_work_folder(self._host.config.base) else ():
                if drive.is_usable and drive not in self._host.unread:
                    await pair.unmark_other_mirrors(drive, self._inventory.own_mirrors_on(drive))
            self._synchronous.update()
            self._on_change()
            if not is_idle():
                await self.record_mirrored_index()

    async def record_mirrored_index(self) -> None:
        await self._pair.record_progress(min(self._synchronous.stored_index, self._host.commit()))

    async def _maybe_complete_pair(self, mirror: MirrorWriter) -> None:
        pair = self._pair
        if pair.partner is None or (pair.is_with(mirror) and not pair.is_complete):
            try:
                await pair.complete(mirror, self.layout.member_disk, self._host.commit)
            except (TrilithError, OSError) as error:
                pair.problem = error_message(error)

    async def _maybe_release_partner(self, partner: Partner) -> None:
        """Continue without the partner if its mirror cannot be continued, and that is safe."""
        pair, pair.is_complete = self._pair, False
        drives = (one for one in self._host.drives.values() if self._host.is_configured(one))
        drive = next((one for one in drives if one.name == partner.disk), None)
        if self._host.version is None or drive in self._host.unread:
            return
        if drive is not None:
            await drive.rescan()
        is_removed = drive is None or not self._host.is_disk_in_use(drive) or partner.disk in self.layout.leaving
        if drive is None or is_removed or not self._host.is_only_member:
            await pair.release(drive, self._inventory.own_mirrors_on(drive) if drive else (), is_forced=True)
        elif drive.last_scan is None or self._may_continue_with_partner(drive, partner):
            if not pair.is_with(self._active.current):
                pair.problem = f"{drive.name}: {drive.problem}"
            if drive.is_usable:
                self._host.wake_drive_monitors()
        elif self._awaits_mirror_after_failover(drive, partner):
            await pair.check_old_member(drive)
            self._place_mirror()
        else:
            await pair.release(drive, self._inventory.own_mirrors_on(drive), is_forced=False)
            if pair.partner is None and not drive.is_full:
                drive.end_backoff()
                self._host.wake_drive_monitors()

    def _may_continue_with_partner(self, drive: MirrorDrive, partner: Partner) -> bool:
        """Return whether the partner's mirror is worth waiting for, although commits cannot use it now."""
        folder = next((one for one in drive.known_mirror_folders if one.random == partner.mirror), None)
        if folder is None or self.layout.mirror_disk != partner.disk or not self._host.may_store_mirror(drive):
            return False
        if folder in self._inventory.ahead or self._pair.is_with(self._active.current):
            return True
        return folder not in self._inventory.useless and drive.failures < CONTINUE_FAILURES_MAX and not drive.is_full

    def _awaits_mirror_after_failover(self, drive: MirrorDrive, partner: Partner) -> bool:
        """Return whether the old member's drive has returned, and can get the mirror that it still lacks."""
        has_mirror = self._active.current is not None and self._active.current.drive is drive
        if partner.mirror or has_mirror or self.layout.mirror_disk != partner.disk:
            return False
        is_candidate = self._host.may_store_mirror(drive) and self._host.disk_state(drive) == "active"
        return is_candidate and not drive.failures and not describe_drive_problem(self._host, drive, for_base=True)
