"""The mirrors to which a member is writing: its current mirror, and the one that is being built.

Each has its own task, so a drive that hangs delays no other.
"""

from collections.abc import Callable
from typing import NamedTuple

import trio

from cluster.errors import Corrupt, TrilithError
from cluster.idle import (
    sleep_until_next_poll,
)
from cluster.log import get_logger
from cluster.mirror_folders import MirrorFolder
from metaraft.mirror.drive import MirrorDrive
from metaraft.mirror.host import MirrorHost
from metaraft.mirror.writer import (
    OWN_DRIVE_ROUTINE_BYTES,
    MirrorWriter,
)

INTERVAL_S = 1.0
"""How often new log entries are written to the metadata mirror, and how often the choice of its drive is
reconsidered."""

_log = get_logger("mirror")


class MirrorBuildJob(NamedTuple):
    """A running task that writes a new mirror, starting with a full copy of the database."""

    drive: MirrorDrive
    folder: MirrorFolder
    scope: trio.CancelScope


class ActiveMirrors:
    """Runs a writer for each mirror in use.

    `on_stop` is called when the current mirror is no longer written, and `on_change` when commits may have to wait for
    another mirror.
    """

    nursery: trio.Nursery
    """The nursery of the writers, which the keeper sets when it starts."""

    def __init__(
        self, host: MirrorHost, *, on_stop: Callable[[MirrorWriter], None], on_change: Callable[[], None]
    ) -> None:
        self._host = host
        self._on_stop = on_stop
        self._on_change = on_change
        self.writers: dict[MirrorWriter, trio.CancelScope] = {}
        self.current: MirrorWriter | None = None
        self.job: MirrorBuildJob | None = None
        self.written: set[str] = set()
        """The random ids of the mirrors that this process has written to."""
        self.problem = ""
        """Why there is no current mirror, or why it cannot be renewed."""

    def is_being_written(self, folder: MirrorFolder) -> bool:
        return any(one is not None and one.folder.random == folder.random for one in (self.job, *self.writers))

    def start_writing(self, mirror: MirrorWriter) -> None:
        self.written.add(mirror.folder.random)
        if self._host.is_members_own_drive(mirror.drive):
            mirror.routine_bytes_max = OWN_DRIVE_ROUTINE_BYTES
        scope = self.writers[mirror] = trio.CancelScope()
        self.nursery.start_soon(self._append_entries_forever, mirror, scope)

    def make_current(self, mirror: MirrorWriter) -> None:
        self.current, self.problem, mirror.drive.failures = mirror, "", 0
        self._on_change()

    def abandon_failed(self, mirror: MirrorWriter, error: Exception) -> None:
        self.record_drive_failure(mirror.drive, error)
        self.stop_writing(mirror)
        self._on_change()

    def stop_writing(self, mirror: MirrorWriter) -> None:
        """Stop writing to a mirror, without deleting its files."""
        if (scope := self.writers.pop(mirror, None)) is not None:
            scope.cancel()
        if self.job is not None and self.job.folder.random == mirror.folder.random:
            self.job.scope.cancel()
        if mirror is self.current:
            self.current = None
            self._on_stop(mirror)
        self._host.wake_drive_monitors()

    def record_drive_failure(self, drive: MirrorDrive, error: Exception, wasted_s: float = 0.0) -> None:
        drive.record_failure(error, wasted_s)
        reason = f"{drive.name}: {drive.problem}"
        if self.current is None or drive is self.current.drive or (self.job and drive is self.job.drive):
            self.problem = reason
        _log.error("mirror_damaged" if isinstance(error, Corrupt) else "mirror_failed", reason=reason)

    async def _append_entries_forever(self, mirror: MirrorWriter, scope: trio.CancelScope) -> None:
        try:
            with scope:
                while True:
                    began = trio.current_time()
                    await mirror.catch_up(self._host.commit(), self._host.setup)
                    await sleep_until_next_poll(max(0.0, began + INTERVAL_S - trio.current_time()))
        except (TrilithError, OSError) as error:
            self.abandon_failed(mirror, error)
