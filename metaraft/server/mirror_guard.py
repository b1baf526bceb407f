"""Decides which requests a leader must refuse because of its mirrors.

* Nothing is served while most voters know a mirror that is newer than the metadata. If all members are on one host, the
  leader's own knowledge suffices. A single member that was rolled back gets its entries from the others instead.
* Nothing is served once the member has found a newer member on the other of two drives.
* After its start, a member makes clients retry until it has read its data drives, for at most `FIRST_READ_S_MAX`.
* Changes are refused while a paired member lacks its mirror (`metaraft.mirror.pair`). Reads continue.
"""

import trio

from cluster.errors import Unavailable
from cluster.limits import DRIVE_WAIT_S
from metaraft.mirror.keeper import MirrorKeeper
from metaraft.server.health_reports import HealthReports
from metaraft.server.proposals import not_leader_error
from metaraft.server.ready_loop import ReadyLoop

FIRST_READ_S_MAX = 2.0
"""How long a starting member waits for its data drives before it serves. A drive that hangs must not stop it."""


class MirrorGuard:
    """Applies the state of a member's mirrors to its Ready loop. Create it before the loop's first step."""

    def __init__(self, keeper: MirrorKeeper, loop: ReadyLoop, reports: HealthReports) -> None:
        self._keeper = keeper
        self._loop = loop
        self._reports = reports
        self._waits_until = trio.current_time() + FIRST_READ_S_MAX
        self._is_waiting = True
        self._is_outdated = False
        keeper.synchronous.attach(loop)
        self.update()

    def update(self) -> None:
        """Follow a change of the mirrors or of the health reports."""
        keeper = self._keeper
        self._is_waiting &= not keeper.has_read_drives and trio.current_time() < self._waits_until
        self._is_outdated = self._reports.is_majority_outdated or (
            keeper.has_all_members and bool(keeper.newer_mirrors)
        )
        self._loop.allow_direct_reads(not (self._is_waiting or self._is_outdated or keeper.pair.outdated_by))
        if self._lacks_partner and keeper.pair.problem:
            self._loop.fail_uncommitted_commands()

    def check_read(self) -> Unavailable | None:
        """Return the error for a read, or None if the leader may serve it."""
        if reason := self._keeper.pair.outdated_by:
            return Unavailable("NewerMirror", f"nothing is served, because {reason}")
        if self._is_outdated:
            message = (
                "the metadata is older than a mirror of it, so nothing is served; `trilith status` says what to do"
            )
            return Unavailable("NewerMirror", message)
        return not_leader_error(None) if self._is_waiting else None

    def check_command(self) -> Unavailable | None:
        """Return the error for a command, or None if the leader may accept it."""
        pair = self._keeper.pair
        has_mirror = pair.partner is not None or self._keeper.synchronous.awaited is not None
        if not (has_mirror or pair.outdated_by or self._is_outdated or self._is_waiting):
            return None  # each command comes here, and most members await no mirror
        refusal = self.check_read() or self.check_mirror_drive(DRIVE_WAIT_S)
        return refusal or (not_leader_error(None) if self._lacks_partner else None)  # a retry finds the outcome

    def check_mirror_drive(self, waited_s_min: float) -> Unavailable | None:
        """Return why no change can be committed, if the mirror's drive is missing, or has kept a write waiting for over
        `waited_s_min`."""
        pair, synchronous = self._keeper.pair, self._keeper.synchronous
        if self._lacks_partner and pair.problem:
            return Unavailable(
                "DriveReadOnly",
                f"a change needs both drives of the server ({pair.problem}); "
                "changes resume when the other drive is back, replaced or removed",
            )
        if synchronous.awaited is not None and (waited_s := synchronous.waited_s) > waited_s_min:
            state = "is spinning up, " * (waited_s <= DRIVE_WAIT_S) + "is frozen or hangs"
            folder = synchronous.awaited.drive.folder
            return Unavailable(
                "DriveHangs", f"the drive of {folder} {state}: a write has been waiting for {waited_s:.0f} s"
            )
        return None

    @property
    def _lacks_partner(self) -> bool:
        return self._keeper.pair.partner is not None and self._keeper.synchronous.awaited is None
