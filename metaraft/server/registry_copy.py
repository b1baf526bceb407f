"""Distributes the registry of node keys (`cluster.node_keys`) from a member's database to its host and to clients."""

from cluster.config import Config
from cluster.identity import NodeIdentity
from cluster.idle import doze
from cluster.node_keys.host_keys import report_host_keys
from cluster.node_keys.peer_check import CHECK_S, peer_check_of
from cluster.rpc.server import Request
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.rows.node_keys import read_registry
from metaraft.storage.applier import failing_disk
from metaraft.storage.database import Store


async def copy_registry(store: Store, me: NodeIdentity) -> None:
    """Copy each new revision of the node key registry from the database to this host, until cancelled.

    Returns immediately if the member has no certificate. Raises DiskFailed if the database cannot be read.
    """
    check = peer_check_of(me)
    while check is not None:
        with failing_disk():
            registry = await store.read(read_registry)
        await check.adopt(registry)
        await doze(CHECK_S)


async def send_host_keys(config: Config, callers: PeerAuthorizer, request: Request) -> bytes:
    """Handle a HOST_KEYS request by returning the report of this host's keys.

    Raises Refused if the caller is a chunk daemon (NotAClient) or the configuration is invalid (BadConfig).
    """
    callers.refuse_chunk_daemons(request)
    return await report_host_keys(config)
