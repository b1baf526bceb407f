"""`trilith share`: links to objects for those who have no key."""

import ipaddress
import os
import time
from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import urlsplit

import click

from api.cli.options import Duration, dir_option, json_option, version_option
from api.cli.output import print_json, say
from api.cli.shell.names import complete_name
from api.client import names, objects
from api.client.endpoint import Access, find, require_endpoint
from api.client.http import Client
from api.client.presigned import presigned_link
from api.s3.auth.signing_key import EXPIRES_S_MAX
from cluster.config import FILE_NAME, load

_CONTAINER_MARKS = ("/.dockerenv", "/run/.containerenv", "/run/secrets/kubernetes.io")
"""A container cannot find out under which number its port is published."""


@click.command()
@click.argument("name", shell_complete=complete_name)
@click.option("--expires", type=Duration(), default="1h", metavar="TIME", help="Default 1h, at most 7d.")
@click.option("--put", is_flag=True, help="A link to upload the object: curl -T FILE LINK")
@version_option()
@json_option
@click.option(
    "--endpoint",
    help="URL of the object port for the link, as others reach it (default: s3.public_url of the local cluster). Keys "
    "from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY if they are set, else of the local cluster.",
)
@dir_option("a local cluster")
def share(
    name: str,
    expires: int,
    put: bool,
    version: str | None,
    as_json: bool,
    endpoint: str | None,
    directory: str | None,
) -> None:
    """Print a link to BUCKET/KEY that works without a key until it expires."""
    if put and version is not None:
        raise click.UsageError("--put stores a new version; leave out --version-id")
    if expires > EXPIRES_S_MAX:
        raise click.UsageError(
            "a link works for at most 7d; for longer, add a key (`trilith key add`), or let everybody read the bucket "
            "(`trilith bucket set BUCKET --access public-read`)"
        )
    target = names.with_key(name, version)
    access, shown_endpoint = _find(directory, endpoint)
    if not put:
        with Client(access) as client:
            objects.stat(client, target)  # fail now if the object is missing, not when somebody opens the link
        if shown_endpoint == access.endpoint:
            shown_endpoint = client.endpoint  # the first endpoint may be down
    method, now = "PUT" if put else "GET", time.time()
    link = presigned_link(replace(access, endpoint=shown_endpoint), method, target, expires, now)
    if as_json:
        until = datetime.fromtimestamp(now + expires, UTC).isoformat(timespec="seconds")
        print_json({"url": link, "method": method, "expires": until})
    else:
        click.echo(link)
    shown = urlsplit(shown_endpoint)
    is_own_port = endpoint is None and access.directory is not None and shown_endpoint == access.endpoint
    if is_own_port and _is_loopback(shown.hostname or "") and any(map(os.path.exists, _CONTAINER_MARKS)):
        say(
            f"this link has the address inside the container, {shown.netloc}, and an edited link is refused. Give the "
            "published address with --endpoint URL, or for all links with `trilith settings set s3.public_url=URL`"
        )
    elif _is_loopback(shown.hostname or ""):
        say("this link works only on this machine; --endpoint URL or s3.public_url gives the address that others use")


def _find(directory: str | None, endpoint: str | None) -> tuple[Access, str]:
    """Return the access that this command uses, and the endpoint to put into the link."""
    if endpoint is None:
        access = find(directory, None)
        public_url = "" if access.directory is None else load(access.directory / FILE_NAME).s3.public_url
        return access, require_endpoint(public_url) if public_url else access.endpoint
    if directory is None and os.environ.get("AWS_ACCESS_KEY_ID"):
        access = find(None, endpoint)
        return access, access.endpoint
    return find(directory, None), require_endpoint(endpoint)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
