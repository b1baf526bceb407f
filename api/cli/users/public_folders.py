"""`trilith share --public` and `--private`: make a folder of a bucket readable by everybody, or private again."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import click

from api.cli.output import print_json, print_message
from api.client.http import Client, decode
from api.client.names import Name, with_trailing_slash
from api.client.paths import bucket_path
from api.client.progress import escape_for_terminal
from cluster.errors import Refused
from cluster.exit_codes import CommandExit


def make_folder_public(client: Client, name: Name, origin: Callable[[], str], *, listing: bool, as_json: bool) -> None:
    """Make a folder publicly readable, and print the base URL of its objects."""
    if (folder := with_trailing_slash(name.key)) != name.key:
        raise click.UsageError(f"--public is for a folder, such as {name}/; for one object, give --expires never")
    sent = client.send_json("PUT", f"{bucket_path(name.bucket)}/public", {"listing": listing}, {"folder": folder})
    report, url = decode(sent, dict[str, Any]), f"{origin()}/{name.bucket}/{quote(folder)}"
    if as_json:
        print_json({"url": url, **report})
        return
    click.echo(url)
    is_listed = report["access"] == "public-read" or any(
        one["listing"] for one in _public_folders_containing(report, folder)
    )
    lists = (
        "and list the folder" if is_listed else "if they know the names; --with-listing also lets them list the folder"
    )
    print_message(f"everybody may read the objects below this address, {lists}")


def make_folder_private(client: Client, name: Name, *, as_json: bool) -> None:
    """Make a public folder private again.

    Raises Refused (StillPublic) if the bucket's access mode or a parent folder keeps it public. Exits with NOT_FOUND if
    the folder was not public, because its name may be mistyped.
    """
    folder, was_public = with_trailing_slash(name.key), True
    with suppress(Refused):  # the caller may lack the permission to read the policy
        before = decode(client.call("GET", f"{bucket_path(name.bucket)}/access"), dict[str, Any])
        was_public = bool(_public_folders_containing(before, folder))
    sent = client.call("DELETE", f"{bucket_path(name.bucket)}/public", query={"folder": folder})
    report, closed = decode(sent, dict[str, Any]), f"{name.bucket}/{folder}"
    if report["access"] == "public-read":
        remedy = f"`trilith bucket set {name.bucket} --access private`"
        raise Refused(
            "StillPublic", f"{closed} is still public, because the whole bucket is; {remedy} makes the bucket private"
        )
    for one in _public_folders_containing(report, folder):
        raise Refused("StillPublic", f"{closed} is still public, because {name.bucket}/{one['folder']} is")
    if as_json:
        print_json(report)
    print_message(
        f"{escape_for_terminal(closed)} "
        f"{'is private again' if was_public else 'was not a public folder, so nothing has changed'}"
    )
    for one in report.get("still_public", ()):
        print_message(
            f"the bucket is {'' if one['certain'] else 'possibly '}still public through "
            f"{escape_for_terminal(one['by'])}"
        )
    if not was_public:
        raise SystemExit(CommandExit.NOT_FOUND)


def _public_folders_containing(report: dict[str, Any], folder: str) -> list[dict[str, Any]]:
    return [one for one in report.get("public_folders", ()) if folder.startswith(one["folder"])]
