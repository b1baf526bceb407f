"""Lists and removes the schedules of full backups."""

from api.operator.admin.action import Admin
from api.operator.admin.schema import ListedSchedule, ScheduleList
from api.runtime.http.timestamps import iso_time_in_seconds
from metaraft.protocol.commands.backups import ForgetBackup, SetBackupSchedule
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


async def remove_schedule(admin: Admin, destination: str, *, forget: bool) -> None:
    """Remove the schedule of a destination, and with `forget` also the record of its last backup.

    Raises Refused (NoSuchSchedule) if there is nothing to remove.
    """
    records = (await admin.meta.read(ListBackups())).records if forget else ()
    if not any(one.destination == destination and one.schedule is None for one in records):
        await admin.meta.commit(SetBackupSchedule(destination, None))
    if forget:
        await admin.meta.commit(ForgetBackup(destination))
