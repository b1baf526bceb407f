"""Starts scheduled backups and the upkeep of their destinations, each as a process (`api.host.backup.__main__`).

Every steward does this, with or without the lease, because a destination folder may exist on only one host. The
metadata assigns a run to the first host that starts it, and a run whose host is lost expires
(`metaraft.state.backups`).

While the metadata accepts no changes, its clock stands still and no run is recorded. A backup is then due by this
host's clock, and the process checks the date of the last run in the destination.
"""

import math
import os
import socket
import subprocess
import sys
import time
from functools import partial

import trio

from api.runtime.workers.worker import Worker
from api.steward.backup_password import current_tag, read_stored_tags
from cluster.config import Config
from cluster.host_files import BACKUP_FOLDER, BACKUP_PASSWORD_FILE, GIVEN_FILE
from cluster.identity import file_version
from cluster.local.hosts import own_host_address
from cluster.log import get_logger
from cluster.process import make_parent_death_hook
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.commands.backups import DESTINATIONS_MAX, RETRY_MS, RETRY_MS_MAX, BackupRecord
from metaraft.protocol.messages import MIRROR_UNAVAILABLE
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

_KEY_FILES = ("cluster.key", "credentials.json", GIVEN_FILE, BACKUP_PASSWORD_FILE)

_log = get_logger("steward")


class ScheduledBackups:
    """The steward's worker that starts scheduled backups. The tasks that wait for the backup processes run in
    `nursery`."""

    def __init__(self, config: Config, meta: MetaClient, nursery: trio.Nursery) -> None:
        self._config = config
        self._meta = MetaCalls(meta, config.timings)
        self._status = meta.status
        self._nursery = nursery
        self._read_only_due_at: dict[str, float] = {}  # by destination, when to try another unrecorded run
        self._busy: set[str] = set()
        # For each backup destination, the time of the last attempt to remove its old backups and to lock its files.
        self._upkeep_ms: dict[str, int] = {}
        self._all_dated_right_at = trio.current_time()  # when no schedule last had a date in the future
        self._key_files_version: object = None
        self._tag = ""
        self._tags_tried: dict[str, str] = {}  # by destination; a failure is recorded, and retried as a cleanup
        self._threads = trio.CapacityLimiter(DESTINATIONS_MAX)

    def worker(self) -> Worker:
        return Worker("backups", self._start_due_backups, POLL_S)

    async def _start_due_backups(self) -> float:
        found = await self._meta.read(ListBackups())
        if not any(record.is_schedule_ahead(found.now_ms) for record in found.records):
            self._all_dated_right_at = trio.current_time()
        has_runs = any(record.good and record.good.full for record in found.records)
        tag = await trio.to_thread.run_sync(self._read_current_tag) if has_runs else ""
        now_ms = max(found.now_ms, 1000 * time.time())
        is_due = any(one.due_ms is not None and one.due_ms <= now_ms for one in found.records)
        is_read_only = is_due and await self._is_metadata_read_only()
        for record in found.records:
            is_idle = record.running is None and record.destination not in self._busy
            if is_read_only and record.schedule is not None:
                self._maybe_start_unrecorded_run(record, record.schedule.every_s)
            elif is_idle and record.due_ms is not None and record.due_ms <= found.now_ms:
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
            elif (
                is_idle
                and record.good
                and record.good.full
                and tag not in ("", self._tags_tried.get(record.destination))
            ):
                self._busy.add(record.destination)
                self._tags_tried[record.destination] = tag
                self._nursery.start_soon(self._run_backup_or_back_off, record, None)
        return POLL_S

    async def _is_metadata_read_only(self) -> bool:
        leaders = [one for one in await self._status() if one.role == "leader"]
        return any(one.refusal in (MIRROR_UNAVAILABLE, "DriveReadOnly") for one in leaders)

    def _maybe_start_unrecorded_run(self, record: BackupRecord, every_s: int) -> None:
        async def run() -> None:
            is_done = await self._run_backup_or_back_off(record, late_s)
            self._read_only_due_at[name] = trio.current_time() + is_done * min(every_s, RETRY_MS_MAX / 1000)

        name, late_s = record.destination, time.time() - (record.due_ms or 0) / 1000
        if (
            late_s >= 0
            and name not in self._busy
            and trio.current_time() >= self._read_only_due_at.get(name, -math.inf)
        ):
            self._busy.add(name)
            self._nursery.start_soon(run)

    def _read_current_tag(self) -> str:
        """Return `current_tag`. The files are read only after a change, so that their drive can sleep. Blocks."""
        version = [file_version(self._config.host_file(name)) for name in _KEY_FILES]
        if version != self._key_files_version:
            self._key_files_version, self._tag = version, current_tag(self._config)
        return self._tag

    def _is_cleanup_retry_due(self, record: BackupRecord, now_ms: int) -> bool:
        if record.good is None or not record.needs_cleanup_retry:
            return False
        tried_ms = self._upkeep_ms.get(record.destination, 0)
        last_ms = max(record.good.ended_ms, tried_ms if tried_ms <= now_ms + TOLERANCE_MS else 0)
        return now_ms - last_ms >= min(RETRY_MS_MAX, max(1000 * MAINTENANCE_RETRY_S, last_ms - record.good.ended_ms))

    async def _run_backup_or_back_off(self, record: BackupRecord, late_s: float | None) -> bool:
        """Return whether the backup process has run and has succeeded."""
        run, is_done = partial(self._run_backup_process, record, late_s), False
        try:
            is_done = await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=self._threads)
        except (OSError, subprocess.CalledProcessError) as error:
            reason = error.output or str(error) if isinstance(error, subprocess.CalledProcessError) else str(error)
            _log.warning("backup_failed", destination=record.destination, reason=reason[-2000:])
            # Back off here, because a backup process that failed to start has recorded no backoff in the metadata.
            await trio.sleep(RETRY_MS / 1000)
        self._busy.remove(record.destination)
        return is_done

    def _run_backup_process(self, record: BackupRecord, late_s: float | None) -> bool:
        """Run the backup process, or return False if this host should still leave the run to other hosts.

        `late_s` is None if the process only has to store the cluster keys. Blocks; call it in a thread. The process is
        terminated when that thread exits.
        """
        host = host_name(self._config)
        if self._must_store_keys(record, host) if late_s is None else late_s >= backup_start_delay_s(record, host):
            arguments = (self._config.base, record.destination, str(record.schedule.keep if record.schedule else 0))
            command = [sys.executable, "-P", "-m", "api.host.backup", *arguments]
            # The command runs this package's own backup module.
            subprocess.check_output(  # noqa: S603
                command, stderr=subprocess.STDOUT, errors="replace", preexec_fn=make_parent_death_hook()
            )
            return True
        return False

    def _must_store_keys(self, record: BackupRecord, host: str) -> bool:
        """Return whether the keys or the password have changed since this host wrote to a destination. A host that
        cannot reach the destination leaves it to the host of the last run, which reports the failure. Blocks."""
        name = record.destination
        if read_stored_tags(self._config).get(name) == self._tag:
            return False
        is_last_host = not own_host_address(self._config) or (record.good is not None and record.good.host == host)
        return is_last_host or name.startswith("target:") or os.path.isdir(os.path.join(name, BACKUP_FOLDER))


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
