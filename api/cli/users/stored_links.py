"""Creates, lists and revokes the share links that are stored in the cluster, for `trilith share`. The parameter
`origin` returns the base URL for a link."""

from collections.abc import Callable
from shlex import quote as shell_quote
from typing import Any
from urllib.parse import quote

import click

from api.cli.output import format_table, print_json, print_message
from api.client.progress import escape_for_terminal
from cluster.errors import Refused
from trilith._client import listings
from trilith._client.http import HttpClient, decode
from trilith._client.names import Name
from trilith._client.paths import bucket_path


def create_share_link(
    client: HttpClient, target: Name, lasts_s: int, origin: Callable[[], str], *, as_json: bool
) -> None:
    """Create and print a revocable link that is valid for `lasts_s` seconds, or forever if that is 0."""
    body = {"key": target.key, "expires_s": lasts_s, "version": target.version}
    try:
        made = _link_with_url(
            decode(client.send_json("POST", _share_links_api_path(target.bucket), body), dict[str, Any]), origin
        )
    except Refused as error:
        if error.code == "NoSuchKey":
            print_message("to share a folder, end its name with a slash")
        raise
    if target.key.endswith("/") and listings.first_key(client, target) is None:
        print_message(f"warning: {escape_for_terminal(str(target))} has no objects yet")
    if as_json:
        print_json(made | {"method": "GET"})
        return
    click.echo(made["url"])
    until = f"until {_format_expiry(made['expires'])}" if made["expires"] else "indefinitely"
    print_message(
        f"the link works {until}; `trilith share {shell_quote(target.bucket)} --revoke {made['id']}` revokes it"
    )


def print_links_and_public_folders(
    client: HttpClient, where: Name, origin: Callable[[], str], *, as_json: bool
) -> None:
    """Print the stored links below a name, and the public folders if the caller may read the bucket's policy."""
    found = decode(client.call("GET", _share_links_api_path(where.bucket)), dict[str, Any])["links"]
    links, access = [_link_with_url(one, origin) for one in found if where.selection.selects(one["key"])], {}
    try:
        access = decode(client.call("GET", f"{bucket_path(where.bucket)}/access"), dict[str, Any])
    except Refused as error:
        print_message(f"it is not known which folders are public: {escape_for_terminal(error.message)}")
    whole_bucket = [{"folder": "", "listing": True}] if access.get("access") == "public-read" else []
    folders = whole_bucket + access.get("public_folders", [])
    named = {
        f"the public {what} {where.bucket}/{one['folder']}" for one in folders for what in ("folder", "listing of")
    }
    others = [one for one in access.get("still_public", ()) if one["by"] not in named]
    if as_json:
        print_json({"links": links, "public_folders": folders, "still_public": others})
        return
    rows = [
        (
            one["id"],
            escape_for_terminal(f"{where.bucket}/{one['key']}"),
            escape_for_terminal(one["owner"]),
            _format_expiry(one["expires"]),
            one["url"] or "",
        )
        for one in links
    ]
    if rows:
        click.echo(format_table([("ID", "NAME", "OWNER", "UNTIL", "LINK"), *rows]))
    else:
        print_message(
            "there are no revocable links; short-lived links to objects are not stored, so they are not listed"
        )
    for one in folders:
        click.echo(
            f"public{', with its listing' if one['listing'] else ''}: "
            f"{where.bucket}/{escape_for_terminal(one['folder'])}"
        )
    for one in others:
        click.echo(f"{'' if one['certain'] else 'possibly '}public through {escape_for_terminal(one['by'])}")


def revoke_share_link(client: HttpClient, bucket: str, link_id: str, *, as_json: bool) -> None:
    """Revoke a stored link. `link_id` is the link's id or its entire URL."""
    link_id = link_id.rpartition("=")[2][:12] if "=" in link_id else link_id
    client.call("DELETE", f"{_share_links_api_path(bucket)}/{quote(link_id, safe='')}").body()
    if as_json:
        print_json({"withdrawn": link_id})
    else:
        print_message(f"revoked the link {link_id}")


def _share_links_api_path(bucket: str) -> str:
    return f"{bucket_path(bucket)}/links"


def _link_with_url(link: dict[str, Any], origin: Callable[[], str]) -> dict[str, Any]:
    path = link.pop("path")
    return {"url": path and origin() + path, **link}


def _format_expiry(iso: str | None) -> str:
    return f"{iso[:16].replace('T', ' ')} UTC" if iso else "no expiry"
