"""Changes this host's address in its local files. `api.steward.host_sync.new_address` then informs the cluster.

The change is recorded first (`cluster.local.hosts.AddressChange`), and every start applies the record until the cluster
has accepted it. If the process is killed at any point, the next start therefore completes the change. Ports, keys and
folders do not change. All functions block.
"""

import os
import shlex
import socket
from contextlib import suppress
from urllib.parse import urlsplit

from cluster.config import ChunkdConfig, Config, MemberConfig, parse_address
from cluster.local.hints import trilith_executable
from cluster.local.hosts import (
    AddressChange,
    is_this_host,
    moved_member_address,
    node_may_use_tcp,
    required_host_of_node,
)
from cluster.local.sections import Document, edit_config
from cluster.ports import is_loopback, own_ipv4_addresses, replace_listen_host, resolve_listen_address, routable_host_of

ADDRESS_CHANGE_PENDING_MESSAGE = (
    "the address change completes when this host reaches a majority of the members; "
    "if other hosts have new addresses too, run `trilith up` with `--peer ADDRESS` for each"
)

type Server = MemberConfig | ChunkdConfig


def local_node_address(config: Config, node: Server) -> str:
    """Return the address at which other nodes connect to a node of this host."""
    return moved_member_address(config, node) or node.dial or node.listen


def find_local_address_and_nodes(config: Config) -> tuple[str, list[Server]]:
    """Return this host's configured address, and the members and chunk daemons that run on this host.

    The host may have lost that address. Both values are empty for a single-machine cluster, and if the local files are
    ambiguous. They can be ambiguous because a host of a manually configured cluster may also have the keys and folders
    of other hosts' nodes, and a joining host has a member's key before that member moves.
    """
    hosts: dict[str, list[Server]] = {}
    nodes: list[Server] = [*config.member, *config.chunkd]
    for node in nodes:
        host = node_may_use_tcp(config, node) and routable_host_of(
            parse_address(local_node_address(config, node), config.base)
        )
        if host and config.path(f"{config.identity.tls}/{node.name}.key").exists():
            hosts.setdefault(host, []).append(node)

    def has_run(node: Server) -> bool:
        return config.log_file(node.name).exists()

    def is_stored_here(node: Server) -> bool:
        return (isinstance(node, ChunkdConfig) and has_run(node)) or os.path.exists(config.path(node.directory))

    def locality_score(host: str) -> tuple[bool, bool, bool]:
        # A disk that has run here is the best evidence of this host's address: a member may have moved away since it
        # ran here, but a disk cannot move.
        have_run = [*filter(has_run, hosts[host])]
        return any(isinstance(node, ChunkdConfig) for node in have_run), bool(have_run), is_this_host(host)

    hosts = {host: nodes for host, nodes in hosts.items() if any(map(is_stored_here, nodes))}
    if len(hosts) > 1:
        best = max(map(locality_score, hosts))
        hosts = {host: nodes for host, nodes in hosts.items() if locality_score(host) == best}
    return hosts.popitem() if len(hosts) == 1 else ("", [])


def missing_configured_address(config: Config) -> str:
    """Return the address that this host's nodes are configured for if the host lost it, or else the empty string."""
    host, nodes = find_local_address_and_nodes(config)
    return "" if any(map(is_this_host, {required_host_of_node(config, node) or host for node in nodes})) else host


def guess_new_address(lost: str) -> str:
    """Guess the address that replaced the `lost` one on this host. Returns a placeholder if there is no clear
    choice."""
    with suppress(OSError, UnicodeError):
        family, _, _, socket_address = resolve_listen_address(lost, 9)
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(socket_address)  # a UDP connect only selects a route, and sends nothing
            return str(probe.getsockname()[0])
    found = set(own_ipv4_addresses())
    return host if len(found) == 1 and not is_loopback(host := found.pop()) else "NEW_ADDRESS"


def address_change_advice(config: Config) -> str:
    """Return a message with the command to run if this host has lost its address, or the empty string otherwise."""
    if not (lost := missing_configured_address(config)):
        return ""
    return (
        f"this host does not have the address {lost}; if its address has changed, run "
        f"`{trilith_executable()} up {shlex.quote(config.home)} --detach --address {guess_new_address(lost)}`"
    )


def url_with_new_address(url: str, change: AddressChange) -> str:
    """Return the URL with the host's new address if it contains the old one, and unchanged otherwise."""
    parts = urlsplit(url)
    if parts.hostname not in change.leaving:
        return url
    netloc = replace_listen_host(f"{parts.netloc}{'' if parts.port else ':0'}", change.address)
    return parts._replace(netloc=netloc.removesuffix(":0")).geturl()


def apply_address_change(config: Config, change: AddressChange) -> Config:
    """Write the new address to `cluster.toml` and return the updated configuration. See `edit_config` for errors."""

    def edit(document: Document) -> None:
        for kind in ("member", "chunkd", "api", "steward"):
            for section in document.get(kind, ()):
                if section["name"] in change.nodes:
                    for key in section.keys() & {"listen", "dial", "object_listen", "operator_listen"}:
                        section[key] = change.with_new_address(section[key])
                    section.update(
                        {key: change.address for key in ("host", "zone") if section.get(key) in change.leaving}
                    )
        s3 = document.get("s3", {})
        if "public_url" in s3:
            s3["public_url"] = url_with_new_address(s3["public_url"], change)
        if s3.get("public_listen") in change.leaving:
            s3["public_listen"] = change.address

    return edit_config(config.base, edit)
