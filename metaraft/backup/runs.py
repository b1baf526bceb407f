"""Records a backup in the cluster while it runs, which for a full backup also holds its chunks."""

import contextlib
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial

import trio

from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.backups import HOLD_MS, BackupProgress, ReportBackup, StartBackup
from metaraft.protocol.queries.backups import BackupsFound, ListBackups
from metaraft.snapshot.snapshot_file import run_beside

REPORT_S = 5.0
"""Interval between the reports of a run (chosen)."""


@dataclass
class RecordedRun:
    """A run that has started at `revision`. The backup keeps `progress` up to date."""

    meta: MetaCalls
    destination: str
    revision: int
    progress: BackupProgress = field(default_factory=BackupProgress)

    async def confirm(self) -> None:
        """Confirm that the hold has lasted until now, so that an unreadable chunk is lost and was not collected.

        Raises Refused (BackupEnded), and the errors of the metadata client if they last as long as a hold.
        """
        deadline = trio.current_time() + HOLD_MS / 1000
        while True:
            try:
                await self.meta.commit(ReportBackup(self.destination, self.revision, self.progress))
            except (Unavailable, OutcomeUnknown):
                if trio.current_time() > deadline:
                    raise
                await trio.sleep(1)
            else:
                return


async def record_run[T](
    meta: MetaCalls,
    destination: str,
    work: Callable[[RecordedRun], Awaitable[T]],
    *,
    full: bool,
    scheduled: bool = False,
) -> T:
    """Start a run, renew it during `work`, and record how `work` ends. `work` saves the metadata itself.

    Raises what `work` and `StartBackup` raise. If the cluster ends the run, `work` is cancelled and this raises Refused
    (BackupEnded). Below level 4 a full backup is refused (UnknownLevel), and another one is not recorded.
    """
    if not (await meta.read_or(ListBackups(), BackupsFound())).is_recorded:
        if full:
            raise Refused("UnknownLevel", "a full backup needs feature level 4; see `trilith level`")
        return await work(RecordedRun(meta, destination, 0))
    started = await meta.commit(StartBackup(destination, socket.gethostname(), full, scheduled))
    run = RecordedRun(meta, destination, started.revision)
    code, message = "Interrupted", "the run was interrupted"
    try:
        result = await run_beside(partial(_renew, run), partial(work, run))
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


async def _renew(run: RecordedRun) -> None:
    while True:
        await trio.sleep(REPORT_S)
        await run.confirm()
