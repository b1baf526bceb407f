"""Adds a chunk daemon to this host: plans its section of the configuration, and creates its certificate and its disk.

The section is written last, and until then the daemon is not part of the cluster. If an interrupted attempt left a disk
in the daemon's folder, that disk is reused. But a disk in that folder may also have been removed from the cluster, and
only the metadata shows which case applies. So when the metadata is not available, a new node gets a folder that does
not exist yet.
"""

import os
import re
import secrets
from collections.abc import Collection, Mapping, Sequence
from itertools import count
from pathlib import Path

import msgspec

from api.steward.host_sync.registration import require_ca_key
from chunkd.prepare import prepare_first_disk
from cluster.config import (
    CHUNK_DAEMON,
    ChunkdConfig,
    Config,
    MemberConfig,
    TcpAddress,
    UnixAddress,
    invalid,
    parse_address,
)
from cluster.errors import Refused
from cluster.identity import any_node_uses_tcp, make_node_certificate
from cluster.local.create import socket_folder
from cluster.local.hosts import local_nodes_only, moved_member_address
from cluster.local.sections import add_chunkd_section
from cluster.local.weights import file_system_size_bytes, placement_weight_for_size
from cluster.ports import free_loopback_ports, free_node_ports, is_address_in_use, routable_host_of
from cluster.twin_files import has_format_file

_NAME_PREFIX = "chunk-"


def plan_chunk_daemon(
    config: Config,
    name: str | None = None,
    *,
    directory: str | None = None,
    zone: str | None = None,
    weight: int | None = None,
    listen: str | None = None,
    taken: Collection[str] | None = None,
    zones: Mapping[str, str] | None = None,
    scale: Sequence[tuple[int, int]] = (),
) -> ChunkdConfig:
    """Return the configuration for a new chunk daemon on this host. By default it is set up like this host's other
    nodes.

    `taken` has the node names in the metadata, in addition to the configured names. It is None if the metadata was not
    read. `zones` has each node's zone in the metadata, which overrides the configured zone. `scale` has the weights and
    sizes of the cluster's disks; without it, the default weight is scaled to the disks of this host.

    Raises Refused (NameTaken, BadConfig, NoFreePorts) if the name is in use, the result is invalid, or no port is free.
    """
    names = {node.name for node in config.nodes} | {*(taken or ())}
    if name is None:
        free = (each for number in count(1) if (each := f"{_NAME_PREFIX}{number}") not in names)
        name = next(each for each in free if taken is not None or not os.path.lexists(config.path(each)))
    elif name in names:
        raise Refused("NameTaken", f"the name {name} is taken by a current or removed node; choose another name")
    local = local_nodes_only(config)
    neighbours = _local_storage_nodes(config)
    if weight is None:
        scale = scale or [(one.weight, file_system_size_bytes(config.path(one.directory))) for one in local.chunkd]
        weight = placement_weight_for_size(file_system_size_bytes(config.path(directory or name)), scale)
    node = ChunkdConfig(
        name=name,
        disk_id=secrets.token_hex(16),
        listen="",
        directory=directory or name,
        host=neighbours[0].host if neighbours else "localhost",
        weight=weight,
    )
    own, dialled = choose_free_node_addresses(config, name) if listen is None else (listen, "")
    node = msgspec.structs.replace(node, listen=own, dial=dialled)
    node = msgspec.structs.replace(node, zone=_default_zone(config, local, node, zones or {}) if zone is None else zone)
    reason = invalid(msgspec.structs.replace(config, chunkd=(*config.chunkd, node)))
    if reason is not None:
        raise Refused("BadConfig", reason)
    endpoint = parse_address(own, config.base)
    if isinstance(endpoint, TcpAddress) and not endpoint.port:
        raise Refused("BadAddress", f"{own} has no port; specify one, so that other nodes can connect to {name}")
    if isinstance(endpoint, TcpAddress) and not any_node_uses_tcp(config):
        raise Refused("BadAddress", "this cluster was created with --transport unix, and has no keys for TCP")
    return node


def choose_free_node_addresses(config: Config, name: str) -> tuple[str, str]:
    """Choose free `listen` and `dial` addresses for a new node on this host.

    Raises Refused: BadAddress if the host has no node to copy the address from, and NoFreePorts if no port is free.
    """
    if not (neighbours := _local_storage_nodes(config)):
        raise Refused(
            "BadAddress",
            "this host has no member or chunk daemon yet whose address could be used; specify --socket tcp:HOST:PORT",
        )
    return _choose_node_addresses(config, neighbours, name)


def _local_storage_nodes(config: Config) -> list[MemberConfig | ChunkdConfig]:
    local = local_nodes_only(config)
    return [*local.chunkd, *(_member_with_current_address(config, node) for node in local.member)]


def _member_with_current_address(config: Config, node: MemberConfig) -> MemberConfig:
    """Return the configuration of a local member with its current address, which differs from cluster.toml if it has
    moved."""
    moved = moved_member_address(config, node)
    return msgspec.structs.replace(node, listen=moved, dial="") if moved else node


