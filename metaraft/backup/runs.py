"""Records a running backup in the cluster's metadata. For a full backup, the record also protects its chunks from
garbage collection."""

import contextlib
import math
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

import trio

from cluster.errors import OutcomeUnknown, TrilithError, Unavailable
from cluster.tasks import leaf_exceptions
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.backups import (
    BACKUP_REPORT_TIMEOUT_MS,
    BackupProgress,
    BackupRecord,
    ReportBackup,
    StartBackup,
)
from metaraft.protocol.queries.backups import ListBackups
from metaraft.snapshot.snapshot_file import run_with_background_task

PROGRESS_REPORT_INTERVAL_S = 5.0
"""How often a running backup reports its progress to the cluster."""

NO_PROGRESS_TIMEOUT_S = 4 * 3600.0
"""How long a full backup may make no progress before it fails. A slow destination may need a long time for one
request."""

BUSY_DESTINATION_TIMEOUT_S = 600.0
"""How long a backup waits for another running backup to the same destination."""


@dataclass
class RecordedBackupRun:
    """A running backup, as recorded in the cluster.

    `revision` is the revision at which it started, or 0 if it is not recorded. The backup code keeps `progress` up to
    date. `steps` returns a number that changes as long as the backup makes progress.
    """

    meta: MetaCalls
    destination: str
    revision: int
    progress: BackupProgress = field(default_factory=BackupProgress)
    steps: Callable[[], int] = int

    async def confirm_chunks_protected_from_gc(self) -> None:
        """Report the backup's progress to the cluster. If the report is accepted, the backup's chunks have been
        protected from garbage collection until now.

        After that, an unreadable chunk is known to be lost and not just collected. Raises Refused (BackupEnded) if the
        cluster has ended the run, and the metadata client's errors if they persist for `BACKUP_REPORT_TIMEOUT_MS`.
        """
        deadline = trio.current_time() + BACKUP_REPORT_TIMEOUT_MS / 1000
        while self.revision:
            try:
                await self.meta.commit(ReportBackup(self.destination, self.revision, self.progress))
            except (Unavailable, OutcomeUnknown) as error:
                if error.code == "DriveReadOnly" and await self._is_recorded_as_running():
                    return  # the run cannot expire, because the cluster's clock stands still
                if trio.current_time() > deadline:
                    raise
                await trio.sleep(1)
            else:
                return

    async def _is_recorded_as_running(self) -> bool:
        with contextlib.suppress(Unavailable):
            run = (await find_backup_record(self.meta, self.destination)).running
            return run is not None and run.revision == self.revision
        return False


async def find_backup_record(meta: MetaCalls, destination: str) -> BackupRecord:
    found = await meta.read(ListBackups())
    return next((one for one in found.records if one.destination == destination), BackupRecord(destination))


async def wait_for_other_backup(meta: MetaCalls, destination: str) -> None:
    """Wait until no other backup to this destination is running.

    A new run replaces a running one, so overlapping runs would otherwise never finish. Raises Unavailable
    (DestinationBusy) if the other run continues for too long.
    """
    began = reported = trio.current_time()
    last = None
    while (run := (await find_backup_record(meta, destination)).running) is not None:
        if run != last:
            last, reported = run, trio.current_time()
        # The other backup has stopped reporting its progress, so assume that it was killed.
        if trio.current_time() - reported > 3 * PROGRESS_REPORT_INTERVAL_S:
            return
        if reported - began > BUSY_DESTINATION_TIMEOUT_S:
            raise Unavailable("DestinationBusy", f"another backup to {destination} is still running on {run.host}")
        await trio.sleep(PROGRESS_REPORT_INTERVAL_S / 5)


async def record_backup_damage(meta: MetaCalls, destination: str, message: str) -> bool:
    """Record that the backup at `destination` is damaged, as a failed run. Return whether the cluster has a backup
    there.

    Nothing is recorded if a backup is running, because that run detects the damage itself. Damage is also recorded only
    once, because an additional failure would postpone the run that repairs it.
    """
    record = await find_backup_record(meta, destination)
    is_known = record.failed is not None and record.failed.code == "BackupDamaged"
    if record.good is not None and record.running is None and not is_known:
        started = await meta.commit(StartBackup(destination, socket.gethostname(), True))
        await meta.commit(ReportBackup(destination, started.revision, BackupProgress(), True, "BackupDamaged", message))
    return record.good is not None


async def run_recorded_backup[T](
    meta: MetaCalls,
    destination: str,
    work: Callable[[RecordedBackupRun], Awaitable[T]],
    *,
    full: bool,
    scheduled: bool = False,
    host: str = "",
) -> T:
    """Record the start of a backup, keep the record alive while `work` runs, and record the outcome.

    `work` must save the metadata itself. Errors from `work` and from `StartBackup` propagate. If the cluster ends the
    run, `work` is cancelled and Refused (BackupEnded) is raised. A cluster whose drives reject writes records
    nothing, which is safe because it collects no garbage. `work` must then check that a `scheduled` run is due.
    """
    try:
        started = await meta.commit(StartBackup(destination, host or socket.gethostname(), full, scheduled))
    except Unavailable as error:
        if error.code != "DriveReadOnly" and (scheduled or error.code != "NoSpace"):
            raise
        return await work(RecordedBackupRun(meta, destination, 0))
    run = RecordedBackupRun(meta, destination, started.revision)
    code, message = "Interrupted", "the backup was interrupted"
    try:
        try:
            result = await run_with_background_task(
                partial(_report_progress_until_stalled, run, NO_PROGRESS_TIMEOUT_S if full else math.inf),
                partial(work, run),
            )
        except ExceptionGroup as errors:  # only the task that renews the backup's record raises an ExceptionGroup
            raise next(leaf_exceptions(errors)) from None
        code = message = ""
    except TrilithError as error:
        code, message = error.code, error.message
        raise
    except Exception as error:
        code, message = type(error).__name__, str(error)
        raise
    finally:
        # Ignore errors here: the backup's result does not depend on this report. Without it, the record shows an
        # abandoned run.
        with trio.CancelScope(deadline=meta.deadline(), shield=True), contextlib.suppress(TrilithError):
            await meta.commit(ReportBackup(destination, run.revision, run.progress, True, code, message))
    return result


async def _report_progress_until_stalled(run: RecordedBackupRun, stalled_s: float) -> None:
    last, advanced = (run.steps(), run.progress), trio.current_time()
    while trio.current_time() - advanced < stalled_s:
        await trio.sleep(PROGRESS_REPORT_INTERVAL_S)
        await run.confirm_chunks_protected_from_gc()
        if last != (last := (run.steps(), run.progress)):
            advanced = trio.current_time()
    raise Unavailable("BackupStalled", "the backup has stopped making progress; its destination may not be responding")
