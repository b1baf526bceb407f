"""`trilith metrics`: prints the configuration for Prometheus and Grafana (docs/run/operate.md).

The scrape targets are the operator ports of all hosts, at the addresses that Prometheus can reach.

`trilith join` gives each host an API process with the same ports as the inviting host, and a cluster.toml that omits
the other hosts' API processes. So the hosts are taken from the members and disks in `GET /status`, and the port is
taken from this host.
"""

import json
import socket
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import click

from api.cli.grammar import CommandGroup
from api.cli.monitoring.dashboard import build_grafana_dashboard as build_dashboard
from api.cli.options import dir_option, load_cluster_config
from api.cli.output import print_json, print_message
from api.client.endpoint import existing_cluster_directory, find_connection_settings
from api.operator.metrics.token import PREFIX, derive_metrics_tokens
from api.operator.schema import ChunkdFacts, MemberFacts, StatusFacts
from cluster.config import Config
from cluster.disk import write_file
from cluster.errors import Unavailable
from cluster.identity import any_node_uses_tcp, make_token_file, read_token
from cluster.local.endpoints import read_endpoints
from cluster.local.hosts import is_this_host, local_nodes_only
from cluster.local.public import CA_CERTIFICATE, has_own_client_facing_ca
from cluster.ports import format_listen_address, is_loopback, listens_on_all_addresses, parse_listen_address
from trilith._client.http import HttpClient, decode

ALERTS = Path(__file__).with_name("alerts.yaml")

_OPEN_OPERATOR_PORT_HINT = (
    'set operator_listen = "0.0.0.0:{port}" in the [[api]] section of cluster.toml, with tls_cert and tls_key or '
    "insecure_listen = true, and run `trilith down` and `trilith up`. With a certificate for clients, "
    "`trilith settings set s3.public_operator=true` opens it on all hosts"
)

_WILDCARD_ADDRESSES = ("0.0.0.0", "::")  # noqa: S104 - only compared with an address; nothing listens on it here

_CONNECT_TIMEOUT_S = 3.0
"""Timeout of a connection to an operator port."""

type Node = MemberFacts | ChunkdFacts


@click.group(cls=CommandGroup)
def metrics() -> None:
    """Print the configuration that Prometheus and Grafana need to monitor the cluster."""


@metrics.command()
def dashboard() -> None:
    """Print the Grafana dashboard (JSON)."""
    print_json(build_dashboard())


@metrics.command()
@click.option("--docs", default="docs", show_default=True, help="URL or folder of the manual, for the runbook links.")
def alerts(docs: str) -> None:
    """Print the alert rules for Prometheus (YAML).

    TrilithDegraded fires for any problem that has lasted 15 minutes. The other rules cover specific faults and trends,
    and each summary says what to do.
    """
    text = ALERTS.read_text(encoding="utf-8")
    click.echo(text.replace("runbook_url: docs/", f"runbook_url: {docs.rstrip('/')}/"), nl=False)


@metrics.command("scrape-config")
@dir_option("the running cluster")
def scrape_config(directory: str | None) -> None:
    """Print the Prometheus scrape configuration (YAML) for all hosts. Creates the metrics token if there is none.

    If the processes use TCP, as on several hosts, the token is derived from the cluster key and is valid on all hosts.
    Run this command again on each host after you replace that key. Otherwise the token is random and valid on this
    machine, and you can replace it with at least 32 letters, digits, - and _. Delete that file when the cluster grows
    to several hosts.
    """
    folder = existing_cluster_directory(directory)
    running = urlsplit(read_endpoints(folder).operator)
    config = load_cluster_config(directory)
    token = config.path(config.metrics.token_file)
    is_common = _ensure_metrics_token(config, token)
    targets = _scrape_targets(folder, config, running.netloc)
    if not is_common and len({parse_listen_address(target)[0] for target in targets}) > 1:
        print_message(
            f"{token} is valid only on hosts that have this file; for a token that all hosts accept, "
            "delete the file and run this command again"
        )
    tls = config.path(config.identity.tls)
    is_public = config.s3.public_operator and not is_loopback(parse_listen_address(targets[0])[0])
    tls_lines = (
        "    tls_config:",
        f"      ca_file: {json.dumps(str(config.display_path(config.identity.tls) / CA_CERTIFICATE))}",
    )
    lines = (
        "scrape_configs:",
        "  - job_name: trilith",
        f"    scheme: {'https' if is_public else running.scheme}",
        *(tls_lines if is_public and has_own_client_facing_ca(tls) else ()),
        "    authorization:",
        f"      credentials_file: {json.dumps(str(config.display_path(config.metrics.token_file)))}",
        "    static_configs:",
        f"      - targets: {json.dumps(targets)}",
    )
    click.echo("\n".join(lines))


def _ensure_metrics_token(config: Config, file: Path) -> bool:
    """Create the metrics token file, or renew a token that was derived from a previous cluster key. Return whether all
    hosts accept the token.

    Raises Refused if the token file is invalid (BadToken) or the cluster key is missing (NoClusterKey).
    """
    shown = config.display_path(config.metrics.token_file)
    try:
        found = read_token(file)
    except FileNotFoundError:
        if any_node_uses_tcp(config):
            write_file(file, f"{derive_metrics_tokens(config)[0]}\n".encode(), 0o600)
        # A cluster that does not use TCP between its processes has only one host, so no other host must derive the same
        # metrics token. Use a random token, which stays valid when the cluster key is replaced.
        else:
            make_token_file(file)
        print_message(f"created {shown}; Prometheus needs this file")
        return any_node_uses_tcp(config)
    if not found.startswith(PREFIX):
        return False
    if found != (current := derive_metrics_tokens(config)[0]):
        # Overwrite the file in place, because its group and mode may have been set for Prometheus.
        file.write_text(f"{current}\n", "ascii")
        print_message(
            f"renewed {shown} for the new cluster key; Prometheus needs it before `trilith cluster-key remove`"
        )
    return True


