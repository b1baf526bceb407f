"""Gives this host another address, in its own files. `api.steward.host_sync.new_address` then tells the cluster.
Blocking.

The change is recorded first (`cluster.local.hosts.AddressChange`), and each start applies the record until the cluster
knows it. So a kill at any point needs no more than the next start. Ports, keys and folders stay as they are.
"""

import os
import shlex
import socket
from contextlib import suppress
from urllib.parse import urlsplit

from cluster.config import ChunkdConfig, Config, MemberConfig, address
from cluster.local.hints import program
from cluster.local.hosts import AddressChange, is_this_host, may_use_tcp, moved_to, required_host
from cluster.local.sections import Document, edit_config
from cluster.ports import host_of, is_loopback, listen_address, own_addresses, with_host

PENDING = (
    "the change of addresses ends when this host reaches a majority of the members; if other hosts have new addresses "
    "too, run `trilith up` with `--peer ADDRESS` for each"
)

type Server = MemberConfig | ChunkdConfig


def place_of(config: Config, node: Server) -> str:
    """Where the others connect to a node of this host."""
    return moved_to(config, node) or node.dial or node.listen


def own_servers(config: Config) -> tuple[str, list[Server]]:
    """The address that the files give this host, which it may have lost, and its members and disks. Both are empty on
    a single machine, and if the files do not tell.

    In a cluster that was set up by hand, a host may also have keys and folders of the other hosts' nodes. A host
    that joins has the key of a member before that member moves.
    """
    hosts: dict[str, list[Server]] = {}
    nodes: list[Server] = [*config.member, *config.chunkd]
    for node in nodes:
        host = may_use_tcp(config, node) and host_of(address(place_of(config, node), config.base))
        if host and config.path(f"{config.identity.tls}/{node.name}.key").exists():
            hosts.setdefault(host, []).append(node)

    def has_run(node: Server) -> bool:
        return config.log_file(node.name).exists()

    def is_kept_here(node: Server) -> bool:
        return (isinstance(node, ChunkdConfig) and has_run(node)) or os.path.exists(config.path(node.directory))

    def evidence(host: str) -> tuple[bool, bool, bool]:
        have_run = [*filter(has_run, hosts[host])]  # a member may have moved away since, a disk cannot
        return any(isinstance(node, ChunkdConfig) for node in have_run), bool(have_run), is_this_host(host)

    hosts = {host: nodes for host, nodes in hosts.items() if any(map(is_kept_here, nodes))}
    if len(hosts) > 1:
        best = max(map(evidence, hosts))
        hosts = {host: nodes for host, nodes in hosts.items() if evidence(host) == best}
    return hosts.popitem() if len(hosts) == 1 else ("", [])


def lost_address(config: Config) -> str:
    """The address that this host's members and disks need, if the host does not have it; otherwise empty."""
    host, nodes = own_servers(config)
    return "" if any(map(is_this_host, {required_host(config, node) or host for node in nodes})) else host


def likely_address(lost: str) -> str:
    """The address that this host has instead of a lost one, or a placeholder if that is not clear."""
    with suppress(OSError, UnicodeError):
        family, _, _, place = listen_address(lost, 9)
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(place)  # sends nothing
            return str(probe.getsockname()[0])
    found = set(own_addresses())
    return host if len(found) == 1 and not is_loopback(host := found.pop()) else "NEW_ADDRESS"


def address_advice(config: Config) -> str:
    """The cause and the command if this host has lost its address; otherwise empty."""
    if not (lost := lost_address(config)):
        return ""
    return (
        f"this host does not have the address {lost}; if its address has changed, run "
        f"`{program()} up {shlex.quote(config.home)} --detach --address {likely_address(lost)}`"
    )


def changed_url(url: str, change: AddressChange) -> str:
    """A URL with the new address, if it has the one that the host is leaving."""
    parts = urlsplit(url)
    if parts.hostname not in change.leaving:
        return url
    netloc = with_host(f"{parts.netloc}{'' if parts.port else ':0'}", change.address)
    return parts._replace(netloc=netloc.removesuffix(":0")).geturl()


def apply_change(config: Config, change: AddressChange) -> Config:
    """Write the new address to cluster.toml. Returns and raises as `edit_config`."""

    def edit(document: Document) -> None:
        for kind in ("member", "chunkd", "api", "steward"):
            for section in document.get(kind, ()):
                if section["name"] in change.nodes:
                    for key in section.keys() & {"listen", "dial", "object_listen", "operator_listen"}:
                        section[key] = change.translated(section[key])
                    section.update(
                        {key: change.address for key in ("host", "zone") if section.get(key) in change.leaving}
                    )
        s3 = document.get("s3", {})
        if "public_url" in s3:
            s3["public_url"] = changed_url(s3["public_url"], change)
        if s3.get("public_listen") in change.leaving:
            s3["public_listen"] = change.address

    return edit_config(config.base, edit)
