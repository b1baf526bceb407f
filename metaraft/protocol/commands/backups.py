"""Commands on the record of backups. Members below level 4 lack them.

The cluster has one record for each **destination**. A full run that is under way is a **hold**: no chunk that was
referenced at any time since its start is marked as garbage. A run whose report is accepted has had its hold throughout.
"""

from typing import ClassVar

import msgspec

from metaraft.protocol.command_and_query import Command, Done

DESTINATIONS_MAX = 16
"""Recorded destinations. An additional one replaces the record of one without a schedule."""

DESTINATION_BYTES_MAX = 1024

EVERY_S_MAX = 366 * 86_400

TEXT_CHARACTERS_MAX = 1000
"""Longer texts of a run are cut."""

HOLD_MS = 300_000
"""State time without a report after which a run is abandoned: longer than a restart of all members."""

RETRY_MS = 60_000
RETRY_MS_MAX = 3_600_000
"""The backoff after a failed run of a schedule doubles between these values."""


class BackupProgress(msgspec.Struct, frozen=True, array_like=True):
    """A run has handled `done_bytes` of the `total_bytes` of its state, which is 0 while unknown. It had to send
    `sent_bytes` of them. No disk could serve `lost_chunks`. In the destination it has repaired `mended_files`, and has
    left `damaged_runs` that cannot be restored in full."""

    done_bytes: int = 0
    total_bytes: int = 0
    sent_bytes: int = 0
    lost_chunks: int = 0
    mended_files: int = 0
    damaged_runs: int = 0

    added: ClassVar = {"mended_files": 5, "damaged_runs": 5}


class BackupRun(msgspec.Struct, frozen=True, array_like=True):
    """A run, which is named by the `revision` of its start. `renewed_ms` is state time, and the other times are dates.

    A failed run has an error's `code` and `message`. At `outdated_ms`, an object in a backup of the metadata alone was
    first stored again, so that this backup names chunks that become garbage.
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
    """A full backup is made `every_s`. The newest `keep` runs stay, or all if that is 0."""

    every_s: int
    keep: int = 0


class BackupRecord(msgspec.Struct, frozen=True, array_like=True):
    """The runs to one destination. `good` is the last that was completed, perhaps with lost chunks. `failed` is the
    last of the `failures` since then. The schedule was set at the date `scheduled_ms`."""

    destination: str
    running: BackupRun | None = None
    good: BackupRun | None = None
    failed: BackupRun | None = None
    failures: int = 0
    schedule: BackupSchedule | None = None
    scheduled_ms: int = 0

    @property
    def needs_upkeep(self) -> bool:
        """Whether the schedule is to repeat what has failed after its last run (`NoteOldRuns`)."""
        return bool(self.schedule and self.good and self.good.message and not self.running and not self.failed)

    @property
    def due_ms(self) -> int | None:
        """The date of the next run; None without a schedule."""
        if self.schedule is None:
            return None
        every_ms = self.schedule.every_s * 1000
        if self.failed is not None:
            return self.failed.ended_ms + min(RETRY_MS << min(self.failures - 1, 16), RETRY_MS_MAX, every_ms)
        return self.good.began_ms + every_ms if self.good is not None and self.good.full else self.scheduled_ms


class StartBackup(Command[Done], frozen=True, tag="start_backup"):
    """Start a run, which has the revision of the result. It replaces a run to the same destination, unless it is
    `scheduled`. Refused: InvalidArgument, TooManyDestinations, and BackupNotDue for a scheduled run."""

    destination: str
    host: str
    full: bool
    scheduled: bool = False

    level_min, heavy, grows = 4, False, False


class ReportBackup(Command[Done], frozen=True, tag="report_backup"):
    """Store the progress of a run and renew it, or end it: as failed if there is a `code`, or else as good.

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
    """Set or remove the schedule of a destination. Refused: InvalidArgument, TooManyDestinations, NoSuchSchedule."""

    destination: str
    schedule: BackupSchedule | None

    level_min, heavy, grows = 4, False, False


class NoteOldRuns(Command[Done], frozen=True, tag="note_old_runs"):
    """Store, as the `message` of the last good run, why old runs were not removed or files not locked after it."""

    destination: str
    message: str

    level_min, heavy, grows = 4, False, False


class ForgetBackup(Command[Done], frozen=True, tag="forget_backup"):
    """Forget the last good run to a destination, because the run was removed there."""

    destination: str

    level_min, heavy, grows = 4, False, False


type BackupCommand = StartBackup | ReportBackup | SetBackupSchedule | NoteOldRuns | ForgetBackup
