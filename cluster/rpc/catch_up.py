"""Updates a starting process's registry of trusted node keys before it serves or calls any peer.

Its host may have been down while another host was removed, so it would still trust that host. A handshake with any
member that has recorded the removal delivers the newer registry. If no member responds,
`PeerCheck.require_third_host_confirmation` protects the process instead.
"""

from contextlib import suppress

import trio

from cluster.config import MEMBER, Config, MemberConfig, parse_address
from cluster.errors import TrilithError
from cluster.identity import NodeIdentity
from cluster.node_keys.peer_check import peer_check_for_node
from cluster.rpc.handshake import connect

CATCH_UP_S = 2.0
"""How long a starting process waits for an unresponsive member while it updates its registry of node keys."""


async def catch_up_key_registry(config: Config, me: NodeIdentity) -> None:
    """Compare this process's registry of node keys with the members' registries, until two other hosts have responded.

    Does nothing in a cluster that is too small to remove one host while another is down, because no host can miss a
    removal there.
    """
    check = peer_check_for_node(me)
    if check is None or not check.mark_registry_possibly_stale(len(config.member)):
        return

    async def handshake_with(member: MemberConfig) -> None:
        with suppress(TrilithError):
            location = parse_address(member.dial or member.listen, config.base)
            (await connect(location, MEMBER, "mux", member.name, me, CATCH_UP_S)).close()
        if not check.may_be_stale:
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for member in config.member:
            nursery.start_soon(handshake_with, member)
