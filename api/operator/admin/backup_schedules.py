"""Lists and removes the schedules of full backups, and describes what a lower number of runs would delete."""

from api.operator.admin.action import Admin
from api.operator.admin.schema import ListedSchedule, ScheduleList
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.errors import Refused
from cluster.text import plural
from metaraft.protocol.commands.backups import BackupSchedule, ForgetBackup, SetBackupSchedule
from metaraft.protocol.queries.backups import ListBackups


async def list_schedules(admin: Admin) -> ScheduleList:
    """List each backup schedule with its last successful run and its next run."""
    found, paused = await admin.meta.read(ListBackups()), (await admin.read_space()).paused
    schedules = [
        ListedSchedule(
            destination=record.destination,
            every_s=record.schedule.every_s,
            keep=record.schedule.keep or None,
            last_good=None if record.good is None else iso_time_in_seconds(record.good.began_ms),
            next=iso_time_in_seconds(found.now_ms if record.is_schedule_ahead(found.now_ms) else record.due_ms),
            state="paused" if paused else "running" if record.running else "failed" if record.failed else "waiting",
        )
        for record in found.records
        if record.schedule is not None and record.due_ms is not None
    ]
    return ScheduleList(schedules)


def lowers_kept_runs(schedule: BackupSchedule | None, keep: int, *, sets_schedule: bool) -> bool:
    """Return whether `keep` is lower than the number of the current `schedule`, or is that of a first schedule. That
    does not include a backup that cron repeats."""
    return keep > 0 and (sets_schedule if schedule is None else not 0 < schedule.keep <= keep)


def describe_pruning(destination: str, runs: int, schedule: BackupSchedule | None, keep: int) -> str:
    """Describe how many of the `runs` the next run would delete. Return "" if it would delete none."""
    if runs < keep:
        return ""
    kept = "" if schedule is None else f", and its schedule keeps {schedule.keep or 'all'}"
    return (
        f"{destination} already has a backup with {plural(runs, 'run')}{kept}. "
        f"A new run that keeps {keep:,} would delete {runs + 1 - keep:,} of them"
    )


def unconfirmed_pruning_error(pruning: str) -> Refused:
    """Return the operator API's error for a request that would delete runs, and has not confirmed that."""
    return Refused("DeletesRuns", f"{pruning}; keep more runs, or confirm the deletion")


async def remove_schedule(admin: Admin, destination: str, *, forget: bool) -> None:
    """Remove the schedule of a destination, and with `forget` also the record of its last runs.

    Raises Refused: NoSuchSchedule if there is nothing to remove, and LevelTooLow if a failed run stays on record.
    """
    records = (await admin.meta.read(ListBackups())).records if forget else ()
    if not any(one.destination == destination and one.schedule is None for one in records):
        await admin.meta.commit(SetBackupSchedule(destination, None))
    if forget:
        await admin.meta.commit(ForgetBackup(destination))
        if any(one.destination == destination and one.failed for one in (await admin.meta.read(ListBackups())).records):
            raise Refused(
                "LevelTooLow", "the failed run stays in the status; run `trilith level --raise 8`, and then try again"
            )
