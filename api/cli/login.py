"""`trilith login` and `trilith profile`: keep the URL and the key of a cluster on another machine."""

import os
import re
import shlex
import sys
import tempfile
from dataclasses import replace
from urllib.parse import urlsplit

import click

from api.cli.grammar import Verbs
from api.cli.options import TEXT, json_option, yes_option
from api.cli.output import confirm, print_json, say, table
from api.client import profiles
from api.client.certificate_authority import fetch_authority
from api.client.endpoint import Access, checked_keys, profile_in_use, require_endpoints, with_environment_keys
from api.client.http import Client
from api.client.ports import find_port, read_ports
from api.client.progress import shown
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.ports import is_loopback
from cluster.typed_files import read_secret, read_text


@click.command()
@click.argument("url")
@click.option("--name", help="The name of the profile (default: the host in URL).")
@click.option("--access-key", type=TEXT, help="Your access key (default: AWS_ACCESS_KEY_ID, or it is asked for).")
@click.option("--secret-key-file", help="File with its secret key, or - for standard input.")
@click.option("--pin", help="Trust the cluster's own authority; `trilith certificate list` on a host prints the pin.")
@click.option("--ca", metavar="FILE", help="Trust the authorities in this PEM file (or AWS_CA_BUNDLE).")
@click.option("--operator-endpoint", metavar="URL", help="URL of the operator port, if a proxy gives it another.")
@yes_option
def login(
    url: str,
    name: str | None,
    access_key: str | None,
    secret_key_file: str | None,
    pin: str | None,
    ca: str | None,
    operator_endpoint: str | None,
    yes: bool,
) -> None:
    """Keep the URL of a cluster and your key in a profile, which later commands use.

    URL is the address of the S3 API or of the console. Give several with commas, and commands use any that works.
    """
    first, *others = require_endpoints(url)
    if pin is not None and (ca or not first.startswith("https:")):
        raise click.UsageError("--pin needs a URL with https://, and excludes --ca")
    name = name or profiles.by_option() or re.sub(r"[^a-z0-9.]+", "-", urlsplit(first).hostname or "").strip("-")
    file = profiles.file_of(name)
    _confirm_plain_http([first, *others, *(require_endpoints(operator_endpoint) if operator_endpoint else ())], yes=yes)
    access = Access(first, "", "", fallbacks=tuple(others), confirmed=False)
    authority = _authority(access, pin, ca or os.environ.get("AWS_CA_BUNDLE"))
    with tempfile.NamedTemporaryFile(delete_on_close=False) as trusted:
        trusted.write(authority)
        trusted.close()  # so that Windows lets OpenSSL open it
        access = replace(access, ca_file=trusted.name if authority else None)
        objects = _with_keys(find_port(access, "object"), access_key, secret_key_file)
        with Client(objects) as client, suppress_refused("AccessDenied"):  # a valid key need not have this right
            client.call("GET", "/buckets", query={"limit": "1"})
        operator = _operator_endpoints(access, operator_endpoint)
    found = profiles.Profile(objects.endpoints, objects.access_key, objects.secret_key, objects.session_token, operator)
    profiles.save(name, found, authority)
    click.echo(f"saved the profile {name} in {shown(str(file))}")
    if operator:
        click.echo(f"the console is at {operator[0]}")
    _use(name)


def _confirm_plain_http(urls: list[str], *, yes: bool) -> None:
    """Ask before objects go to another machine without TLS. Raises Refused (NotConfirmed)."""
    if plain := [url for url in map(urlsplit, urls) if url.scheme == "http" and not is_loopback(url.hostname or "")]:
        places = shown(", ".join(url.geturl() for url in plain))
        say(f"warning: later commands connect unencrypted to {places}, so others can read and change the responses")
        if not yes:
            confirm("nothing was sent; use https://", option="on a network that you trust, --yes")


