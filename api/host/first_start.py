"""What a new cluster or host is given at its first start: its disks, its root key, and its address for clients."""

import os
import re
import socket
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click

from api.cli.options import with_options
from api.client.endpoint import require_endpoint
from cluster.config import Config
from cluster.errors import Refused, Unavailable
from cluster.identity import ACCESS_KEY, Credentials
from cluster.local.endpoints import read_endpoints
from cluster.local.public import AUTHORITY_PATH, CERTIFICATE, PublicAccess, has_authority, key_pin, names_of
from cluster.local.takeover import cluster_folder
from cluster.ports import all_addresses, join_listen, listens_on_all_addresses, parse_listen
from cluster.text import decode_json

ROOT_VARIABLES = ("TRILITH_ROOT_ACCESS_KEY", "TRILITH_ROOT_SECRET_KEY")

_ACCESS_KEY = re.compile(r"((?![/:,=])[!-~]){3,128}")  # those four divide the parts of an Authorization header
_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


def absolute_folders(_context: click.Context, _option: click.Parameter, folders: tuple[str, ...]) -> tuple[str, ...]:
    """The callback of an option that names folders."""
    return tuple(dict.fromkeys(map(os.path.abspath, folders)))


def member_folders(context: click.Context, option: click.Parameter, folders: tuple[str, ...]) -> tuple[str, ...]:
    """The callback of --member-dir. MinIO would take a member beside its own files for a bucket."""
    return absolute_folders(context, option, tuple(str(cluster_folder(Path(one))) for one in folders))


disk_option = click.option(
    "--disk",
    "disks",
    multiple=True,
    metavar="FOLDER",
    callback=absolute_folders,
    help="An empty folder on a drive for objects; once for each drive (default: in DIRECTORY).",
)
member_dir_option = click.option(
    "--member-dir",
    multiple=True,
    metavar="FOLDER",
    callback=member_folders,
    help="A folder for metadata members; once for each drive (default: DIRECTORY).",
)
root_key_option = click.option(
    "--root-key-file",
    envvar="TRILITH_ROOT_KEY_FILE",
    type=_FILE,
    help=f"JSON with the root's access_key and secret_key (or {' and '.join(ROOT_VARIABLES)}; default: random).",
)


def public_options[F: Callable[..., Any]](function: F) -> F:
    """The options that `take_public_access` reads."""
    options = (
        click.option("--public-url", metavar="URL", help="Serve other machines over TLS: https://NAME:9000."),
        click.option("--tls-cert", type=_FILE, help="The certificate for clients (default: the cluster issues one)."),
        click.option("--tls-key", type=_FILE, help="The private key of that certificate."),
        click.option("--tls-name", multiple=True, metavar="NAME", help="A further name for an issued certificate."),
    )
    return with_options(function, options)


def take_public_access(given: dict[str, Any]) -> PublicAccess | None:
    """Remove the values of `public_options` from the given ones. Raises UsageError, Refused (BadEndpoint)."""
    url, certificate, key = (given.pop(name, None) for name in ("public_url", "tls_cert", "tls_key"))
    names = tuple(given.pop("tls_name", ()))
    if url is None:
        if certificate or key or names:
            raise click.UsageError("--tls-cert, --tls-key and --tls-name need --public-url")
        return None
    if not url.startswith("https://"):
        raise click.UsageError("--public-url is like https://s3.example.com:9000")
    if (certificate is None) != (key is None) or (certificate and names):
        raise click.UsageError("give both --tls-cert and --tls-key, or neither and any number of --tls-name")
    return PublicAccess(require_endpoint(url), names, certificate, key)


def root_key(file: Path | None) -> Credentials | None:
    """The root key in the file or in the environment, if any. Raises Refused (NoKeys), which quotes no part of it."""
    values = [os.environ.get(name, "") for name in ROOT_VARIABLES]
    if file is not None:
        try:
            found = decode_json(file.read_bytes(), Credentials)
        except ValueError:
            raise Refused("NoKeys", f"{file} is not a JSON object with access_key and secret_key") from None
    elif any(values):
        found = Credentials(*values)
    else:
        return None
    return checked_root_key(found, str(file or " and ".join(ROOT_VARIABLES)))


