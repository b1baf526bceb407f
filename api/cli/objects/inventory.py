"""`trilith inventory`: lists of all objects of a bucket, as files of CSV in another bucket."""

import click
import msgspec

from api.cli.grammar import Verbs
from api.cli.options import BUCKET, TEXT, client_of, reaches_cluster
from api.cli.output import print_json, say
from api.cli.shell.names import complete_bucket, complete_name
from api.client import names
from api.client.inventory import find_inventory, inventories, inventory_path, make_report
from api.client.progress import shown
from api.native.inventory_schema import InventoryEntry
from api.operations.inventory.configuration import (
    BUCKET_ARN,
    FIELDS,
    BucketDestination,
    InventoryConfiguration,
    InventoryDestination,
    InventoryFilter,
    InventorySchedule,
)
from cluster.text import plural

_DEFAULT_FIELDS = ("Size", "LastModifiedDate", "ETag", "StorageClass")

_bucket = click.argument("bucket", type=BUCKET, shell_complete=complete_bucket)
_name = click.argument("name", metavar="[ID]", type=TEXT, default="default")


@click.group(cls=Verbs)
def inventory() -> None:
    """Write lists of a bucket's objects as CSV.

    A report shows the bucket at one moment, and has the format of S3 Inventory. A bucket can have several inventories;
    without an ID, a command means the one named `default`.

    \b
    trilith inventory add photos reports  a report in the bucket reports each day
    trilith inventory run photos          one more, of the bucket as it is now
    """


@inventory.command("list")
@_bucket
@reaches_cluster
def show(bucket: str, directory: str | None, endpoint: str | None, as_json: bool) -> None:
    """List the inventories of a bucket, with their newest reports."""
    with client_of(directory, endpoint) as client:
        found = inventories(client, bucket)
    if as_json:
        print_json({"bucket": bucket, "inventories": found})
        return
    for line in [line for one in found for line in _describe(bucket, one)] or ["no inventories"]:
        click.echo(shown(line))


@inventory.command(short_help="Add or replace an inventory.")
@click.argument("source", metavar="BUCKET[/PREFIX]", type=TEXT, shell_complete=complete_name)
@click.argument("destination", metavar="DESTINATION[/PREFIX]", type=TEXT, shell_complete=complete_name)
@_name
@click.option(
    "--frequency",
    type=click.Choice(["daily", "weekly", "never"]),
    default="daily",
    show_default=True,
    help="With never, only `run` makes reports.",
)
@click.option("--versions", is_flag=True, help="List all versions and delete markers.")
@click.option(
    "--field",
    "fields",
    type=click.Choice([*FIELDS], case_sensitive=False),
    metavar="FIELD",
    multiple=True,
    default=_DEFAULT_FIELDS,
    help=f"A column, by default the first four of: {', '.join(FIELDS)}.",
)
@reaches_cluster
def add(
    source: str,
    destination: str,
    name: str,
    frequency: str,
    versions: bool,
    fields: tuple[str, ...],
    directory: str | None,
    endpoint: str | None,
    as_json: bool,
) -> None:
    """Add or replace an inventory of BUCKET, whose reports go to the bucket DESTINATION.

    The first report starts at once. Reports are made with your rights.
    """
    listed, target = names.parse(source), names.parse(destination)
    given = InventoryConfiguration(
        id=name,
        is_enabled=frequency != "never",
        destination=InventoryDestination(BucketDestination(BUCKET_ARN + target.bucket, "CSV", prefix=target.key)),
        schedule=InventorySchedule("Weekly" if frequency == "weekly" else "Daily"),
        included_object_versions="All" if versions else "Current",
        filter=InventoryFilter(listed.key) if listed.key else None,
        optional_fields=fields,
    )
    with client_of(directory, endpoint) as client:
        client.send_json("PUT", inventory_path(listed.bucket, name), given).body()
    if as_json:
        print_json({"bucket": listed.bucket, "configuration": given})
    else:
        click.echo(shown(_summary(listed.bucket, given)))


@inventory.command()
@_bucket
@_name
@reaches_cluster
def remove(bucket: str, name: str, directory: str | None, endpoint: str | None, as_json: bool) -> None:
    """Remove an inventory. Its reports stay."""
    with client_of(directory, endpoint) as client:
        find_inventory(client, bucket, name)  # only checks that the id is not mistyped
        client.call("DELETE", inventory_path(bucket, name)).body()
    if as_json:
        print_json({"bucket": bucket, "id": name, "removed": True})
    else:
        click.echo(shown(f"removed the inventory {name} of {bucket}"))


@inventory.command(short_help="Make a report now, and print the name of its manifest.")
@_bucket
@_name
@reaches_cluster
def run(bucket: str, name: str, directory: str | None, endpoint: str | None, as_json: bool) -> None:
    """Make a report of BUCKET as it is now, and print the name of its manifest.

    The cluster makes the report, so it continues if this command is interrupted.
    """
    said = [""]

    def note(entry: InventoryEntry) -> None:
        if (progress := _progress(entry)) != said[0]:
            said[0] = progress
            say(shown(progress))

    with client_of(directory, endpoint) as client:
        report = make_report(client, bucket, name, note)
    if as_json:
        print_json({"bucket": bucket, **msgspec.to_builtins(report)})
    else:
        say(f"listed {plural(report.objects, 'object')} in {plural(report.files, 'file')}")
        click.echo(shown(report.manifest or ""))


def _summary(bucket: str, given: InventoryConfiguration) -> str:
    what = "all versions" if given.has_versions else "the objects"
    when = given.schedule.frequency.lower() if given.is_enabled else "on request"
    return f"{given.id}: {what} of {bucket}/{given.prefix}, {when}, to {given.target.name}/{given.folder(bucket)}"


def _progress(entry: InventoryEntry) -> str:
    if entry.running is None:
        return f"failed: {entry.error}" if entry.error else ""
    waits = f"; it waits: {entry.error}" if entry.error else ""
    return f"making the report of {entry.running.created}: {plural(entry.running.objects, 'object')} so far{waits}"


def _describe(bucket: str, entry: InventoryEntry) -> list[str]:
    details = (
        f"with the rights of {entry.user}",
        f"newest report: {entry.last.manifest}, {plural(entry.last.objects, 'object')}"
        if entry.last
        else "no report yet",
        _progress(entry),
        f"next report: {entry.next}" if entry.next else "",
    )
    return [_summary(bucket, entry.configuration), *(f"  {line}" for line in details if line)]
