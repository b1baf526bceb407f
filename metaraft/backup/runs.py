"""Records a backup in the cluster while it runs, which for a full backup also holds its chunks."""

import contextlib
import math
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

import trio

from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.tasks import leaves
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.backups import HOLD_MS, BackupProgress, BackupRecord, ReportBackup, StartBackup
from metaraft.protocol.queries.backups import BackupsFound, ListBackups
from metaraft.snapshot.snapshot_file import run_beside

REPORT_S = 5.0
"""Interval between the reports of a run."""

STALLED_S = 4 * 3600.0
"""A full run fails after this long without a step (a slow destination may need long for one request)."""

WAIT_S = 600.0
"""How long a run waits for another run to the same destination."""


@dataclass
class RecordedRun:
    """A run that has started at `revision`, which is 0 if it is not recorded. The backup keeps `progress` up to date.
    The result of `steps` changes while the backup works."""

    meta: MetaCalls
    destination: str
    revision: int
    progress: BackupProgress = field(default_factory=BackupProgress)
    steps: Callable[[], int] = int

    async def confirm(self) -> None:
        """Confirm that the hold has lasted until now, so that an unreadable chunk is lost and was not collected.

        Raises Refused (BackupEnded), and the errors of the metadata client if they last as long as a hold.
        """
        deadline = trio.current_time() + HOLD_MS / 1000
        while self.revision:
            try:
                await self.meta.commit(ReportBackup(self.destination, self.revision, self.progress))
            except (Unavailable, OutcomeUnknown):
                if trio.current_time() > deadline:
                    raise
                await trio.sleep(1)
            else:
                return


async def find_record(meta: MetaCalls, destination: str) -> BackupRecord:
    found = await meta.read_or(ListBackups(), BackupsFound())
    return next((one for one in found.records if one.destination == destination), BackupRecord(destination))


async def wait_for_turn(meta: MetaCalls, destination: str) -> None:
    """Wait until no other run to a destination reports. A new run replaces a running one, so runs that overlap would
    otherwise never finish. Raises Unavailable (DestinationBusy)."""
    began = reported = trio.current_time()
    last = None
    while (run := (await find_record(meta, destination)).running) is not None:
        if run != last:
            last, reported = run, trio.current_time()
        if trio.current_time() - reported > 3 * REPORT_S:  # it was killed
            return
        if reported - began > WAIT_S:
            raise Unavailable("DestinationBusy", f"another backup to {destination} still runs on {run.host}")
        await trio.sleep(REPORT_S / 5)


async def record_damage(meta: MetaCalls, destination: str, message: str) -> bool:
    """Record damage as a failed run, and return whether the cluster knows the destination. A running backup finds the
    verdict itself. An additional failure would postpone the run that repairs the damage."""
    record = await find_record(meta, destination)
    is_known = record.failed is not None and record.failed.code == "BackupDamaged"
    if record.good is not None and record.running is None and not is_known:
        started = await meta.commit(StartBackup(destination, socket.gethostname(), True))
        await meta.commit(ReportBackup(destination, started.revision, BackupProgress(), True, "BackupDamaged", message))
    return record.good is not None


async def record_run[T](
    meta: MetaCalls,
    destination: str,
    work: Callable[[RecordedRun], Awaitable[T]],
    *,
    full: bool,
    scheduled: bool = False,
    host: str = "",
) -> T:
    """Start a run, renew it during `work`, and record how `work` ends. `work` saves the metadata itself.

    Raises what `work` and `StartBackup` raise. If the cluster ends the run, `work` is cancelled and this raises Refused
    (BackupEnded). Below level 4 a full backup is refused (UnknownLevel), and another one is not recorded. A cluster
    whose drives take no writes records nothing, and collects no garbage either.
    """
    if not (await meta.read_or(ListBackups(), BackupsFound())).is_recorded:
        if full:
            raise Refused("UnknownLevel", "a full backup needs feature level 4; see `trilith level`")
        return await work(RecordedRun(meta, destination, 0))
    try:
        started = await meta.commit(StartBackup(destination, host or socket.gethostname(), full, scheduled))
    except Unavailable as error:
        if scheduled or error.code not in ("DriveReadOnly", "NoSpace"):
            raise
        return await work(RecordedRun(meta, destination, 0))
    run = RecordedRun(meta, destination, started.revision)
    code, message = "Interrupted", "the run was interrupted"
    try:
        try:
            result = await run_beside(partial(_renew, run, STALLED_S if full else math.inf), partial(work, run))
        except ExceptionGroup as errors:  # of the renewal
            raise next(leaves(errors)) from None
        code = message = ""
    except TrilithError as error:
        code, message = error.code, error.message
        raise
    except Exception as error:
        code, message = type(error).__name__, str(error)
        raise
    finally:
        # The backup is what it is without this report. The record then shows an abandoned run.
        with trio.CancelScope(deadline=meta.deadline(), shield=True), contextlib.suppress(TrilithError):
            await meta.commit(ReportBackup(destination, run.revision, run.progress, True, code, message))
    return result


async def _renew(run: RecordedRun, stalled_s: float) -> None:
    last, advanced = (run.steps(), run.progress), trio.current_time()
    while trio.current_time() - advanced < stalled_s:
        await trio.sleep(REPORT_S)
        await run.confirm()
        if last != (last := (run.steps(), run.progress)):
            advanced = trio.current_time()
    raise Unavailable("BackupStalled", "the run did not advance; the destination may hang")
