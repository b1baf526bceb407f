"""Adds a chunk daemon to this host: plans its section of the configuration, and makes its certificate and its disk.

The section is written last, and until then the cluster does not know the daemon. If an interrupted attempt left a disk
in the daemon's folder, that disk is used. But a disk in that folder may also have been removed from the cluster, and
only the metadata knows which case applies. So when the metadata is not available, a new node gets a folder that does
not exist yet.
"""

import os
import re
import secrets
from collections.abc import Collection, Mapping, Sequence
from itertools import count
from pathlib import Path

import msgspec

from api.steward.host_sync.registration import require_authority
from chunkd.prepare import prepare_first_disk
from cluster.config import CHUNK_DAEMON, ChunkdConfig, Config, MemberConfig, TcpAddress, UnixAddress, address, invalid
from cluster.errors import Refused
from cluster.identity import make_node_certificate, speaks_tcp
from cluster.local.create import socket_folder
from cluster.local.hosts import local_nodes_only, moved_to
from cluster.local.sections import add_section
from cluster.local.weights import drive_bytes, weight_for
from cluster.ports import free_ports, host_of, host_ports, is_taken
from cluster.twin_files import has_format

_NAME = "chunk-"


def plan_node(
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
    """Plan the section of a new chunk daemon on this host. By default it is set up like this host's other nodes.

    `taken` has the names that the metadata knows in addition to the configured ones. It is None if the metadata was not
    read. `zones` has the zones in the metadata by node, which win over the configured ones. `scale` has the weight and
    the size of the cluster's disks; without it, the disks of this host set the scale of the default weight.

    Raises Refused (NameTaken, BadConfig, NoFreePorts).
    """
    names = {node.name for node in config.nodes} | {*(taken or ())}
    if name is None:
        free = (each for number in count(1) if (each := f"{_NAME}{number}") not in names)
        name = next(each for each in free if taken is not None or not os.path.lexists(config.path(each)))
    elif name in names:
        raise Refused("NameTaken", f"the cluster has, or had, a node {name}; choose another name")
    local = local_nodes_only(config)
    neighbours = _neighbours(config)
    if weight is None:
        scale = scale or [(one.weight, drive_bytes(config.path(one.directory))) for one in local.chunkd]
        weight = weight_for(drive_bytes(config.path(directory or name)), scale)
    node = ChunkdConfig(
        name=name,
        disk_id=secrets.token_hex(16),
        listen="",
        directory=directory or name,
        host=neighbours[0].host if neighbours else "localhost",
        weight=weight,
    )
    own, dialled = free_addresses(config, name) if listen is None else (listen, "")
    node = msgspec.structs.replace(node, listen=own, dial=dialled)
    node = msgspec.structs.replace(node, zone=_zone(config, local, node, zones or {}) if zone is None else zone)
    reason = invalid(msgspec.structs.replace(config, chunkd=(*config.chunkd, node)))
    if reason is not None:
        raise Refused("BadConfig", reason)
    place = address(own, config.base)
    if isinstance(place, TcpAddress) and not place.port:
        raise Refused("BadAddress", f"{own} has no port; others must know where to find {name}")
    if isinstance(place, TcpAddress) and not speaks_tcp(config):
        raise Refused("BadAddress", "this cluster was created with --transport unix, and has no keys for TCP")
    return node


def free_addresses(config: Config, name: str) -> tuple[str, str]:
    """The `listen` and `dial` addresses of a new node on this host. Raises Refused (BadAddress, NoFreePorts)."""
    if not (neighbours := _neighbours(config)):
        raise Refused("BadAddress", "no member and no chunk daemon runs on this host yet; give --socket tcp:HOST:PORT")
    return _addresses(config, neighbours, name)


def _neighbours(config: Config) -> list[MemberConfig | ChunkdConfig]:
    local = local_nodes_only(config)
    return [*local.chunkd, *(_here(config, node) for node in local.member)]


def _here(config: Config, node: MemberConfig) -> MemberConfig:
    """A member of this host with its present address, which is not the configured one if the member has moved."""
    moved = moved_to(config, node)
    return msgspec.structs.replace(node, listen=moved, dial="") if moved else node


def _shared_host(config: Config, node: MemberConfig | ChunkdConfig) -> str:
    """The host under which other hosts reach a node; empty if only this machine reaches it."""
    return host_of(address(node.dial or node.listen, config.base))


def _zone(config: Config, local: Config, node: ChunkdConfig, registered: Mapping[str, str]) -> str:
    """A new daemon is in its host's zone by default. In a cluster for one machine, each daemon has its own zone."""
    host = _shared_host(config, node)
    if not host and local.chunkd == config.chunkd:
        return re.sub(f"^{_NAME}", "zone-", node.name)
    if local.chunkd:
        return registered.get(local.chunkd[0].name, local.chunkd[0].zone)
    return host or node.host


def _addresses(config: Config, neighbours: Sequence[MemberConfig | ChunkdConfig], name: str) -> tuple[str, str]:
    """The `listen` and `dial` addresses of a new node on the host of the `neighbours`."""
    neighbour = neighbours[0]
    listen = address(neighbour.listen, config.base)
    if _shared_host(config, neighbour) and not host_of(listen):  # the cluster has opened to other hosts
        return _addresses(
            config, [msgspec.structs.replace(one, listen=one.dial or one.listen, dial="") for one in neighbours], name
        )
    if isinstance(listen, UnixAddress):
        return f"unix:{socket_folder(Path(config.base), config.cluster_id)}/{name}.sock", ""
    if not _shared_host(config, neighbour):
        port = next(port for port in free_ports(8) if not is_taken(TcpAddress(listen.host, port)))
    else:
        places = [address(other.listen, config.base) for other in neighbours]  # their processes may be stopped
        [port] = host_ports(listen.host, 1, [place.port for place in places if isinstance(place, TcpAddress)])
    dialled = address(neighbour.dial, config.base) if neighbour.dial else None
    return str(TcpAddress(listen.host, port)), (
        str(TcpAddress(dialled.host, port)) if isinstance(dialled, TcpAddress) else ""
    )


def has_disk(config: Config, node: ChunkdConfig) -> bool:
    """Whether the folder of a planned node is a disk already."""
    return has_format(config.path(node.directory))


def add_node(
    config: Config, node: ChunkdConfig, in_use: Mapping[str, str] | None = None
) -> tuple[Config, ChunkdConfig]:
    """Make the certificate and the disk of a planned node, and write its section.

    `in_use` maps the disk ids of other nodes to the names of these nodes. Returns the new configuration, and the node
    with the id of its disk.

    Raises Refused (NoAuthority, PrepareFailed, DiskInUse, BadConfig), Unavailable (ConfigInUse).
    """
    claim_folder(config, node, in_use, only_check=True)
    if speaks_tcp(config):
        _certify(config, node.name)
    node = msgspec.structs.replace(node, disk_id=claim_folder(config, node, in_use))
    return add_section(config.base, node), node


def claim_folder(
    config: Config, node: ChunkdConfig, in_use: Mapping[str, str] | None, *, only_check: bool = False
) -> str:
    """Make the folder of a planned node its disk, and return its id. Raises Refused (PrepareFailed, DiskInUse)."""
    folder = config.path(node.directory)
    for other in config.nodes:
        if isinstance(other, ChunkdConfig | MemberConfig) and folder == config.path(other.directory):
            raise Refused("DiskInUse", f"{folder} is the folder of {other.name}")
    try:
        disk_id = prepare_first_disk(folder, config.cluster_id, only_check=only_check)
    except (Refused, OSError) as error:
        reason = f"{error.code}: {error}" if isinstance(error, Refused) else error
        raise Refused("PrepareFailed", f"no disk was made for {node.name}: {reason}") from error
    owner = ({other.disk_id: other.name for other in config.chunkd} | {**(in_use or {})}).get(disk_id)
    if owner is not None:
        raise Refused("DiskInUse", f"{folder} is the disk of {owner}")
    return disk_id


def _certify(config: Config, name: str) -> None:
    folder = config.path(config.identity.tls)
    try:
        if not (folder / f"{name}.pem").exists():
            require_authority(config)
        make_node_certificate(folder, name, CHUNK_DAEMON)  # this host's API process or steward registers the key
    except Refused as error:
        if error.code != "NoAuthority":
            raise
        raise Refused(
            error.code,
            f"{name} needs a certificate, and {folder} has no ca.key. On a host that has it run "
            f"`trilith process cert {name} --new`, copy {name}.pem and {name}.key to {folder}, and run this again",
        ) from error
