"""Identifies the peers that are chunk daemons. Most services refuse them, to limit the harm of a stolen daemon key.

A peer's role is in its certificate; on a Unix socket the peer states it. The configuration is consulted only for peers
whose old certificates have no role, because it may lack daemons that were added later.
"""

from cluster.config import CHUNK_DAEMON, Config
from cluster.rpc.server import Peer


class ChunkDaemons:
    """The set of a cluster's chunk daemons. `peer in daemons` tests whether an RPC peer is one of them."""

    def __init__(self, config: Config) -> None:
        self._names = frozenset(daemon.name for daemon in config.chunkd)

    def __contains__(self, peer: Peer) -> bool:
        return peer.role == CHUNK_DAEMON if peer.role else peer.name in self._names
