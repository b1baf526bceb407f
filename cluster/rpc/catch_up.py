"""Updates a starting process's registry of keys before it serves or calls anybody.

Its host may have been down while another host was removed. The handshake with any member that knows of the removal
brings the newer registry. If no member responds, `PeerCheck.require_witness` takes over.
"""

from contextlib import suppress

import trio

from cluster.config import MEMBER, Config, MemberConfig, address
from cluster.errors import TrilithError
from cluster.identity import NodeIdentity
from cluster.node_keys.peer_check import peer_check_of
from cluster.rpc.handshake import connect

CATCH_UP_S = 2.0
"""How long a start waits for a member that does not respond."""


async def catch_up(config: Config, me: NodeIdentity) -> None:
    """Compare registries with the members, until two other hosts have responded. Does nothing in a cluster that is too
    small to remove a host in the absence of another."""
    check = peer_check_of(me)
    if check is None or not check.begin_doubt(len(config.member)):
        return

    async def greet(member: MemberConfig) -> None:
        with suppress(TrilithError):
            place = address(member.dial or member.listen, config.base)
            (await connect(place, MEMBER, "mux", member.name, me, CATCH_UP_S)).close()
        if not check.has_doubt:
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for member in config.member:
            nursery.start_soon(greet, member)
