"""`trilith thaw`: restores objects from an archive storage class. It is not called `restore`, because backups use that
name."""

import click
import msgspec

from api.cli.options import (
    SelectedCluster,
    parse_object_or_prefix,
    partial_name_option,
    uses_object_port,
    version_option,
)
from api.cli.output import print_json
from api.cli.shell.names import complete_object_name
from api.client import names
from api.client.progress import escape_for_terminal
from cluster.errors import Refused
from cluster.text import plural
from metaraft.protocol.commands.lifecycle import RESTORE_DAYS_MAX
from trilith._client import listings
from trilith._client.http import HttpClient, decode
from trilith._client.paths import bucket_path, version_query


@click.command()
@click.argument("name", metavar="BUCKET/KEY", shell_complete=complete_object_name)
@click.option(
    "--days",
    type=click.IntRange(1, RESTORE_DAYS_MAX),
    default=7,
    show_default=True,
    help="Number of days for which the object stays readable.",
)
@click.option("-r", "--recursive", is_flag=True, help="Thaw all archived objects below BUCKET/PREFIX.")
@partial_name_option
@version_option()
@uses_object_port
def thaw(
    name: str,
    days: int,
    recursive: bool,
    is_partial: bool,
    version: str | None,
    cluster: SelectedCluster,
    as_json: bool,
) -> None:
    """Make an object in an archive storage class readable for a number of days.

    This needs s3:RestoreObject. It is immediate, takes no space, and lasts until midnight UTC after the last day. Its
    end sends no event. The object stays in its class, and lifecycle rules still apply; copy it onto itself to take it
    out of the archive. Snapshots, replication, checks and repair read archived objects without this.
    """
    where = parse_object_or_prefix(name, version, recursive=recursive, is_partial=is_partial)
    with cluster.client() as client:
        count, until = (
            _restore_archived_prefix(client, where, days)
            if recursive
            else (1, _restore_archived_object(client, where, days))
        )
    if as_json:
        print_json({"restored": count, "restored_until": until})
    elif until is None:
        click.echo(f"no object below {escape_for_terminal(name)} is in an archive")
    else:
        click.echo(
            f"restored {plural(count, 'object') if recursive else escape_for_terminal(name)} until {until[:19]}Z"
        )


def _restore_archived_object(client: HttpClient, name: names.Name, days: int) -> str:
    """Restore one archived object for `days`, and return the time at which the restored copy expires."""
    query = {"key": name.key, "days": str(days), **version_query(name)}
    response = client.call("POST", f"{bucket_path(name.bucket)}/restore", query=query)
    return decode(response, dict[str, str])["restored_until"]


def _restore_archived_prefix(client: HttpClient, prefix: names.Name, days: int) -> tuple[int, str | None]:
    """Restore all archived objects below a prefix. Return their number, and the earliest time at which a restored copy
    expires."""
    count, first = 0, None
    for entry in listings.select_objects(client, prefix):
        if entry.storage_class is msgspec.UNSET:  # the STANDARD class, which is never an archive
            continue
        try:
            until = _restore_archived_object(client, names.Name(prefix.bucket, entry.key), days)
        except Refused as error:
            if error.code not in ("InvalidObjectState", "NoSuchKey"):
                raise
        else:
            count, first = count + 1, first or until
    return count, first
