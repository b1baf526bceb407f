"""Determines which nodes of a configuration run on this host.

A node whose `host` is set runs on the host with that name or address. Otherwise a member or chunk daemon runs on the
host that has the address to which other nodes connect. No node connects to an API process or a steward, so these run on
the host that has their key. A member that has moved stores its new address in its folder.
"""

import contextlib
import ipaddress
import os
import socket
from pathlib import Path

import msgspec

from cluster.config import (
    FILE_NAME,
    ApiConfig,
    ChunkdConfig,
    Config,
    MemberConfig,
    StewardConfig,
    UnixAddress,
    load,
    parse_address,
)
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.local.endpoints import is_copied_folder
from cluster.name_resolution import resolve_host
from cluster.ports import is_address_in_use, replace_listen_host, routable_host_of

_LOCATION_FILE = "run/location"

_ANYWHERE = "localhost"
"""The default value of `host`, which means that no host is set."""

LISTEN_FILE = "listen"
"""File in a member's folder with its listen address, if that differs from the configured one."""

ADDRESS_FILE = "address.json"
"""File in the cluster folder with the last `AddressChange`."""


class AddressChange(msgspec.Struct, frozen=True):
    """A record that the `nodes` of a host have moved to a new `address`.

    `former` lists all earlier addresses of the host, and `leaving` lists those that the cluster may still be using.
    Until the change `is_published`, the host also tries to reach members at the `peers`.
    """

    cluster_id: str
    address: str = ""
    nodes: tuple[str, ...] = ()
    former: tuple[str, ...] = ()
    leaving: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    is_published: bool = False

    def with_new_address(self, location: str) -> str:
        """Replace a previous address in `tcp:HOST:PORT` or `HOST:PORT` with the new one. Other text is unchanged."""
        listen = location.removeprefix("tcp:")
        is_previous = listen.rpartition(":")[0].strip("[]") in self.former
        return location.removesuffix(listen) + replace_listen_host(listen, self.address) if is_previous else location


def read_address_change(config: Config) -> AddressChange | None:
    """Return the last change of this host's address, or None if there was none in this cluster."""
    with contextlib.suppress(OSError, *UNDECODABLE):
        found = msgspec.json.decode(Path(config.base, ADDRESS_FILE).read_bytes(), type=AddressChange)
        return found if found.cluster_id == config.cluster_id else None
    return None


def pending_address_change(config: Config) -> AddressChange | None:
    """Return the last change of this host's address if it has not been published to the cluster yet, or else None."""
    change = read_address_change(config)
    return None if change is None or change.is_published else change


def write_address_change(config: Config, change: AddressChange) -> None:
    """Store an address change in the cluster folder. Raises OSError if the file cannot be written."""
    write_file(Path(config.base, ADDRESS_FILE), msgspec.json.encode(change), 0o644)


def local_nodes_only(config: Config) -> Config:
    """Return a copy of the configuration that contains only the nodes of this host."""
    members = tuple(node for node in config.member if _runs_on_this_host(config, node))
    chunkds = tuple(node for node in config.chunkd if _runs_on_this_host(config, node))
    is_single_host = (members, chunkds) == (config.member, config.chunkd)

    def runs_here(node: ApiConfig | StewardConfig) -> bool:
        if node.host != _ANYWHERE:
            return is_this_host(node.host)
        return is_single_host or (config.path(config.identity.tls) / f"{node.name}.key").exists()

    return msgspec.structs.replace(
        config,
        member=members,
        chunkd=chunkds,
        api=tuple(node for node in config.api if runs_here(node)),
        steward=tuple(node for node in config.steward if runs_here(node)),
    )


def record_cluster_folder_path(config: Config) -> None:
    """Record the cluster folder's own path in that folder, so that a copy of the folder can find its original."""
    with contextlib.suppress(OSError):
        Path(config.base, _LOCATION_FILE).write_bytes(os.fsencode(os.path.realpath(config.base)))


def refuse_copied_folder(config: Config) -> None:
    """Check that the folder is not a copy that would conflict with its original.

    Raises Refused (CopiedFolder) if the copy uses the original's drives, or the addresses of the running original.
    """
    if (original := _load_original_config(config)) and (shared := _node_folders(config) & _node_folders(original)):
        raise Refused(
            "CopiedFolder",
            f"{config.base} is a copy of {original.base}, and both use {', '.join(sorted(shared))}. Copy that data "
            f"too, and correct `directory` in the copy's {FILE_NAME}. If the copy replaces the original, "
            "rename the original",
        )
    if is_copied_folder(Path(config.base)):
        local = local_nodes_only(config)
        if any(
            is_address_in_use(parse_address(node.listen, config.base))
            for nodes in (local.member, local.chunkd)
            for node in nodes
        ):
            message = (
                f"{config.base} is a copy of a cluster that runs at the same addresses; stop the original cluster first"
            )
            raise Refused("CopiedFolder", message)