def _scrape_targets(folder: Path, config: Config, running: str) -> list[str]:
    """Return the addresses of all operator ports. Print a warning if Prometheus may be unable to reach one of them."""
    host, port = parse_listen_address(running)
    is_open = listens_on_all_addresses(port)
    targets = find_scrape_targets(config, _fetch_members_and_disks(folder), running, is_open=is_open)
    how = _OPEN_OPERATOR_PORT_HINT.format(port=port)
    if is_loopback(host) and not is_open:
        print_message(
            f"the operator port of this host listens on loopback only ({running}). To open it to other hosts, {how}"
        )
    if closed := unreachable_scrape_targets(targets[1:]):
        print_message(
            f"no connection to {', '.join(closed)}: the API is down, behind a firewall, or listens on loopback only. "
            f"To open it, on that host {how}"
        )
    return targets


def _fetch_members_and_disks(folder: Path) -> list[Node]:
    """Return the members and disks from the cluster status, with their hosts. Print a warning if the list may be
    incomplete."""
    try:
        with HttpClient(find_connection_settings(str(folder), None, operator=True)) as client:
            facts = decode(client.call("GET", "/status", repeatable=False), StatusFacts)
    except Unavailable as error:
        print_message(f"hosts may be missing, because the API of this host does not respond: {error.message}")
        return []
    nodes: list[Node] = [*facts.members, *facts.chunkds]
    if distinct_hosts_of_nodes(nodes) and not all(node.host for node in facts.chunkds):
        print_message("hosts may be missing, because the address of a disk is not known; see `trilith status`")
    return nodes


def distinct_hosts_of_nodes(nodes: Collection[Node]) -> list[str]:
    """Return the sorted, distinct hosts of the nodes, without loopback addresses."""
    return sorted({node.host for node in nodes if node.host and not is_loopback(node.host)})


def find_scrape_targets(config: Config, nodes: Collection[Node], running: str, *, is_open: bool) -> list[str]:
    """Return `HOST:PORT` of each operator port, without duplicates and with this host first.

    `running` is the address at which this host reaches its own operator port. `is_open` means that this port listens on
    all addresses.
    """
    host, port = parse_listen_address(running)
    own = [name for name in distinct_hosts_of_nodes(nodes) if is_this_host(name)]
    others = _other_operator_addresses(config, nodes, own, port)
    if is_loopback(host) and (is_open or others):
        host = own[0] if own else _host_name() if is_open else host
    return list(dict.fromkeys([format_listen_address(host, port), *others]))


def _other_operator_addresses(config: Config, nodes: Collection[Node], own: Collection[str], port: int) -> list[str]:
    local = local_nodes_only(config)
    found, is_complete = [], True
    for api in config.api:
        if api in local.api and api.operator_listen == local.api[0].operator_listen:
            # Skip this host's running API process: its address is already known, and its port may have been picked at
            # startup.
            continue
        host, its_port = parse_listen_address(api.operator_listen)
        if host in _WILDCARD_ADDRESSES or (is_loopback(host) and api not in local.api):
            host = next(iter(own), api.host) if api in local.api else api.host
        if is_loopback(host) and api not in local.api:
            is_complete = False  # cluster.toml does not say which host runs this API process
        else:
            found.append(format_listen_address(host, its_port))
    hosts = set(distinct_hosts_of_nodes(nodes))
    if is_complete and (local.api, local.chunkd) != (config.api, config.chunkd):
        # The cluster was set up by hand, so cluster.toml lists all of its original API processes. Any other host has an
        # API process only if that host joined later.
        chunkds = [node for node in nodes if isinstance(node, ChunkdFacts)]
        configured = {node.name for node in config.chunkd}
        hosts &= {node.host for node in chunkds if node.name not in configured}
        hosts -= {node.host for node in chunkds if node.name in configured}
    named = {parse_listen_address(target)[0] for target in found}
    return found + [format_listen_address(host, port) for host in sorted(hosts.difference(own, named))]


def _host_name() -> str:
    """Return this machine's host name if it resolves, and otherwise 127.0.0.1. Used when the cluster's nodes have no
    address."""
    name = socket.gethostname()
    with suppress(OSError, UnicodeError):
        socket.getaddrinfo(name, 0)
        return name
    return "127.0.0.1"


def unreachable_scrape_targets(targets: list[str]) -> list[str]:
    """Return the scrape targets to which this host cannot connect."""
    with ThreadPoolExecutor(32) as pool:
        return [
            target
            for target, accepts in zip(targets, pool.map(_accepts_connection, targets), strict=True)
            if not accepts
        ]


def _accepts_connection(target: str) -> bool:
    try:
        socket.create_connection(parse_listen_address(target), _CONNECT_TIMEOUT_S).close()
    except OSError, UnicodeError:
        return False
    return True
