"""`trilith share`: creates links and public folders, for people who have no access key."""

import ipaddress
import os
import time
from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import urlsplit

import click

from api.cli.options import DurationType, dir_option, json_option, version_option
from api.cli.output import print_json, print_message
from api.cli.shell.names import complete_object_name
from api.cli.users import public_folders, stored_links
from api.client import names
from api.client.endpoint import find_connection_settings
from api.protocols.s3.auth.signing_key import EXPIRES_S_MAX
from cluster.config import FILE_NAME, load
from trilith._client import objects
from trilith._client.http import HttpClient
from trilith._client.presigned import presigned_link
from trilith._client.settings import ConnectionSettings, require_endpoint

_CONTAINER_MARKER_PATHS = ("/.dockerenv", "/run/.containerenv", "/run/secrets/kubernetes.io")
"""Paths whose existence shows that the command runs in a container. A container cannot find out under which number its
port is published."""


@click.command()
@click.argument("name", shell_complete=complete_object_name)
@click.option(
    "--expires",
    type=DurationType(never=True),
    metavar="TIME",
    help="How long the link is valid, such as 30d, or never (default 1h).",
)
@click.option(
    "--revocable",
    is_flag=True,
    help="Store even a short-lived link to an object in the cluster, so that you can revoke it.",
)
@click.option("--put", is_flag=True, help="Create an upload link, valid for at most 7d. Use it with: curl -T FILE LINK")
@click.option("--list", "lists", is_flag=True, help="List your links and the public folders of BUCKET.")
@click.option(
    "--revoke",
    "revoke_id",
    metavar="ID",
    help="Revoke the link with this ID in BUCKET.",
)
@click.option("--public", is_flag=True, help="Let everybody read the folder, without a link.")
@click.option("--with-listing", is_flag=True, help="With --public: everybody may also list the folder.")
@click.option("--private", is_flag=True, help="Undo --public.")
@version_option()
@json_option
@click.option(
    "--endpoint",
    help=(
        "URL of the object port to put into the link, as others reach it (default: s3.public_url of the local "
        "cluster). With this option, the credentials are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY if "
        "those are set."
    ),
)
@dir_option("a local cluster")
def share(
    name: str,
    expires: int | None,
    revocable: bool,
    put: bool,
    lists: bool,
    revoke_id: str | None,
    public: bool,
    with_listing: bool,
    private: bool,
    version: str | None,
    as_json: bool,
    endpoint: str | None,
    directory: str | None,
) -> None:
    """Print a link to BUCKET/KEY or BUCKET/FOLDER/ that works without an access key, or make a folder public.

    \b
    trilith share photos/cat.jpg               a link for an hour
    trilith share photos/2026/ --expires 30d   a link to a folder
    trilith share photos --list                your links, with their ids
    trilith share photos --revoke ID           revoke one link
    trilith share photos/logos/ --public       readable without a link

    A user can have 1,000 stored links in a bucket, and a bucket about 6,000. You can revoke your own links, and a user
    who may change the bucket policy can revoke all of them.
    """
    is_link = expires is not None or revocable or put or version is not None
    if sum((is_link, lists, revoke_id is not None, public, private)) > 1 or (with_listing and not public):
        raise click.UsageError("give only one of --list, --revoke, --public, --private and the options of a link")
    target, lasts_s = replace(names.parse_name(name), version=version), 3600 if expires is None else expires
    is_folder, is_long = names.without_scheme(name).endswith("/"), not 0 < lasts_s <= EXPIRES_S_MAX
    if put and version is not None:
        raise click.UsageError("--put stores a new version; leave out --version-id")
    if put and (is_long or revocable or not target.key):
        raise click.UsageError("a link for --put is for one key, works for at most 7d, and cannot be revoked")
    if not (target.key or is_folder or lists or revoke_id is not None or private):
        raise click.UsageError(f"{name!r} has no key; write BUCKET/KEY, or {name}/ for the whole bucket")
    access, shown_endpoint = _find_access_and_link_endpoint(directory, endpoint)
    with HttpClient(access) as client:
        if revoke_id is not None:
            return stored_links.revoke_share_link(client, target.bucket, revoke_id, as_json=as_json)
        if private:
            return public_folders.make_folder_private(client, target, as_json=as_json)
        is_stored = not put and (is_folder or is_long or revocable)
        if not (put or lists or public or is_stored):
            objects.stat(client, target)  # fail now if the object is missing, not when somebody opens the link

        def origin() -> str:
            # Use the client's current endpoint, because the client may have failed over from the first configured
            # endpoint.
            return client.endpoint if shown_endpoint == access.endpoint else shown_endpoint

        if lists:
            return stored_links.print_links_and_public_folders(client, target, origin, as_json=as_json)
        if public:
            public_folders.make_folder_public(client, target, origin, listing=with_listing, as_json=as_json)
        elif is_stored:
            stored_links.create_share_link(client, target, lasts_s, origin, as_json=as_json)
        else:
            _print_presigned_link(
                replace(access, endpoint=origin()), "PUT" if put else "GET", target, lasts_s, as_json=as_json
            )
        _warn_if_link_is_local(access, origin(), is_chosen=endpoint is not None, is_signed=not (public or is_stored))
    return None


def _print_presigned_link(
    access: ConnectionSettings, method: str, target: names.Name, lasts_s: int, *, as_json: bool
) -> None:
    link = presigned_link(access, method, target, lasts_s, now := time.time())
    if as_json:
        until = datetime.fromtimestamp(now + lasts_s, UTC).isoformat(timespec="seconds")
        print_json({"url": link, "method": method, "expires": until})
    else:
        click.echo(link)


def _warn_if_link_is_local(
    access: ConnectionSettings, shown_endpoint: str, *, is_chosen: bool, is_signed: bool
) -> None:
    shown = urlsplit(shown_endpoint)
    is_own_port = not is_chosen and access.directory is not None and shown_endpoint == access.endpoint
    if is_own_port and _is_loopback(shown.hostname or "") and any(map(os.path.exists, _CONTAINER_MARKER_PATHS)):
        refused = ", and editing the address invalidates the link's signature" if is_signed else ""
        print_message(
            f"this link has the address inside the container, {shown.netloc}{refused}. Give the "
            "published address with --endpoint URL, or for all links with `trilith settings set s3.public_url=URL`"
        )
    elif _is_loopback(shown.hostname or ""):
        print_message(
            "this link works only on this machine; use --endpoint URL or s3.public_url to set the address that others "
            "use"
        )


def _find_access_and_link_endpoint(directory: str | None, endpoint: str | None) -> tuple[ConnectionSettings, str]:
    """Return the endpoint and credentials with which this command connects, and the endpoint to put into the link."""
    if endpoint is None:
        access = find_connection_settings(directory, None)
        public_url = "" if access.directory is None else load(access.directory / FILE_NAME).s3.public_url
        return access, require_endpoint(public_url) if public_url else access.endpoint
    if directory is None and os.environ.get("AWS_ACCESS_KEY_ID"):
        access = find_connection_settings(None, endpoint)
        return access, access.endpoint
    return find_connection_settings(directory, None), require_endpoint(endpoint)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