def _load_original_config(config: Config) -> Config | None:
    """Return the configuration of the folder from which this one was copied, or None.

    The original may have another cluster id, if it was recovered after the copy was made.
    """
    with contextlib.suppress(OSError, ValueError, Refused):
        folder = Path(os.fsdecode(Path(config.base, _LOCATION_FILE).read_bytes()))
        if folder.is_absolute() and not folder.samefile(config.base):
            return load(folder / FILE_NAME)
    return None


def _node_folders(config: Config) -> set[str]:
    local = local_nodes_only(config)
    return {os.path.realpath(config.path(node.directory)) for nodes in (local.member, local.chunkd) for node in nodes}


def has_server_folder_moved(config: Config) -> bool:
    """Return whether this is a `trilith server` folder whose disk is not at its configured path, because the folder was
    moved or copied.

    The configured paths are then unsafe to use: they may lead to the original drives from which the folder was copied.
    """
    for node in config.chunkd:
        own, configured = Path(config.base, node.name), Path(config.base, node.directory)
        if configured.name == node.name and os.path.exists(own / "format") and config.is_server:
            return not (os.path.exists(configured) and own.samefile(configured))
    return False


def own_host_address(config: Config) -> str:
    """Return the address at which other hosts reach this host. It is empty in a single-machine cluster."""
    local = local_nodes_only(config)
    nodes: list[MemberConfig | ChunkdConfig] = [*local.member, *local.chunkd]
    return next(
        filter(None, (routable_host_of(parse_address(node.dial or node.listen, config.base)) for node in nodes)), ""
    )


def _runs_on_this_host(config: Config, node: MemberConfig | ChunkdConfig) -> bool:
    return (host := required_host_of_node(config, node)) is None or is_this_host(host)


def required_host_of_node(config: Config, node: MemberConfig | ChunkdConfig) -> str | None:
    """Return the name or address that a host must have to run the node, or None for a node on a Unix socket."""
    if node.host != _ANYWHERE:
        return node.host
    moved = moved_member_address(config, node) if node_may_use_tcp(config, node) else ""
    dialled = parse_address(moved or node.dial or node.listen, config.base)
    return None if isinstance(dialled, UnixAddress) else dialled.host


def node_may_use_tcp(config: Config, node: MemberConfig | ChunkdConfig) -> bool:
    """Return False if the cluster has only Unix sockets. Callers then need not read a node's address from a drive that
    may be spun down."""
    return node.listen.startswith("tcp:") or os.path.exists(config.unresolved_path(config.identity.tls) / "ca.pem")


def moved_member_address(config: Config, node: MemberConfig | ChunkdConfig) -> str:
    """Return the address stored in a member's folder, which overrides the configured address.

    The result is empty unless the node is a member that was created for a different address.
    """
    if isinstance(node, MemberConfig):
        with contextlib.suppress(OSError):  # a failed drive must not keep the other nodes from starting
            location = Path(config.path(node.directory), LISTEN_FILE).read_text("utf-8").strip()
            # Apply the host's address change when reading. The member's address file is not rewritten, because its
            # drive may be unmounted while the address changes.
            return change.with_new_address(location) if (change := read_address_change(config)) else location
    return ""


def is_this_host(name: str) -> bool:
    """Return whether a name or address refers to this machine. Returns False if the name cannot be resolved."""
    return is_own_hostname(name) or any(map(_is_own_address, resolve_host(name)))


def is_own_hostname(name: str) -> bool:
    """Return whether a name is this host's name, or a prefix of its fully qualified name.

    For example, `trilith-0.trilith-hosts` matches `trilith-0.trilith-hosts.default.svc.cluster.local`.
    """
    own, name = socket.gethostname().lower(), name.lower()
    return name in (own, own.partition(".")[0]) or (
        "." in name and f"{socket.getfqdn().lower()}.".startswith(f"{name}.")
    )


def _is_own_address(host: str) -> bool:
    """Return whether an IP address belongs to this host.

    The kernel uses a local address as the source of packets to that same address. Binding would prove nothing, because
    some hosts can bind addresses that they do not have (net.ipv4.ip_nonlocal_bind).
    """
    address = ipaddress.ip_address(host.partition("%")[0])
    if address.is_unspecified or address.is_loopback:
        return True
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))  # a UDP connect only selects a route, and sends nothing
            return bool(probe.getsockname()[0] == host)
    except OSError:
        return False


def is_reachable_by_other_hosts(config: Config) -> bool:
    """Return whether the members listen on addresses that other hosts can reach, whether or not any host has joined."""
    return any(routable_host_of(parse_address(member.dial or member.listen, config.base)) for member in config.member)
