"""`trilith login` and `trilith profile`: save the URL of a remote cluster and an access key in a profile."""

import os
import re
import shlex
import sys
import tempfile
from dataclasses import replace
from urllib.parse import urlsplit

import click

from api.cli.grammar import CommandGroup
from api.cli.options import TEXT, json_option, yes_option
from api.cli.output import confirm, format_table, print_json, print_message
from api.client import logins
from api.client.ca_certificate import fetch_ca_certificate
from api.client.endpoint import profile_in_use
from api.client.progress import escape_for_terminal
from cluster.errors import Refused, Unavailable, suppress_refused
from cluster.input_files import read_secret, read_text
from cluster.ports import is_loopback
from trilith._client import profiles
from trilith._client.http import HttpClient
from trilith._client.ports import fetch_ports_document, find_settings_for_port
from trilith._client.settings import (
    ConnectionSettings,
    require_endpoints,
    settings_with_environment_keys,
    validate_keys,
)


@click.command()
@click.argument("url")
@click.option("--name", help="The name of the profile (default: the host in URL).")
@click.option("--access-key", type=TEXT, help="Your access key (default: AWS_ACCESS_KEY_ID, or a prompt).")
@click.option("--secret-key-file", help="File with your secret key, or - for standard input.")
@click.option(
    "--pin", help="Trust the cluster's own CA if it has this pin. `trilith certificate list` on a host prints the pin."
)
@click.option("--ca", metavar="FILE", help="Trust the CA certificates in this PEM file (or AWS_CA_BUNDLE).")
@click.option(
    "--operator-endpoint", metavar="URL", help="URL of the operator port, if a proxy serves it at a different URL."
)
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
    """Save the URL of a cluster and your access key in a profile, which later commands use.

    URL is the address of the S3 API or of the console. If you give several URLs, separated by commas, commands use any
    that works.

    The profile has your secret key in plain text, in a file that only you can read. Log in again after you replace your
    key or the CA. On macOS, pass --ca for a CA that is only in the keychain.
    """
    first, *others = require_endpoints(url)
    if pin is not None and (ca or not first.startswith("https:")):
        raise click.UsageError("--pin needs a URL with https://, and excludes --ca")
    name = (
        name
        or logins.profile_name_from_option()
        or re.sub(r"[^a-z0-9.]+", "-", urlsplit(first).hostname or "").strip("-")
    )
    file = profiles.profile_file(name)
    _confirm_plain_http([first, *others, *(require_endpoints(operator_endpoint) if operator_endpoint else ())], yes=yes)
    access = ConnectionSettings(first, "", "", fallbacks=tuple(others), confirmed=False)
    ca_pem = _choose_trusted_ca(access, pin, ca or os.environ.get("AWS_CA_BUNDLE"))
    with tempfile.NamedTemporaryFile(delete_on_close=False) as trusted:
        trusted.write(ca_pem)
        trusted.close()  # on Windows, OpenSSL cannot open a file that is still open here
        access = replace(access, ca_file=trusted.name if ca_pem else None)
        objects = _with_login_credentials(find_settings_for_port(access, "object"), access_key, secret_key_file)
        # A valid key may lack the permission to list buckets.
        with HttpClient(objects) as client, suppress_refused("AccessDenied"):
            client.call("GET", "/buckets", query={"limit": "1"})
        operator = _find_operator_endpoints(access, operator_endpoint)
    found = profiles.Profile(objects.endpoints, objects.access_key, objects.secret_key, objects.session_token, operator)
    logins.save(name, found, ca_pem)
    click.echo(f"saved the profile {name} in {escape_for_terminal(str(file))}")
    if operator:
        click.echo(f"the console is at {operator[0]}")
    _set_default_profile(name)


def _confirm_plain_http(urls: list[str], *, yes: bool) -> None:
    """Warn and ask for confirmation if a non-loopback URL uses plain HTTP. Raises Refused (NotConfirmed) if the user
    declines."""
    if plain := [url for url in map(urlsplit, urls) if url.scheme == "http" and not is_loopback(url.hostname or "")]:
        url_list = escape_for_terminal(", ".join(url.geturl() for url in plain))
        print_message(
            f"warning: later commands connect unencrypted to {url_list}, so others can read and change the responses"
        )
        if not yes:
            confirm("nothing was sent; use https://", option="on a network that you trust, --yes")


