"""Commands that record backups in the metadata. They require feature level 4.

The cluster has one record for each backup **destination**. A running full backup holds back garbage collection: no
chunk that was referenced at any time since its start is marked as garbage. If the cluster accepts a backup's progress
report, this proves that garbage collection has been held back without interruption since that backup started.
"""

from typing import ClassVar

import msgspec

from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.command_and_query import Command, Done

DESTINATIONS_MAX = 16
"""The maximum number of backup destinations with a record. When the limit is reached, a new destination replaces one
that has no schedule."""

DESTINATION_BYTES_MAX = 1024

BACKUP_INTERVAL_S_MAX = 366 * 86_400

TEXT_CHARACTERS_MAX = 1000
"""The maximum length of a text in the record of a backup run. Longer texts are truncated."""

BACKUP_REPORT_TIMEOUT_MS = 300_000
"""How long a backup run may go without a progress report, on the metadata's clock (state time), before it counts as
abandoned. The value is longer than a restart of all members."""

SECOND_WRITER = "SecondWriter"
"""The error code of a run that was refused because a copy of the cluster writes to the same destination."""

RETRY_MS = 60_000
RETRY_MS_MAX = 3_600_000
"""The maximum backoff after a scheduled backup has failed. The backoff starts at `RETRY_MS` and doubles with each
failure."""


class BackupProgress(msgspec.Struct, frozen=True, array_like=True):
    """The progress of a backup run.

    The run has processed `done_bytes` of `total_bytes` (0 while unknown), and had to transfer `sent_bytes`.
    `lost_chunks` counts the chunks that no disk could serve. `repaired_files` counts the files that the run has
    repaired in the destination, and `damaged_runs` counts the runs there that still cannot be fully restored.
    """

    done_bytes: int = 0
    total_bytes: int = 0
    sent_bytes: int = 0
    lost_chunks: int = 0
    repaired_files: int = 0
    damaged_runs: int = 0

    added: ClassVar = {"repaired_files": 5, "damaged_runs": 5}


class BackupRun(msgspec.Struct, frozen=True, array_like=True):
    """One backup run, identified by the `revision` at which it started. `renewed_ms` is on the metadata's clock (state
    time), and the other times are calendar timestamps.

    A failed run has the `code` and `message` of its error. `outdated_ms` applies to metadata-only backups. It is the
    time at which an object in the backup was first rewritten, after which the backup references chunks that become
    garbage.
    """

    revision: int
    host: str
    full: bool
    began_ms: int
    renewed_ms: int
    progress: BackupProgress = BackupProgress()
    ended_ms: int = 0
    code: str = ""
    message: str = ""
    outdated_ms: int = 0


class BackupSchedule(msgspec.Struct, frozen=True, array_like=True):
    """A schedule that makes a full backup every `every_s` seconds. It keeps the newest `keep` runs, or all runs if
    `keep` is 0."""

    every_s: int
    keep: int = 0


class BackupRecord(msgspec.Struct, frozen=True, array_like=True):
    """The state of the backups to one destination.

    `good` is the last completed run, which may have had lost chunks. `failures` counts the failed runs since then, and
    `failed` is the latest failed run. `scheduled_ms` is the time at which the schedule was set.
    """

    destination: str
    running: BackupRun | None = None
    good: BackupRun | None = None
    failed: BackupRun | None = None
    failures: int = 0
    schedule: BackupSchedule | None = None
    scheduled_ms: int = 0

    @property
    def needs_cleanup_retry(self) -> bool:
        """Whether the cleanup after the last scheduled run (removing old runs, locking files) has failed and must be
        retried. See `RecordBackupCleanupError`."""
        return bool(self.schedule and self.good and self.good.message and not self.running and not self.failed)

    @property
    def due_ms(self) -> int | None:
        """The time at which the next backup is due, or None if there is no schedule."""
        if self.schedule is None:
            return None
        every_ms = self.schedule.every_s * 1000
        if self.failed is not None:
            return self.failed.ended_ms + min(RETRY_MS << min(self.failures - 1, 16), RETRY_MS_MAX, every_ms)
        return self.good.began_ms + every_ms if self.good is not None and self.good.full else self.scheduled_ms

    def is_schedule_ahead(self, now_ms: int) -> bool:
        """Return whether `due_ms` was computed from a date in the future. From level 7 on, a backup is then due."""
        since_ms = self.good.began_ms if self.good is not None and self.good.full else self.scheduled_ms
        return self.schedule is not None and (self.failed.ended_ms if self.failed else since_ms) > now_ms + TOLERANCE_MS


class StartBackup(Command[Done], frozen=True, tag="start_backup"):
    """Start a backup run. The revision in the result identifies the run. Unless `scheduled` is set, the new run
    replaces any running backup to the same destination.

    Refused: InvalidArgument, TooManyDestinations; BackupNotDue for a scheduled run.
    """

    destination: str
    host: str
    full: bool
    scheduled: bool = False

    level_min, heavy, grows = 4, False, False


class ReportBackup(Command[Done], frozen=True, tag="report_backup"):
    """Store the progress of a backup run, which also keeps the run from being abandoned. With `ended`, finish the run:
    as failed if `code` is set, and otherwise as successful.

    Refused: BackupEnded, with the reason in the message.
    """

    destination: str
    revision: int
    progress: BackupProgress
    ended: bool = False
    code: str = ""
    message: str = ""

    level_min, heavy, grows = 4, False, False

    @property
    def changed_keys(self) -> tuple[str, ...]:
        return ()


class SetBackupSchedule(Command[Done], frozen=True, tag="set_backup_schedule"):
    """Set or remove the backup schedule of a destination. Refused: InvalidArgument, TooManyDestinations,
    NoSuchSchedule."""

    destination: str
    schedule: BackupSchedule | None

    level_min, heavy, grows = 4, False, False


class RecordBackupCleanupError(Command[Done], frozen=True, tag="note_old_runs"):
    """Record why the cleanup after a backup (removing old runs, locking files) has failed. The text is stored as the
    `message` of the last successful run."""

    destination: str
    message: str

    level_min, heavy, grows = 4, False, False


class ForgetBackup(Command[Done], frozen=True, tag="forget_backup"):
    """Delete the record of the last successful backup to a destination, because that backup was removed from the
    destination. From level 8 on, also delete the record of a failed run, unless the destination has a schedule."""

    destination: str

    level_min, heavy, grows = 4, False, False


type BackupCommand = StartBackup | ReportBackup | SetBackupSchedule | RecordBackupCleanupError | ForgetBackup
