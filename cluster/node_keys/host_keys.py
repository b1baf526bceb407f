"""The public keys that the nodes of this host use. Members and chunk daemons report them, to fill a new registry."""

from pathlib import Path

import msgspec
import trio

from cluster.config import FILE_NAME, Config, TcpAddress, load, parse_address
from cluster.local.hosts import local_nodes_only, moved_member_address
from cluster.node_keys.peer_check import read_node_key
from cluster.node_keys.registry import NodeKey


class HostKeys(msgspec.Struct, frozen=True, array_like=True):
    """The public keys of the nodes that run on one host.

    `address` is the address of the host's chunk daemons or members, and is empty if it has none. `clients` lists the
    API processes and stewards in the host's configuration, which may run elsewhere.
    """

    address: str
    keys: tuple[NodeKey, ...]
    clients: tuple[str, ...]


decode_host_keys = msgspec.msgpack.Decoder(HostKeys).decode


def collect_host_keys(config: Config) -> HostKeys:
    """Return the public keys of the nodes that run on this host. Blocks, because it may resolve names."""
    here, folder = local_nodes_only(config), config.path(config.identity.tls)
    keys = {node.name: key for node in here.nodes if (key := read_node_key(folder, node.name)) is not None}
    addresses = [
        parse_address(moved_member_address(config, node) or node.dial or node.listen, config.base)
        for nodes in (here.chunkd, here.member)
        for node in nodes
        if node.name in keys
    ]
    return HostKeys(
        next((location.host for location in addresses if isinstance(location, TcpAddress)), ""),
        tuple(keys.values()),
        tuple(node.name for nodes in (config.api, config.steward) for node in nodes),
    )


def reload_config(config: Config) -> Config:
    """Reload the configuration from its file, if there is one. Raises Refused (BadConfig) if the file is invalid."""
    file = Path(config.base, FILE_NAME)
    return load(file) if file.exists() else config


async def report_host_keys(config: Config) -> bytes:
    """Return the encoded RPC response with this host's public keys. Raises Refused (BadConfig) for an invalid file."""
    return msgspec.msgpack.encode(await trio.to_thread.run_sync(lambda: collect_host_keys(reload_config(config))))
