"""`trilith inventory`: writes lists of all objects of a bucket as CSV files to another bucket."""

import click
import msgspec

from api.cli.grammar import CommandGroup
from api.cli.options import BUCKET, TEXT, SelectedCluster, partial_name_option, uses_object_port
from api.cli.output import print_json, print_message
from api.cli.shell.names import complete_bucket, complete_object_name
from api.client import names
from api.client.inventory import find_inventory, inventory_path, list_inventories, run_inventory_report
from api.client.progress import escape_for_terminal
from api.core.operations.inventory.configuration import (
    BUCKET_ARN,
    FIELDS,
    BucketDestination,
    InventoryConfiguration,
    InventoryDestination,
    InventoryFilter,
    InventorySchedule,
)
from api.protocols.rest.inventory_schema import InventoryEntry
from cluster.text import plural
from trilith._client.http import HttpClient

_DEFAULT_FIELDS = ("Size", "LastModifiedDate", "ETag", "StorageClass")
_FREQUENCY = click.Choice(["daily", "weekly", "never"])
_FREQUENCY_HELP = "How often to make a report. With never, only `trilith inventory run` makes reports."

_bucket_argument = click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
_id_argument = click.argument("name", metavar="[ID]", type=TEXT, default="default")


@click.group(cls=CommandGroup)
def inventory() -> None:
    """Write lists of a bucket's objects as CSV.

    A report shows the bucket at one point in time, in the format of S3 Inventory. A bucket can have several
    inventories. If you give no ID, the commands use the inventory named `default`.

    \b
    trilith inventory add photos reports  write a daily report to the bucket reports
    trilith inventory run photos          make an additional report now
    """


@inventory.command("list")
@_bucket_argument
@uses_object_port
def show(bucket: str, cluster: SelectedCluster, as_json: bool) -> None:
    """List the inventories of a bucket, with their newest reports."""
    found = list_inventories(cluster.client(), bucket)
    if as_json:
        print_json({"bucket": bucket, "inventories": found})
        return
    for line in [line for one in found for line in _describe_inventory(bucket, one)] or ["no inventories"]:
        click.echo(escape_for_terminal(line))


