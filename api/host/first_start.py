"""Creates the cluster of a new host, with its root key, and tells the operator how clients can reach that host."""

import os
import re
import socket
from collections.abc import Collection
from contextlib import suppress
from copy import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from api.host.folders.mount_records import record_mount
from api.host.spec import HostSpec
from cluster.config import Config
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.identity import ACCESS_KEY, Credentials, read_credentials
from cluster.local.api_processes import record_automatic_api_count
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.local.endpoints import read_endpoints
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.public import CA_URL_PATH, CERTIFICATE, certificate_names, has_own_client_facing_ca, key_pin
from cluster.local.restored import refuse_unfinished_recovery
from cluster.local.server_layout import record_first_layout, settings_for_redundancy
from cluster.local.supervisor import RUN_NAME, hold_supervisor_lock, remove_new_folders_on_failure
from cluster.local.takeover import refuse_minio_data
from cluster.planner.model import Plan
from cluster.planner.weights import placement_weights
from cluster.ports import (
    format_listen_address,
    is_loopback,
    listens_on_all_addresses,
    parse_listen_address,
    wildcard_address,
)
from cluster.text import decode_json

ROOT_VARIABLES = ("TRILITH_ROOT_ACCESS_KEY", "TRILITH_ROOT_SECRET_KEY")

WELL_KNOWN_PASSWORD = "minioadmin"  # noqa: S105 - a server refuses it
"""MinIO's default root password, which releases up to 0.5 gave to a server that was started without a root key."""

_ACCESS_KEY = re.compile(r"((?![/:,=])[!-~]){3,128}")  # excludes the four separators of an Authorization header


def create_cluster(spec: HostSpec) -> Config:
    """Create a cluster without starting it. Raises Refused if the folder has data, or if another process uses it."""
    refuse_minio_data([spec.folder, *spec.disks])
    with remove_new_folders_on_failure(spec.folder), hold_supervisor_lock(spec.folder / RUN_NAME):
        refuse_unfinished_recovery(spec.folder)
        made = create_cluster_in_locked_folders(spec)
    record_mount(Path(made.base))
    return made


def create_cluster_in_locked_folders(
    spec: HostSpec, key: Credentials | None = None, plan: Plan | None = None, *, forks: bool = False, **fields: Any
) -> Config:
    """Create a cluster in folders that the caller has already locked. `key` overrides the root key of `spec`. A
    server needs the `plan` of its layout.

    `cluster.local.create.initialize_cluster` documents the other arguments and the errors.
    """
    shape = replace(spec.shape(), root_key=key or read_root_key(spec.root_key_file))
    if plan is not None:
        shape, fields = options_for_plan(shape, plan), settings_for_redundancy(plan.after.default) | fields
    made = initialize_cluster(spec.folder, shape, forks=forks, **fields)
    if plan is not None:
        record_first_layout(made, plan)
    if not spec.is_server or len(spec.folders) > 1:
        record_automatic_api_count(made, None if spec.apis else shape.apis)
    return made


def options_for_plan(shape: ClusterOptions, plan: Plan) -> ClusterOptions:
    """Return the options of a new server, with the members and the weights of its plan."""
    drives, weights = plan.after.drives, placement_weights(plan.after)
    members = tuple(one.folder for one in drives for _ in range(one.members))
    return replace(
        shape,
        members=len(members),
        member_dir=members if len(drives) > 1 else (),
        weights=tuple(weights[one.folder] for one in drives),
    )


def is_external_address(host: str) -> bool:
    """Return whether other hosts can use this name or address, which excludes wildcard and loopback addresses."""
    return host not in ("0.0.0.0", "::") and not is_loopback(host)  # noqa: S104 - only compared, never bound


def read_root_key(file: Path | None) -> Credentials | None:
    """Return the root key from `file` or from the environment, or None if neither specifies one.

    Raises Refused (NoKeys) if the key is not valid.
    """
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
    return validate_root_key(found, str(file or " and ".join(ROOT_VARIABLES)))


def validate_root_key(found: Credentials, source: str) -> Credentials:
    """Validate a root key, and return it. Raises Refused (NoKeys) if it is invalid; the message never quotes the
    key."""
    secret = found.secret_key
    is_usable = secret.isprintable() and secret == secret.strip() and 8 <= len(secret.encode()) <= 1024
    if not _ACCESS_KEY.fullmatch(found.access_key) or not is_usable:
        raise Refused(
            "NoKeys",
            f"the root key in {source} is not allowed: the access key must have 3 to 128 ASCII characters, "
            "without spaces or any of /:,= and the secret key must have 8 to 1024 bytes on one line",
        )
    if ACCESS_KEY.fullmatch(found.account_id):
        return found
    # Use the account id "root": the root user's name may contain characters that are not valid in ACLs and headers.
    return Credentials(found.access_key, secret, "root")


