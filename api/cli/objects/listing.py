"""`trilith ls` and `trilith bucket list`."""

from collections.abc import Iterable, Iterator

import click

from api.cli.options import SelectedCluster, partial_name_option, uses_object_port
from api.cli.output import print_json
from api.cli.shell.names import complete_object_name
from api.client import names
from api.client.progress import escape_for_terminal
from trilith._client import listings
from trilith._client.http import HttpClient
from trilith._protocol.schema import ObjectEntry, VersionEntry, VersionPage

type _Row = ObjectEntry | VersionEntry | str
"""An object, a version, or the name of a folder."""


@click.command()
@click.argument("name", default="", shell_complete=complete_object_name)
@click.option(
    "-r", "--recursive", is_flag=True, help="List all keys below the prefix, instead of grouping them into folders."
)
@click.option("--versions", is_flag=True, help="List versions and delete markers, newest first for each key.")
@click.option("-l", "--long", is_flag=True, help="Also show the storage class.")
@partial_name_option
@uses_object_port
def ls(
    name: str, recursive: bool, versions: bool, long: bool, is_partial: bool, cluster: SelectedCluster, as_json: bool
) -> None:
    """List buckets, or the objects of BUCKET[/PREFIX]."""
    name = names.without_scheme(name)
    if versions and not name:
        raise click.UsageError("--versions needs a bucket")
    with cluster.client() as client:
        if not name:
            _list_buckets(client, as_json=as_json)
            return
        rows = _list_rows(client, names.parse_name(name, is_partial=is_partial), recursive=recursive, versions=versions)
        _print_listing(rows, versions=versions, long=long, as_json=as_json)


@click.command()
@uses_object_port
def list_buckets(cluster: SelectedCluster, as_json: bool) -> None:
    """List the buckets."""
    _list_buckets(cluster.client(), as_json=as_json)


def _list_buckets(client: HttpClient, *, as_json: bool) -> None:
    found = list(listings.list_buckets(client))
    if as_json:
        print_json({"buckets": [{"name": bucket.name, "created": bucket.created} for bucket in found]})
    for bucket in [] if as_json else found:
        click.echo(f"{bucket.created}  {bucket.name}")


def _list_rows(client: HttpClient, name: names.Name, *, recursive: bool, versions: bool) -> Iterator[_Row]:
    if name.selection.is_prefix:
        list_pages = listings.list_version_pages if versions else listings.list_object_pages
        for page in list_pages(client, name, "" if recursive else "/"):
            yield from page.prefixes
            yield from page.versions if isinstance(page, VersionPage) else page.objects
        return
    for entry in listings.select_versions(client, name) if versions else listings.select_objects(client, name):
        if entry.key != name.key and not recursive:
            yield name.selection.folder
            return
        yield entry


def _print_listing(rows: Iterable[_Row], *, versions: bool, long: bool, as_json: bool) -> None:
    if as_json:
        found = list(rows)
        entries = [row for row in found if not isinstance(row, str)]
        prefixes = [row for row in found if isinstance(row, str)]
        print_json({"versions" if versions else "objects": entries, "prefixes": prefixes})
        return
    for row in rows:
        if isinstance(row, str):
            click.echo(
                f"{'':<{78 if versions else 40}}{_storage_class_column(None, long=long)}{escape_for_terminal(row)}"
            )
            continue
        size, version = str(row.size), ""
        if isinstance(row, VersionEntry):
            size, version = "deleted" if row.delete_marker else size, f"{row.version_id:<36}  "
        click.echo(
            f"{row.created:<24}  {size:>12}  "
            f"{version}{_storage_class_column(row, long=long)}{escape_for_terminal(row.key)}"
        )


def _storage_class_column(entry: ObjectEntry | VersionEntry | None, *, long: bool) -> str:
    is_stored = entry is not None and not (isinstance(entry, VersionEntry) and entry.delete_marker)
    name = (entry.storage_class or "STANDARD") if entry is not None and is_stored else ""
    return f"{escape_for_terminal(name):<19}  " if long else ""
