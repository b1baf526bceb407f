"""Starts scheduled backups, each as a separate process (`api.host.backup.__main__`).

Every steward does this, with or without the lease, because a destination folder may exist on only one host. The
metadata assigns a run to the first host that starts it, and a run whose host is lost expires
(`metaraft.state.backups`).
"""

import os
import socket
import subprocess
import sys
from functools import partial

import trio

from api.runtime.workers.worker import Worker
from cluster.config import Config
from cluster.host_files import BACKUP_FOLDER
from cluster.local.hosts import own_host_address
from cluster.log import get_logger
from cluster.process import make_parent_death_hook
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.commands.backups import DESTINATIONS_MAX, RETRY_MS, RETRY_MS_MAX, BackupRecord
from metaraft.protocol.queries.backups import ListBackups

POLL_S = 5.0
"""How often a steward checks for backup runs that are due."""

DELAY_AFTER_FAILURE_S = 20.0
DELAY_WITHOUT_FOLDER_S = 120.0
"""How long a host that lacks the backup's destination folder waits before it starts a due backup, so that another host
can start it first. The shorter `DELAY_AFTER_FAILURE_S` applies to a host whose last run failed, and to the host of the
last successful run, which then reports the missing folder."""

MAINTENANCE_RETRY_S = 120.0
"""The initial delay before a failed cleanup of a backup destination (removing old runs, locking files) is retried. The
delay grows with the age of the failure, up to an hour."""

_log = get_logger("steward")


class ScheduledBackups:
    """The steward's worker that starts scheduled backups. The tasks that wait for the backup processes run in
    `nursery`."""

    def __init__(self, config: Config, meta: Metadata, nursery: trio.Nursery) -> None:
        self._config = config
        self._meta = MetaCalls(meta, config.timings)
        self._nursery = nursery
        self._busy: set[str] = set()
        # For each backup destination, the time of the last attempt to remove its old backups and to lock its files.
        self._upkeep_ms: dict[str, int] = {}
        self._all_dated_right_at = trio.current_time()  # when no schedule last had a date in the future
        self._threads = trio.CapacityLimiter(DESTINATIONS_MAX)

    def worker(self) -> Worker:
        return Worker("backups", self._start_due_backups, POLL_S)

    async def _start_due_backups(self) -> float:
        found = await self._meta.read(ListBackups())
        if not any(record.is_schedule_ahead(found.now_ms) for record in found.records):
            self._all_dated_right_at = trio.current_time()
        for record in found.records:
            is_idle = record.running is None and record.destination not in self._busy
            if is_idle and record.due_ms is not None and record.due_ms <= found.now_ms:
                self._busy.add(record.destination)
                self._nursery.start_soon(self._run_backup_or_back_off, record, (found.now_ms - record.due_ms) / 1000)
            elif is_idle and record.is_schedule_ahead(found.now_ms):
                self._busy.add(record.destination)
                late_s = trio.current_time() - self._all_dated_right_at
                self._nursery.start_soon(self._run_backup_or_back_off, record, late_s)
            elif is_idle and self._is_cleanup_retry_due(record, found.now_ms):
                self._busy.add(record.destination)
                self._upkeep_ms[record.destination] = found.now_ms
                self._nursery.start_soon(self._run_backup_or_back_off, record, 0.0)
        return POLL_S

    def _is_cleanup_retry_due(self, record: BackupRecord, now_ms: int) -> bool:
        if record.good is None or not record.needs_cleanup_retry:
            return False
        tried_ms = self._upkeep_ms.get(record.destination, 0)
        last_ms = max(record.good.ended_ms, tried_ms if tried_ms <= now_ms + TOLERANCE_MS else 0)
        return now_ms - last_ms >= min(RETRY_MS_MAX, max(1000 * MAINTENANCE_RETRY_S, last_ms - record.good.ended_ms))

    async def _run_backup_or_back_off(self, record: BackupRecord, late_s: float) -> None:
        run = partial(self._run_backup_process, record, late_s)
        try:
            await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=self._threads)
        except (OSError, subprocess.CalledProcessError) as error:
            reason = error.output or str(error) if isinstance(error, subprocess.CalledProcessError) else str(error)
            _log.warning("backup_failed", destination=record.destination, reason=reason[-2000:])
            # Back off here, because a backup process that failed to start has recorded no backoff in the metadata.
            await trio.sleep(RETRY_MS / 1000)
        self._busy.remove(record.destination)

    def _run_backup_process(self, record: BackupRecord, late_s: float) -> None:
        """Run the backup process and wait for it, unless this host should still leave the run to other hosts.

        Blocks; call it in a thread. The process is terminated when that thread exits.
        """
        assert record.schedule is not None
        if late_s >= backup_start_delay_s(record, host_name(self._config)):
            arguments = (self._config.base, record.destination, str(record.schedule.keep))
            command = [sys.executable, "-P", "-m", "api.host.backup", *arguments]
            # The command runs this package's own backup module.
            subprocess.check_output(  # noqa: S603
                command, stderr=subprocess.STDOUT, errors="replace", preexec_fn=make_parent_death_hook()
            )


def host_name(config: Config) -> str:
    """Return the name under which this host is recorded in a backup run. In a cluster of several hosts, that is its
    name in the status. Blocks; call it in a thread."""
    return own_host_address(config) or socket.gethostname()


def backup_start_delay_s(record: BackupRecord, host: str) -> float:
    """Return how long this host should wait before it starts a due backup, so that another host can start it first.
    Blocks if the destination's file system hangs."""
    if os.path.isabs(record.destination) and not os.path.isdir(os.path.join(record.destination, BACKUP_FOLDER)):
        has_lost_it = record.good is not None and record.good.host == host
        return DELAY_AFTER_FAILURE_S if has_lost_it else DELAY_WITHOUT_FOLDER_S
    return DELAY_AFTER_FAILURE_S if record.failed is not None and record.failed.host == host else 0.0