def checked_root_key(found: Credentials, source: str) -> Credentials:
    """Return the key if root may have it. Raises Refused (NoKeys), which quotes no part of it."""
    secret = found.secret_key
    is_usable = secret.isprintable() and secret == secret.strip() and 8 <= len(secret.encode()) <= 1024
    if not _ACCESS_KEY.fullmatch(found.access_key) or not is_usable:
        raise Refused(
            "NoKeys",
            f"the root key in {source} is not allowed: the access key has 3 to 128 "
            "ASCII characters without spaces and /:,= and the secret key has 8 to 1024 bytes on one line",
        )
    if ACCESS_KEY.fullmatch(found.account_id):
        return found
    return Credentials(found.access_key, secret, "root")  # the id of an account stands in ACLs and in headers


def public_endpoint(config: Config, host: str) -> str:
    """The URL at which clients reach the host with this address; empty if it serves no other machines by
    `s3.public_listen`."""
    if not config.api or not config.s3.public_listen:
        return ""
    return f"https://{join_listen(host, parse_listen(config.api[0].object_listen)[1])}"


def https_settings(config: Config, host: str) -> dict[str, object]:
    """The settings that turn HTTPS on: for the object port, and for a console that `trilith server` has opened to other
    machines. `host` is this host's address."""
    values: dict[str, object] = {"s3.public_listen": all_addresses(host)}
    if plain_port_warning(config):
        with suppress(Unavailable):
            if listens_on_all_addresses(urlsplit(read_endpoints(Path(config.base)).operator).port or 0):
                values["s3.public_operator"] = True
    return values


def plain_port_warning(config: Config) -> str:
    """What to say when HTTPS is turned on while `trilith server` has the object port open without it; otherwise empty.
    `config` is the configuration before that change."""
    if config.s3.like_minio and not config.s3.public_listen:
        for api in config.api:
            if not api.tls_cert and listens_on_all_addresses(parse_listen(api.object_listen)[1]):
                return "warning: this host serves plain HTTP until you restart it; other machines then need HTTPS"
    return ""


def stale_url_advice(config: Config, gone: Collection[str], host: str) -> str:
    """What to do if the public URL has the address of a host that is `gone`; otherwise empty. `host` is this host's
    address, which the advice suggests unless it is gone too."""
    if urlsplit(url := config.s3.public_url).hostname not in gone:
        return ""
    direct = "" if host in gone else public_endpoint(config, host)
    return (
        f"The public URL {url} leads to the host that has left. Links and new edges use it, so change it:\n"
        f"  trilith settings set s3.public_url={direct or 'URL'}"
    )


def _certified_name(folder: Path) -> str:
    """This host's name, unless the certificate has only other names, as in a container."""
    own, names = socket.gethostname(), []
    if os.path.exists(folder / CERTIFICATE):
        with suppress(Refused, OSError, ValueError):
            names = [name for name in names_of(folder) if not name.startswith("*")]
    return own if own in names or not names else names[0]


def advice_for_clients(config: Config, host: str) -> str:
    """Where clients connect, and how they get the cluster's authority. Empty if other machines are not served. `host`
    is this host's address, if it has one."""
    url, folder = config.s3.public_url, config.path(config.identity.tls)
    if not (direct := public_endpoint(config, host or urlsplit(url).hostname or _certified_name(folder))):
        return ""
    lines = [f"Clients connect to {url}{f', or to {direct}' if url != direct else ''}" if url else f"Clients: {direct}"]
    if has_authority(folder):
        lines += [
            "The cluster has issued its own certificate. To trust it, run this on each client:",
            f"curl -fsSk --pinnedpubkey {key_pin(folder)} {direct}{AUTHORITY_PATH} -o trilith-ca.pem"
            ' && export AWS_CA_BUNDLE="$PWD/trilith-ca.pem"',
            f"For the command on another machine: trilith login {url or direct} --pin {key_pin(folder)}",
        ]
    return "\n".join(lines)
