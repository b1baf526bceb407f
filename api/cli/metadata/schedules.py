"""`trilith backup add --every`, `schedules` and `unschedule`: full backups that the cluster makes by itself."""

import click

from api.admin.action import Admin
from api.backup.opening import TARGET, canonical, is_remote
from api.cli.options import config_of, dir_option, json_option
from api.cli.output import print_json, say, table
from api.cli.session import administer
from api.client.progress import shown
from api.http.timestamps import iso_second
from cluster.config import Config
from cluster.errors import Refused
from cluster.text import human_seconds
from metaraft.protocol.commands.backups import EVERY_S_MAX, BackupRecord, BackupSchedule, SetBackupSchedule
from metaraft.protocol.queries.backups import BackupsFound, ListBackups


def check_schedule(config: Config, text: str, every_s: int) -> None:
    """Refuse, before the first run, a schedule that the cluster could not follow."""
    if every_s > EVERY_S_MAX:
        raise click.UsageError(f"--every is at most {human_seconds(EVERY_S_MAX)}")
    if is_remote(text) and not text.startswith(TARGET):
        advice = f"define the bucket with `trilith target add`, and give {TARGET}NAME"
        raise click.UsageError(f"a schedule cannot use the keys of this shell; {advice}")
    if not config.steward:
        raise Refused("NoSteward", "stewards make the scheduled backups, and this cluster has none")


def set_schedule(config: Config, destination: str, schedule: BackupSchedule) -> None:
    """Store a schedule, and say what it does."""

    async def act(admin: Admin) -> bool:
        await admin.meta.commit(SetBackupSchedule(destination, schedule))
        return (await admin.space()).paused

    begin = " after `trilith resume`" if administer(config, act, quiet=True) else ""
    kept = f"the newest {schedule.keep}" if schedule.keep else "all runs; --keep limits them"
    say(f"the cluster repeats this every {human_seconds(schedule.every_s)}{begin}, and keeps {kept}")


@click.command()
@dir_option()
@json_option
def schedules(directory: str | None, as_json: bool) -> None:
    """List the schedules of full backups."""

    async def read(admin: Admin) -> tuple[BackupsFound, bool]:
        return await admin.meta.read_or(ListBackups(), BackupsFound()), (await admin.space()).paused

    found, paused = administer(config_of(directory), read, quiet=True)
    entries, rows = [], [("DESTINATION", "EVERY", "KEEP", "LAST GOOD", "NEXT", "STATE")]
    for record in found.records:
        if (schedule := record.schedule) is None or record.due_ms is None:
            continue
        last = None if record.good is None else iso_second(record.good.began_ms)
        due, state = iso_second(record.due_ms), "paused" if paused else _state(record)
        entry = {"destination": record.destination, "every_s": schedule.every_s, "keep": schedule.keep or None}
        entries.append(entry | {"last_good": last, "next": due, "state": state})
        every, keep = human_seconds(schedule.every_s), str(schedule.keep or "all")
        rows.append((shown(record.destination), every, keep, last or "none", due, state))
    if as_json:
        print_json({"schedules": entries})
    elif entries:
        click.echo(table(rows))
    else:
        say("no backups are scheduled; `trilith backup add DESTINATION --full --every 1d` schedules them")


def _state(record: BackupRecord) -> str:
    return "running" if record.running else "failed" if record.failed else "waiting"


@click.command(short_help="End the schedule of a DESTINATION.")
@click.argument("destination")
@dir_option()
def unschedule(destination: str, directory: str | None) -> None:
    """End the schedule of DESTINATION. Its backups stay, and a run that has started goes on."""
    command = SetBackupSchedule(canonical(destination), None)
    administer(config_of(directory), lambda admin: admin.meta.commit(command), quiet=True)
    click.echo(f"no further backups to {shown(command.destination)} are scheduled")