def _authority(access: Access, pin: str | None, ca: str | None) -> bytes:
    """The authorities to trust as PEM; empty for the system's. Raises Refused (WrongCertificate, NotConfirmed)."""
    if not access.endpoint.startswith("https:"):
        return b""
    if pin is None and ca:
        return read_text(ca).encode()
    offer = fetch_authority(access.endpoints)
    if pin is not None:
        if offer is None:
            raise Refused("WrongCertificate", f"{access.endpoint} has no authority of its own; leave out --pin")
        if pin != offer.pin:
            raise Refused("WrongCertificate", f"{access.endpoint} has another key than the one in --pin")
    elif offer is None:
        return b""
    else:
        say(f"The cluster has issued its own certificate. Its pin is\n  {offer.pin}")
        say("Continue only if `trilith certificate list` on a host shows the same pin.")
        confirm("the certificate was not accepted", option="--pin")
    return offer.authority


def _with_keys(access: Access, access_key: str | None, secret_key_file: str | None) -> Access:
    """The access with the keys from the options, the environment or the terminal. Raises Refused (NoKeys)."""
    if not (access_key or secret_key_file) and any(map(os.environ.get, ("AWS_ACCESS_KEY_ID", "AWS_PROFILE"))):
        found = with_environment_keys(access.endpoint, "`trilith login` without --access-key")
        say(f"using the access key {found.access_key} of the environment")
        return replace(
            access, access_key=found.access_key, secret_key=found.secret_key, session_token=found.session_token
        )
    if not (access_key and secret_key_file) and not sys.stdin.isatty():
        raise Refused("NoKeys", "without a terminal, give --access-key and --secret-key-file")
    name = access_key or click.prompt("Access key", err=True)
    secret = read_secret(secret_key_file) if secret_key_file else click.prompt("Secret key", hide_input=True, err=True)
    return checked_keys(replace(access, access_key=name.strip(), secret_key=secret.strip()), "the key")


def _operator_endpoints(access: Access, given: str | None) -> tuple[str, ...]:
    """The URLs of the operator port; none if it was not found. Raises Refused (TwoClusters), Unavailable."""
    own = read_ports(access)
    if given is not None:
        first, *others = require_endpoints(given)
        operator = find_port(replace(access, endpoint=first, fallbacks=tuple(others)), "operator")
        if own is not None and ((its := read_ports(operator)) is None or its.cluster_id != own.cluster_id):
            raise Refused("TwoClusters", f"{given} is not a port of the cluster at {access.endpoint}")
        return operator.endpoints
    try:
        if own is not None:
            return find_port(access, "operator").endpoints
        reason = "the cluster does not name its operator port; give it with --operator-endpoint"
    except Unavailable as error:
        reason = error.message
    say(f"warning: only commands for buckets and objects work, because {shown(reason)}")
    return ()


def _use(name: str) -> None:
    profiles.set_default(name)
    if profile_in_use() != name:
        option = shlex.join(("trilith", "--profile", name))
        say(f"warning: ./data or a variable of this shell comes before the default profile; here, use `{option}`")


@click.group(cls=Verbs)
def profile() -> None:
    """List, choose and remove the profiles of `trilith login`.

    `trilith --profile NAME COMMAND`, or the variable TRILITH_PROFILE, uses another profile than the default.
    """


@profile.command("list")
@json_option
def list_profiles(as_json: bool) -> None:
    """List the profiles, without their secret keys."""
    found, default = {name: profiles.read(name) for name in profiles.names()}, profiles.default()
    if as_json:
        public = ("endpoints", "operator_endpoints", "access_key")
        fields = {name: {field: getattr(one, field) for field in public} for name, one in found.items()}
        print_json([{"name": name, "default": name == default, **fields[name]} for name in found])
    elif found:
        rows = [
            (name, ",".join(one.endpoints), one.access_key, "yes" * (name == default)) for name, one in found.items()
        ]
        click.echo(table([("name", "endpoints", "access key", "default"), *rows]))
    else:
        say("there are no profiles; `trilith login URL` makes one")


@profile.command()
@click.argument("name")
def use(name: str) -> None:
    """Make the profile NAME the default."""
    _use(name)
    click.echo(f"the default profile is {name}")


@profile.command()
@click.argument("name")
def remove(name: str) -> None:
    """Delete the profile NAME from this machine. Its key stays valid."""
    profiles.remove(name)
    click.echo(f"removed the profile {name}")
