"""`trilith ls` and `trilith bucket list`."""

from collections.abc import Iterable

import click

from api.cli.options import SelectedCluster, uses_object_port
from api.cli.output import print_json
from api.cli.shell.names import complete_object_name
from api.client import listings, names
from api.client.http import Client
from api.client.progress import escape_for_terminal
from api.protocols.rest.schema import (
    ObjectEntry,
    ObjectPage,
    VersionEntry,
    VersionPage,
)


@click.command()
@click.argument("name", default="", shell_complete=complete_object_name)
@click.option(
    "-r", "--recursive", is_flag=True, help="List all keys below the prefix, instead of grouping them into folders."
)
@click.option("--versions", is_flag=True, help="List versions and delete markers, newest first for each key.")
@click.option("-l", "--long", is_flag=True, help="Also show the storage class.")
@uses_object_port
def ls(name: str, recursive: bool, versions: bool, long: bool, cluster: SelectedCluster, as_json: bool) -> None:
    """List buckets, or the objects of BUCKET[/PREFIX]."""
    name = names.without_scheme(name)
    if versions and not name:
        raise click.UsageError("--versions needs a bucket")
    with cluster.client() as client:
        if not name:
            _list_buckets(client, as_json=as_json)
            return
        list_pages = listings.list_version_pages if versions else listings.list_object_pages
        pages = list_pages(client, names.parse_name(name), "" if recursive else "/")
        _print_listing(pages, versions=versions, long=long, as_json=as_json)


@click.command()
@uses_object_port
def list_buckets(cluster: SelectedCluster, as_json: bool) -> None:
    """List the buckets."""
    _list_buckets(cluster.client(), as_json=as_json)


def _list_buckets(client: Client, *, as_json: bool) -> None:
    found = list(listings.list_buckets(client))
    if as_json:
        print_json({"buckets": [{"name": bucket.name, "created": bucket.created} for bucket in found]})
    for bucket in [] if as_json else found:
        click.echo(f"{bucket.created}  {bucket.name}")


def _print_listing(pages: Iterable[ObjectPage | VersionPage], *, versions: bool, long: bool, as_json: bool) -> None:
    entries: list[ObjectEntry | VersionEntry] = []
    prefixes: list[str] = []
    for page in pages:
        found = page.versions if isinstance(page, VersionPage) else page.objects
        if as_json:
            entries += found
            prefixes += page.prefixes
            continue
        for prefix in page.prefixes:
            click.echo(
                f"{'':<{78 if versions else 40}}{_storage_class_column(None, long=long)}{escape_for_terminal(prefix)}"
            )
        for entry in found:
            size, version = str(entry.size), ""
            if isinstance(entry, VersionEntry):
                size, version = "deleted" if entry.delete_marker else size, f"{entry.version_id:<36}  "
            click.echo(
                f"{entry.created:<24}  {size:>12}  "
                f"{version}{_storage_class_column(entry, long=long)}{escape_for_terminal(entry.key)}"
            )
    if as_json:
        print_json({"versions" if versions else "objects": entries, "prefixes": prefixes})


def _storage_class_column(entry: ObjectEntry | VersionEntry | None, *, long: bool) -> str:
    is_stored = entry is not None and not (isinstance(entry, VersionEntry) and entry.delete_marker)
    name = (entry.storage_class or "STANDARD") if entry is not None and is_stored else ""
    return f"{escape_for_terminal(name):<19}  " if long else ""