def _external_host(config: Config, node: MemberConfig | ChunkdConfig) -> str:
    """Return the host name or IP address at which other hosts reach a node, or "" if only this machine can reach it."""
    return routable_host_of(parse_address(node.dial or node.listen, config.base))


def _default_zone(config: Config, local: Config, node: ChunkdConfig, registered: Mapping[str, str]) -> str:
    """Return the default zone of a new daemon: the zone of its host, or a zone of its own in a single-machine
    cluster."""
    host = _external_host(config, node)
    if not host and local.chunkd == config.chunkd:
        return re.sub(f"^{_NAME_PREFIX}", "zone-", node.name)
    if local.chunkd:
        return registered.get(local.chunkd[0].name, local.chunkd[0].zone)
    return host or node.host


def _choose_node_addresses(
    config: Config, neighbours: Sequence[MemberConfig | ChunkdConfig], name: str
) -> tuple[str, str]:
    """Choose the `listen` and `dial` addresses of a new node on the same host as the `neighbours`."""
    neighbour = neighbours[0]
    listen = parse_address(neighbour.listen, config.base)
    # This cluster was created for a single machine, and was later opened to other hosts.
    if _external_host(config, neighbour) and not routable_host_of(listen):
        return _choose_node_addresses(
            config, [msgspec.structs.replace(one, listen=one.dial or one.listen, dial="") for one in neighbours], name
        )
    if isinstance(listen, UnixAddress):
        return f"unix:{socket_folder(Path(config.base), config.cluster_id)}/{name}.sock", ""
    if not _external_host(config, neighbour):
        port = next(port for port in free_loopback_ports(8) if not is_address_in_use(TcpAddress(listen.host, port)))
    else:
        # Avoid the ports of the host's other nodes, even if their processes are stopped.
        addresses = [parse_address(other.listen, config.base) for other in neighbours]
        [port] = free_node_ports(
            listen.host, 1, [endpoint.port for endpoint in addresses if isinstance(endpoint, TcpAddress)]
        )
    dialled = parse_address(neighbour.dial, config.base) if neighbour.dial else None
    return str(TcpAddress(listen.host, port)), (
        str(TcpAddress(dialled.host, port)) if isinstance(dialled, TcpAddress) else ""
    )


def is_folder_formatted_as_disk(config: Config, node: ChunkdConfig) -> bool:
    """Return whether the folder of a planned node is already formatted as a disk."""
    return has_format_file(config.path(node.directory))


def add_node(
    config: Config, node: ChunkdConfig, in_use: Mapping[str, str] | None = None
) -> tuple[Config, ChunkdConfig]:
    """Create the certificate and the disk of a planned node, and add its section to cluster.toml.

    `in_use` maps the disk ids of other nodes to the names of these nodes. Returns the new configuration, and the node
    with the id of its disk.

    Raises Refused (NoAuthority, PrepareFailed, DiskInUse, BadConfig) if one of these steps is not possible, and
    Unavailable (ConfigInUse) if another command is editing cluster.toml.
    """
    format_folder_as_disk(config, node, in_use, only_check=True)
    if any_node_uses_tcp(config):
        _issue_certificate(config, node.name)
    node = msgspec.structs.replace(node, disk_id=format_folder_as_disk(config, node, in_use))
    return add_chunkd_section(config.base, node), node


def format_folder_as_disk(
    config: Config, node: ChunkdConfig, in_use: Mapping[str, str] | None, *, only_check: bool = False
) -> str:
    """Format the folder of a planned node as its disk, and return the disk id.

    Raises Refused: PrepareFailed if the folder cannot be formatted, and DiskInUse if it belongs to another node.
    """
    folder = config.path(node.directory)
    for other in config.nodes:
        if isinstance(other, ChunkdConfig | MemberConfig) and folder == config.path(other.directory):
            raise Refused("DiskInUse", f"{folder} is the folder of {other.name}")
    try:
        disk_id = prepare_first_disk(folder, config.cluster_id, only_check=only_check)
    except (Refused, OSError) as error:
        reason = f"{error.code}: {error}" if isinstance(error, Refused) else error
        raise Refused("PrepareFailed", f"could not create a disk for {node.name}: {reason}") from error
    owner = ({other.disk_id: other.name for other in config.chunkd} | {**(in_use or {})}).get(disk_id)
    if owner is not None:
        raise Refused("DiskInUse", f"{folder} is the disk of {owner}")
    return disk_id


def _issue_certificate(config: Config, name: str) -> None:
    folder = config.path(config.identity.tls)
    try:
        if not (folder / f"{name}.pem").exists():
            require_ca_key(config)
        make_node_certificate(folder, name, CHUNK_DAEMON)  # this host's API process or steward registers the key
    except Refused as error:
        if error.code != "NoAuthority":
            raise
        raise Refused(
            error.code,
            f"{name} needs a certificate, and {folder} has no ca.key. On a host that has it run "
            f"`trilith process cert {name} --new`, copy {name}.pem and {name}.key to {folder}, and run this again",
        ) from error
