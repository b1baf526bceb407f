"""The backup section of the status: the last successful backup to each destination, running backups, and failures."""

import re
import time

import trio

from api.operator.schema import BackupFacts, Severity
from api.operator.status.report import SectionReport, StatusInputs
from api.runtime.http.counters import MetricDefinition
from api.steward.backup_password import NEEDS_KEY_FILE, BackupPassword
from cluster.config import Config
from cluster.errors import Refused
from cluster.host_files import BACKUP_PASSWORD_FILE
from cluster.text import human_bytes, human_seconds, plural
from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.commands.backups import SECOND_WRITER, BackupRecord, BackupRun, BackupSchedule
from metaraft.protocol.messages import MIRROR_UNAVAILABLE
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.backups import ListBackups

LATE_S = 300
"""The delay after which a scheduled backup that no host has started is reported as overdue. Within this delay, every
host has had a chance to start the backup."""

OLD_S = 8 * 86_400
"""The age at which a backup without a schedule is reported. It allows for a weekly cron job."""

INTERRUPTIONS_TOLERATED = 5
"""The number of consecutive interruptions of a backup that is tolerated.

During a rolling upgrade, a backup may move from host to host and be interrupted on each.
"""

_DATE = re.compile(r"\d{4}[\d_:T-]*")

_CLUSTER_METRICS: tuple[MetricDefinition[list[BackupFacts]], ...] = (
    ("trilith_backup_exists", "Whether a full backup is recorded.", lambda found: any(one.full for one in found)),
)
_DESTINATION_METRICS: tuple[MetricDefinition[BackupFacts], ...] = (
    ("trilith_backup_age_seconds", "Time since the start of the last successful backup.", lambda one: one.age_s),
    ("trilith_backup_full", "Whether the last successful backup includes the data of objects.", lambda one: one.full),
    (
        "trilith_backup_outdated",
        "Whether the last backup has only metadata, and objects were rewritten since.",
        lambda one: one.outdated,
    ),
    (
        "trilith_backup_lost_chunks",
        "Chunks missing from the last backup, because no disk had them.",
        lambda one: one.lost_chunks,
    ),
    (
        "trilith_backup_mended_files",
        "Damaged backup files that the last backup repaired.",
        lambda one: one.mended_files,
    ),
    (
        "trilith_backup_damaged_runs",
        "Earlier backup runs that cannot be restored in full.",
        lambda one: one.damaged_runs,
    ),
    ("trilith_backup_interval_seconds", "The interval of the backup schedule.", lambda one: one.every_s),
    ("trilith_backup_failures", "Failed backups since the last successful one.", lambda one: one.failures),
    ("trilith_backup_progress_ratio", "The share of a running backup that is done.", lambda one: one.progress),
)


async def read(survey: StatusInputs, space: SpaceInfo, report: SectionReport) -> None:
    """Add the state of the backups to each destination to the status report."""
    found = await survey.calls.read(ListBackups())
    now_ms = found.now_ms
    if any(
        one.role == "leader" and (one.drive_fault or one.refusal == MIRROR_UNAVAILABLE) for one in survey.facts.members
    ):
        now_ms = max(now_ms, int(1000 * time.time()))  # the cluster's clock stops while the metadata is read-only
    survey.facts.backups = facts = [_build_backup_status(record, now_ms) for record in found.records]
    report.add_metrics(_CLUSTER_METRICS, [facts])
    report.add_metrics(_DESTINATION_METRICS, facts, destination="destination")
    newest = max((one.good.revision for one in found.records if one.good is not None), default=0)
    full = [one.destination for one in found.records if one.schedule or (one.good and one.good.full)]
    if full and not space.paused and await trio.to_thread.run_sync(_lacks_password, survey.config):
        report.add("degraded", f"the backup to {full[0]} lacks its key: {NEEDS_KEY_FILE}", "backup", "password")
    for record in found.records:
        host = host_with_backup(survey, record.good)
        if (run := record.running) is not None:
            sent = f": {human_bytes(run.progress.sent_bytes)} sent" if run.progress.sent_bytes else ""
            report.add("fact", f"a backup to {record.destination} is running on {run.host}{sent}")
        if record.good is not None and (record.good.revision == newest or record.schedule is not None):
            _report_last_successful_backup(
                record.destination, record.good, None if space.paused else record.schedule, host, report
            )
        if not space.paused:
            _report_failed_or_overdue_backup(record, newest, found.now_ms, host, report)
            if not _is_superseded(record, found.records):
                _report_old_backup(record, now_ms, host, report)


def _lacks_password(config: Config) -> bool:
    try:
        return BackupPassword.of_cluster(config) is None
    except Refused:  # the subject of the keys reports an unreadable root key
        return config.host_file(BACKUP_PASSWORD_FILE).exists()


def host_with_backup(survey: StatusInputs, good: BackupRun | None) -> str | None:
    """Return the host on which to run commands for a backup, or None for any host.

    The backup's folder may exist only on the host that wrote it.
    """
    return next(
        (one.name for one in survey.facts.hosts if good and one.name == good.host and one.state != "down"), None
    )


