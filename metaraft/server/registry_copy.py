"""Distributes the registry of node keys (`cluster.node_keys`) from a member's database to its host and to clients."""

from cluster.config import Config
from cluster.identity import NodeIdentity
from cluster.idle import sleep_while_idle
from cluster.node_keys.host_keys import report_host_keys
from cluster.node_keys.peer_check import CHECK_S, peer_check_for_node
from cluster.rpc.server import Request
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.rows.node_keys import read_node_key_registry
from metaraft.storage.applier import translate_disk_errors
from metaraft.storage.database import Store


async def sync_key_registry_to_host(store: Store, me: NodeIdentity) -> None:
    """Copy each new revision of the node key registry from the database to this host, until cancelled.

    Returns immediately if the member has no certificate. Raises DiskFailed if the database cannot be read.
    """
    check = peer_check_for_node(me)
    while check is not None:
        with translate_disk_errors():
            registry = await store.read(read_node_key_registry)
        await check.adopt_registry(registry)
        await sleep_while_idle(CHECK_S)


async def send_host_keys(config: Config, callers: PeerAuthorizer, request: Request) -> bytes:
    """Handle a HOST_KEYS request by returning the report of this host's keys.

    Raises Refused if the caller is a chunk daemon (NotAClient) or the configuration is invalid (BadConfig).
    """
    callers.require_client(request)
    return await report_host_keys(config)
