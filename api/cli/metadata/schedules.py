"""`trilith backup add --every`, `schedules` and `unschedule`: manage the cluster's automatic full backups."""

from pathlib import Path

import click

from api.cli.options import SelectedCluster, dir_option, load_cluster_config, uses_operator_port
from api.cli.output import format_table, print_json, print_message
from api.client.ports import find_remote_operator_settings
from api.client.progress import escape_for_terminal
from api.host.backup.opening import TARGET_PREFIX, canonical_destination, is_bucket_destination
from api.host.session import run_with_admin
from api.operator.admin.action import Admin
from api.operator.admin.backup_schedules import list_schedules, remove_schedule
from api.operator.admin.schema import ListedSchedule, ScheduleList
from cluster.config import Config
from cluster.errors import Refused
from cluster.local.services import refuse_folder_outside_sandbox
from cluster.text import human_seconds
from metaraft.protocol.commands.backups import BACKUP_INTERVAL_S_MAX, BackupSchedule, SetBackupSchedule
from trilith._client.http import HttpClient, decode


def validate_backup_schedule(config: Config, text: str, every_s: int) -> None:
    """Check that the cluster would be able to run this backup schedule. Called before the first run; raises UsageError
    or Refused."""
    if every_s > BACKUP_INTERVAL_S_MAX:
        raise click.UsageError(f"--every must be at most {human_seconds(BACKUP_INTERVAL_S_MAX)}")
    if is_bucket_destination(text) and not text.startswith(TARGET_PREFIX):
        advice = f"define the bucket with `trilith target add`, and give {TARGET_PREFIX}NAME"
        raise click.UsageError(f"scheduled backups cannot use the credentials in this shell's environment; {advice}")
    if not is_bucket_destination(text):
        refuse_folder_outside_sandbox(Path(config.home), Path(canonical_destination(text)))
    if not config.steward:
        raise Refused("NoSteward", "scheduled backups need a steward, and this cluster has none")


def set_backup_schedule(config: Config, destination: str, schedule: BackupSchedule) -> None:
    """Store a backup schedule in the cluster, and print a summary of it."""

    async def act(admin: Admin) -> bool:
        await admin.meta.commit(SetBackupSchedule(destination, schedule))
        return (await admin.read_space()).paused

    begin = " after `trilith resume`" if run_with_admin(config, act, quiet=True) else ""
    kept = f"the newest {schedule.keep}" if schedule.keep else "all runs; --keep limits them"
    every = human_seconds(schedule.every_s).removeprefix("1 ")
    print_message(f"the cluster repeats this backup every {every}{begin}, and keeps {kept}")


@click.command()
@uses_operator_port
def schedules(cluster: SelectedCluster, as_json: bool) -> None:
    """List the schedules of full backups."""
    if remote := find_remote_operator_settings(*cluster):
        with HttpClient(remote) as client:
            found = decode(client.call("GET", "/backups/schedules"), ScheduleList)
    else:
        found = run_with_admin(load_cluster_config(cluster.directory), list_schedules, quiet=True)
    if as_json:
        print_json(found)
    elif found.schedules:
        click.echo(
            format_table(
                [("DESTINATION", "EVERY", "KEEP", "LAST GOOD", "NEXT", "STATE"), *map(_schedule_row, found.schedules)]
            )
        )
    else:
        print_message("no backups are scheduled; `trilith backup add DESTINATION --every 1d` schedules them")


def _schedule_row(one: ListedSchedule) -> tuple[str, ...]:
    every, keep = human_seconds(one.every_s), str(one.keep or "all")
    return one.destination, every, keep, one.last_good or "none", one.next, one.state


@click.command(short_help="Stop the scheduled backups to a DESTINATION.")
@click.argument("destination")
@click.option("--forget", is_flag=True, help="Also remove DESTINATION from the status, even if it has no schedule.")
@dir_option()
def unschedule(destination: str, forget: bool, directory: str | None) -> None:
    """Stop the scheduled backups to DESTINATION. Existing backups are kept, and a running backup continues.

    Use --forget for a retired destination. Without a schedule, the status and the Prometheus rules report a backup that
    is over eight days old.
    """
    name = canonical_destination(destination)
    run_with_admin(
        load_cluster_config(directory), lambda admin: remove_schedule(admin, name, forget=forget), quiet=True
    )
    click.echo(f"no more backups to {escape_for_terminal(name)} are scheduled")