def _build_backup_status(record: BackupRecord, now_ms: int) -> BackupFacts:
    facts = BackupFacts(record.destination, failures=record.failures)
    if (good := record.good) is not None:
        facts.age_s, facts.full = max(0, now_ms - good.began_ms) // 1000, good.full
        if good.began_ms > now_ms + TOLERANCE_MS:
            facts.age_s, facts.dated_ahead = None, True
        facts.outdated, facts.lost_chunks = bool(good.outdated_ms), good.progress.lost_chunks
        facts.mended_files, facts.damaged_runs = good.progress.repaired_files, good.progress.damaged_runs
    if (run := record.running) is not None:
        facts.progress = min(1.0, run.progress.done_bytes / total) if (total := run.progress.total_bytes) else 0.0
    if record.failed is not None:
        facts.error = f"{record.failed.code}: {record.failed.message}"
    if record.schedule is not None:
        facts.every_s = record.schedule.every_s
    return facts


def _report_last_successful_backup(
    destination: str, run: BackupRun, schedule: BackupSchedule | None, host: str | None, report: SectionReport
) -> None:
    severity: Severity = "degraded" if schedule else "advice"
    if run.outdated_ms:
        text = f"the last backup, {destination}, has only metadata, and cannot restore the objects rewritten since"
        report.add("advice", text, "backup", "add", "NEW_FOLDER", since_ms=run.outdated_ms)
    if run.message:
        text = f"the maintenance of the backup in {destination} did not finish: {run.message}"
        keep = ("--keep", str(schedule.keep)) if schedule and schedule.keep else ()
        report.add(severity, text, "backup", "add", destination, *keep, host=host, since_ms=run.ended_ms)
    if repaired := run.progress.repaired_files:
        text = f"the last backup to {destination} repaired {plural(repaired, 'damaged file')}; its drive may be failing"
        report.add("advice", text, since_ms=run.ended_ms)
    if damaged := run.progress.damaged_runs:
        text = f"the last backup to {destination} has found {plural(damaged, 'earlier run')} incomplete"
        report.add("advice", text, "backup", "list", destination, host=host, since_ms=run.ended_ms)
    if lost := run.progress.lost_chunks:
        text = f"the last backup to {destination} lacks {plural(lost, 'chunk')} that could not be read from any disk"
        report.add(severity, text, "backup", "add", destination, host=host, since_ms=run.ended_ms)


def _is_superseded(record: BackupRecord, records: tuple[BackupRecord, ...]) -> bool:
    """Return whether a later backup replaces one without a schedule.

    Any backup replaces one that has only metadata. A full backup is replaced by one whose destination differs only in
    a date or another long number, so a local backup never hides the age of an off-site backup.
    """
    if (good := record.good) is None or record.schedule is not None:
        return False
    undated = _DATE.sub("", record.destination)
    return any(
        not good.full or (other.good.full and _DATE.sub("", other.destination) == undated)
        for other in records
        if other.good is not None and other.good.revision > good.revision
    )


def _report_old_backup(record: BackupRecord, now_ms: int, host: str | None, report: SectionReport) -> None:
    """Report a last backup that is old, or whose age is unknown because its date is in the future."""
    good, schedule, destination = record.good, record.schedule, record.destination
    if good is None:
        return
    command = () if record.running else ("backup", "add", destination if good.full else "NEW_FOLDER")
    age_s = (now_ms - good.began_ms) // 1000
    if good.began_ms > now_ms + TOLERANCE_MS:
        text = f"the age of the last backup to {destination} is unknown: its date is in the future"
        report.add("degraded" if schedule and not record.running else "advice", text, *command, host=host)
    # A scheduled backup that is not running is reported as failed or late.
    elif age_s >= OLD_S + (schedule.every_s if schedule else 0) and (record.running or not schedule):
        text = f"the last backup to {destination} is old: it began {human_seconds(age_s)} ago"
        report.add("advice", text + ("" if schedule else ", and has no schedule"), *command, host=host)


def _report_failed_or_overdue_backup(
    record: BackupRecord, newest: int, now_ms: int, host: str | None, report: SectionReport
) -> None:
    """Report a backup that has failed or is overdue.

    Without a schedule, any later successful backup clears a failure, and a failure is a problem only for a destination
    to which a full backup has succeeded before.
    """
    destination, failed, due_ms = record.destination, record.failed, record.due_ms
    command = ("backup", "add", destination)
    if failed is not None and (due_ms is not None or failed.revision > newest):
        # A restart interrupts a backup. That must not degrade the state, or a rolling upgrade would have to wait for
        # the next complete backup.
        is_retried = record.running is not None or now_ms < (due_ms or 0) + 1000 * LATE_S
        if due_ms is None:
            is_harmless = failed.code == "Interrupted" or record.good is None or not record.good.full
        else:
            is_harmless = failed.code == "Interrupted" and record.failures <= INTERRUPTIONS_TOLERATED and is_retried
        severity: Severity = "advice" if is_harmless else "degraded"
        text = f"the backup to {destination} has failed {plural(record.failures, 'time')}, last on {failed.host}"
        # The message for a second writer names a command for each of the two servers.
        has_command = failed.full and record.running is None and failed.code != SECOND_WRITER
        report.add(
            severity,
            f"{text}: {failed.code}: {failed.message}",
            *(command if has_command else ()),
            host=host,
            since_ms=failed.ended_ms,
        )
    elif due_ms is not None and record.running is None and (late_s := (now_ms - due_ms) // 1000) >= LATE_S:
        text = f"the scheduled backup to {destination} is {human_seconds(late_s)} late"
        report.add("degraded", text, *command, host=host, since_ms=due_ms)