def _choose_trusted_ca(access: ConnectionSettings, pin: str | None, ca: str | None) -> bytes:
    """Return the CA certificates to trust, as PEM. An empty result selects the system's trust store.

    Raises Refused if the cluster's CA does not match `pin` (WrongCertificate), or if the user does not accept the CA
    (NotConfirmed).
    """
    if not access.endpoint.startswith("https:"):
        return b""
    if pin is None and ca:
        return read_text(ca).encode()
    offer = fetch_ca_certificate(access.endpoints)
    if pin is not None:
        if offer is None:
            raise Refused(
                "WrongCertificate",
                f"{access.endpoint} does not use a certificate from the cluster's own CA; leave out --pin",
            )
        if pin != offer.pin:
            raise Refused("WrongCertificate", f"the CA of {access.endpoint} does not match --pin")
    elif offer is None:
        return b""
    else:
        print_message(f"The cluster has issued its own certificate. Its pin is\n  {offer.pin}")
        print_message("Continue only if `trilith certificate list` on a host shows the same pin.")
        confirm("the certificate was not accepted", option="--pin")
    return offer.certificate


def _with_login_credentials(
    access: ConnectionSettings, access_key: str | None, secret_key_file: str | None
) -> ConnectionSettings:
    """Return `access` with the credentials from the options, the environment or a prompt. Raises Refused (NoKeys) if
    none are available."""
    if not (access_key or secret_key_file) and any(map(os.environ.get, ("AWS_ACCESS_KEY_ID", "AWS_PROFILE"))):
        found = settings_with_environment_keys(access.endpoint, "`trilith login` without --access-key")
        print_message(f"using the access key {found.access_key} from the environment")
        return replace(
            access, access_key=found.access_key, secret_key=found.secret_key, session_token=found.session_token
        )
    if not (access_key and secret_key_file) and not sys.stdin.isatty():
        raise Refused("NoKeys", "without a terminal, give --access-key and --secret-key-file")
    name = access_key or click.prompt("Access key", err=True)
    secret = read_secret(secret_key_file) if secret_key_file else click.prompt("Secret key", hide_input=True, err=True)
    return validate_keys(replace(access, access_key=name.strip(), secret_key=secret.strip()), "the key")


def _find_operator_endpoints(access: ConnectionSettings, given: str | None) -> tuple[str, ...]:
    """Return the URLs of the operator port, or an empty tuple if the port was not found.

    Raises Refused (TwoClusters) if `given` belongs to another cluster, and Unavailable if a port does not respond.
    """
    own = fetch_ports_document(access)
    if given is not None:
        first, *others = require_endpoints(given)
        operator = find_settings_for_port(replace(access, endpoint=first, fallbacks=tuple(others)), "operator")
        if own is not None and ((its := fetch_ports_document(operator)) is None or its.cluster_id != own.cluster_id):
            raise Refused("TwoClusters", f"{given} is not a port of the cluster at {access.endpoint}")
        return operator.endpoints
    try:
        if own is not None:
            return find_settings_for_port(access, "operator").endpoints
        reason = "the cluster does not advertise its operator port; give the URL with --operator-endpoint"
    except Unavailable as error:
        reason = error.message
    print_message(f"warning: only commands for buckets and objects work, because {escape_for_terminal(reason)}")
    return ()


def _set_default_profile(name: str) -> None:
    logins.set_default_profile(name)
    if profile_in_use() != name:
        option = shlex.join(("trilith", "--profile", name))
        print_message(
            "warning: ./data or an environment variable takes precedence over the default profile; in this shell, "
            f"use `{option}`"
        )


@click.group(cls=CommandGroup)
def profile() -> None:
    """List, choose and remove the profiles of `trilith login`.

    To use a profile other than the default, run `trilith --profile NAME COMMAND`, or set TRILITH_PROFILE.
    """


@profile.command("list")
@json_option
def list_profiles(as_json: bool) -> None:
    """List the profiles, without their secret keys."""
    found, default = (
        {name: profiles.read_profile(name) for name in profiles.profile_names()},
        profiles.default_profile_name(),
    )
    if as_json:
        public = ("endpoints", "operator_endpoints", "access_key")
        fields = {name: {field: getattr(one, field) for field in public} for name, one in found.items()}
        print_json([{"name": name, "default": name == default, **fields[name]} for name in found])
    elif found:
        rows = [
            (name, ",".join(one.endpoints), one.access_key, "yes" * (name == default)) for name, one in found.items()
        ]
        click.echo(format_table([("name", "endpoints", "access key", "default"), *rows]))
    else:
        print_message("there are no profiles; `trilith login URL` creates one")


@profile.command()
@click.argument("name")
def use(name: str) -> None:
    """Make the profile NAME the default."""
    _set_default_profile(name)
    click.echo(f"the default profile is {name}")


@profile.command()
@click.argument("name")
def remove(name: str) -> None:
    """Delete the profile NAME from this machine. Its access key stays valid."""
    logins.remove(name)
    click.echo(f"removed the profile {name}")
