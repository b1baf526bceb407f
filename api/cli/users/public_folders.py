"""`trilith share --public` and `--private`: make a folder of a bucket readable by everybody, or private again."""

from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import click

from api.cli.output import print_json, print_message
from api.client.names import with_trailing_slash
from api.client.progress import escape_for_terminal
from cluster.errors import Refused
from cluster.exit_codes import CommandExit
from trilith._client.http import HttpClient, decode
from trilith._client.names import Name
from trilith._client.paths import bucket_path


def make_folder_public(
    client: HttpClient, name: Name, origin: Callable[[], str], *, listing: bool, as_json: bool
) -> None:
    """Make a folder publicly readable, and print the base URL of its objects."""
    if (folder := with_trailing_slash(name.key)) != name.key:
        raise click.UsageError(f"--public is for a folder, such as {name}/; for one object, give --expires never")
    sent = client.send_json("PUT", f"{bucket_path(name.bucket)}/public", {"listing": listing}, {"folder": folder})
    report, url = decode(sent, dict[str, Any]), f"{origin()}/{name.bucket}/{quote(folder)}"
    if report["access"] != "public-read" and not _public_folders_containing(report, folder):
        print_message("warning: a Deny in the bucket's policy overrides this for some or all anonymous requests")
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


def make_folder_private(client: HttpClient, name: Name, *, as_json: bool) -> None:
    """Make a public folder private again.

    Raises Refused (StillPublic) if the public may still access or list keys in it. Exits with NOT_FOUND if the folder
    was not public, because its name may be mistyped.
    """
    folder = with_trailing_slash(name.key)
    sent = client.call("DELETE", f"{bucket_path(name.bucket)}/public", query={"folder": folder})
    report, closed = decode(sent, dict[str, Any]), f"{name.bucket}/{folder}"
    if exposures := report.get("folder_still_public"):  # during an upgrade, an older host reports this without an error
        raise Refused("StillPublic", f"{closed} is still public through {exposures[0]['by']}")
    if as_json:
        print_json(report)
    result = (
        "is private again"
        if (was_public := report["was_public"])
        else "was not a public folder, so nothing has changed"
    )
    print_message(f"{escape_for_terminal(closed)} {result}")
    if not was_public:
        raise SystemExit(CommandExit.NOT_FOUND)


def _public_folders_containing(report: dict[str, Any], folder: str) -> list[dict[str, Any]]:
    return [one for one in report.get("public_folders", ()) if folder.startswith(one["folder"])]