def refuse_well_known_root_key(config: Config, named: Credentials | None) -> None:
    """Check that a server has `WELL_KNOWN_PASSWORD` only if that is the root key that its owner has `named` for this
    start. Raises Refused (NoKeys) otherwise."""
    stored = read_credentials(config.path(config.identity.credentials)).secret_key
    if stored != WELL_KNOWN_PASSWORD or (named is not None and named.secret_key == stored):
        return
    step = "Set MINIO_ROOT_USER and MINIO_ROOT_PASSWORD to a key of your own, and start `trilith server` again"
    if is_reachable_by_other_hosts(config):
        step = (
            f"All hosts share that key, so start `trilith server` with MINIO_ROOT_USER and MINIO_ROOT_PASSWORD set to "
            f"{stored}, and then run `trilith key rotate-root --revoke`"
        )
    raise Refused("NoKeys", f"the root password of this server is {stored}, which everybody knows. {step}")


def public_endpoint(config: Config, host: str) -> str:
    """Return the HTTPS URL of the object port at the address `host`, or "" if `s3.public_listen` is not set."""
    if not config.api or not config.s3.public_listen:
        return ""
    return f"https://{format_listen_address(host, _object_port(config))}"


def _object_port(config: Config) -> int:
    """Return the object port of the running host, which a command-line option may have set, or else the configured
    port."""
    with suppress(TrilithError, OSError):
        return urlsplit(read_endpoints(Path(config.base)).object).port or 0
    return parse_listen_address(config.api[0].object_listen)[1]


def is_private_server(config: Config) -> bool:
    """Return whether this is a single-machine `trilith server` that is not known to listen on all addresses."""
    return (
        config.is_server
        and not is_reachable_by_other_hosts(config)
        and not listens_on_all_addresses(_object_port(config))
    )


def https_settings(config: Config, host: str) -> dict[str, object]:
    """Return the settings that enable HTTPS on the object port. `host` is this host's address.

    If `trilith server` serves the console to other machines, the settings enable HTTPS for the console too.
    """
    values: dict[str, object] = {"s3.public_listen": wildcard_address(host)}
    if plain_http_warning(config):
        with suppress(Unavailable):
            if listens_on_all_addresses(urlsplit(read_endpoints(Path(config.base)).operator).port or 0):
                values["s3.public_operator"] = True
    return values


def plain_http_warning(config: Config) -> str:
    """Return a warning if HTTPS is being enabled while `trilith server` serves plain HTTP to other machines, or else
    "".

    `config` is the configuration before that change.
    """
    is_plain = not config.s3.public_listen and any(not api.tls_cert for api in config.api)
    if config.is_server and is_plain and listens_on_all_addresses(_object_port(config)):
        return "warning: this host serves plain HTTP until you restart it; other machines then need HTTPS"
    return ""


def stale_url_advice(config: Config, gone: Collection[str], host: str) -> str:
    """Return advice to change the public URL if it points to one of the removed hosts in `gone`, or else "".

    `host` is this host's address, which the advice suggests unless this host was removed too.
    """
    if urlsplit(url := config.s3.public_url).hostname not in gone:
        return ""
    direct = "" if host in gone else public_endpoint(config, host)
    return (
        f"The public URL {url} leads to the host that has left. Links and new edges use it, so change it:\n"
        f"  trilith settings set s3.public_url={direct or 'URL'}"
    )


def _host_name_in_certificate(folder: Path) -> str:
    """Return a host name that clients can verify against this host's certificate.

    This is the machine's host name if the certificate lists it, and otherwise the certificate's first name, as in a
    container.
    """
    own, names = socket.gethostname(), []
    if os.path.exists(folder / CERTIFICATE):
        with suppress(Refused, OSError, ValueError):
            names = [name for name in certificate_names(folder) if not name.startswith("*")]
    return own if own in names or not names else names[0]


def client_connection_instructions(config: Config, host: str) -> str:
    """Return instructions that say where clients connect, and how they get the cluster's CA certificate.

    The result is empty if the host does not serve other machines. `host` is this host's address, if it has one.
    """
    url, folder = config.s3.public_url, config.path(config.identity.tls)
    if not (direct := public_endpoint(config, host or urlsplit(url).hostname or _host_name_in_certificate(folder))):
        return ""
    lines = [f"Clients connect to {url}{f', or to {direct}' if url != direct else ''}" if url else f"Clients: {direct}"]
    if has_own_client_facing_ca(folder):
        lines += [
            "The cluster has issued its own certificate. To trust it, run this on each client:",
            f"curl -fsSk --pinnedpubkey {key_pin(folder)} {direct}{CA_URL_PATH} -o trilith-ca.pem"
            ' && export AWS_CA_BUNDLE="$PWD/trilith-ca.pem"',
            f"To use the trilith command on another machine: trilith login {url or direct} --pin {key_pin(folder)}",
        ]
    return "\n".join(lines)