@inventory.command(short_help="Add or replace an inventory.", epilog=f"The columns are {', '.join(FIELDS)}.")
@click.argument("source", metavar="BUCKET[/PREFIX]", type=TEXT, shell_complete=complete_object_name)
@click.argument("destination", metavar="DESTINATION[/PREFIX]", type=TEXT, shell_complete=complete_object_name)
@_id_argument
@click.option("--frequency", type=_FREQUENCY, default="daily", show_default=True, help=_FREQUENCY_HELP)
@click.option("--versions", is_flag=True, help="List all versions and delete markers.")
@click.option(
    "--field",
    "fields",
    type=click.Choice([*FIELDS], case_sensitive=False),
    metavar="FIELD",
    multiple=True,
    default=_DEFAULT_FIELDS,
    help=f"A column to include; repeatable. The default is {', '.join(_DEFAULT_FIELDS)}.",
)
@partial_name_option
@uses_object_port
def add(
    source: str,
    destination: str,
    name: str,
    frequency: str,
    versions: bool,
    fields: tuple[str, ...],
    is_partial: bool,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Add or replace an inventory of BUCKET, whose reports go to the bucket DESTINATION.

    With a schedule, the first report starts immediately. Reports are made with your permissions.

    Scheduled reports start at midnight UTC, and weekly ones on Sunday. Their files are under
    DESTINATION/PREFIX/BUCKET/ID/, where all reports share the folder `data`.

    You need s3:PutInventoryConfiguration, and the permissions to list the objects, to read the fields, and to write to
    DESTINATION. They are checked again for each file, so the destination needs no policy. A bucket can have 100
    inventories. ORC, Parquet and the field LifecycleExpirationDate are not supported.
    """
    listed, target = names.parse_name(source, is_partial=is_partial), names.parse_name(destination)
    given = InventoryConfiguration(
        id=name,
        is_enabled=True,
        destination=InventoryDestination(BucketDestination(BUCKET_ARN + target.bucket, "CSV", prefix=target.key)),
        schedule=InventorySchedule("Daily"),
        included_object_versions="All" if versions else "Current",
        filter=InventoryFilter(listed.selection.rule_prefix()) if listed.key else None,
        optional_fields=fields,
    )
    _save_inventory(cluster.client(), listed.bucket, given, frequency, as_json=as_json)


@inventory.command("set", short_help="Change the schedule of an inventory, or make it run with your permissions.")
@_bucket_argument
@_id_argument
@click.option("--frequency", type=_FREQUENCY, help=_FREQUENCY_HELP)
@uses_object_port
def change(bucket: str, name: str, frequency: str | None, cluster: SelectedCluster, as_json: bool) -> None:
    """Change the schedule of an inventory. From then on, its reports are made with your permissions."""
    with cluster.client() as client:
        _save_inventory(client, bucket, find_inventory(client, bucket, name).configuration, frequency, as_json=as_json)


@inventory.command()
@_bucket_argument
@_id_argument
@uses_object_port
def remove(bucket: str, name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Remove an inventory. Its existing reports are kept."""
    with cluster.client() as client:
        find_inventory(client, bucket, name)  # only checks that the inventory exists, to catch a mistyped id
        client.call("DELETE", inventory_path(bucket, name)).body()
    if as_json:
        print_json({"bucket": bucket, "id": name, "removed": True})
    else:
        click.echo(escape_for_terminal(f"removed the inventory {name} of {bucket}"))


@inventory.command(short_help="Make a report now, and print the name of its manifest.")
@_bucket_argument
@_id_argument
@uses_object_port
def run(bucket: str, name: str, cluster: SelectedCluster, as_json: bool) -> None:
    """Make a report of BUCKET as it is now, and print the name of its manifest.

    The cluster makes the report, so it continues if this command is interrupted.
    """
    last_printed = ""

    def print_progress(entry: InventoryEntry) -> None:
        nonlocal last_printed
        if (progress := _describe_report_progress(entry)) != last_printed:
            last_printed = progress
            print_message(escape_for_terminal(progress))

    report = run_inventory_report(cluster.client(), bucket, name, print_progress)
    if as_json:
        print_json({"bucket": bucket, **msgspec.to_builtins(report)})
    else:
        print_message(f"listed {plural(report.objects, 'object')} in {plural(report.files, 'file')}")
        click.echo(escape_for_terminal(report.manifest or ""))


def _save_inventory(
    client: HttpClient, bucket: str, given: InventoryConfiguration, frequency: str | None, *, as_json: bool
) -> None:
    if frequency is not None:
        schedule = InventorySchedule("Weekly" if frequency == "weekly" else "Daily")
        given = msgspec.structs.replace(given, is_enabled=frequency != "never", schedule=schedule)
    client.send_json("PUT", inventory_path(bucket, given.id), given).body()
    print_json({"bucket": bucket, "configuration": given}) if as_json else click.echo(
        escape_for_terminal(_summarize_inventory(bucket, given))
    )


def _summarize_inventory(bucket: str, given: InventoryConfiguration) -> str:
    what = "all versions" if given.includes_versions else "the objects"
    when = given.schedule.frequency.lower() if given.is_enabled else "on request"
    return (
        f"{given.id}: {what} of {bucket}/{given.prefix}, {when}, to {given.target.name}/{given.report_prefix(bucket)}"
    )


def _describe_report_progress(entry: InventoryEntry) -> str:
    if entry.running is None:
        return f"failed: {entry.error}" if entry.error else ""
    waits = f"; waiting: {entry.error}" if entry.error else ""
    return f"making the report of {entry.running.created}: {plural(entry.running.objects, 'object')} so far{waits}"


def _describe_inventory(bucket: str, entry: InventoryEntry) -> list[str]:
    details = (
        f"with the permissions of {entry.user}",
        f"newest report: {entry.last.manifest}, {plural(entry.last.objects, 'object')}"
        if entry.last
        else "no report yet",
        _describe_report_progress(entry),
        f"next report: {entry.next}" if entry.next else "",
    )
    return [_summarize_inventory(bucket, entry.configuration), *(f"  {line}" for line in details if line)]
