"""Keeps clients away from a site that is not the primary.

The log refuses the writes of a fenced cluster. This gate also refuses its reads, as soon as the process has read the
fence. A process serves nothing before its first read of the metadata.
"""

import msgspec
import trio

from api.core.data.space import SpaceView
from api.runtime.http.messages import Request
from cluster.errors import Unavailable
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import Method
from metaraft.protocol.queries.standbys import ListStandbys
from metaraft.protocol.standbys import StandbyContacts

START_WAIT_S = 30.0
"""How long a starting cluster waits for its standbys, one of which may have been promoted while it was down."""

_POLL_S = 0.25


class PrimaryGate:
    """Decides whether this process may serve clients. It may if `has_started` is set, and `space` is not fenced."""

    def __init__(self, meta: MetaCalls[MetaClient], space: SpaceView) -> None:
        self._meta = meta
        self._space = space
        self.has_started = False

    async def wait_for_standbys(self) -> None:
        """Wait until each standby has called since the leader's election, or for `START_WAIT_S` after that election.

        Raises the errors of the metadata client.
        """
        while not self.has_started and not self._space.is_standby:
            info = await self._space.read()
            if info.standbys and not info.fenced_by:
                contacts, found = await read_standby_contacts(self._meta), await self._meta.read(ListStandbys())
                silent = [one for one in found.standbys if one.report and one.name not in contacts.reports]
                if silent and contacts.leading_s < START_WAIT_S:
                    await trio.sleep(_POLL_S)
                    continue
                await self._space.read(since=trio.current_time())
            self.has_started = True

    async def admit(self, request: Request) -> None:
        """Wait for the start. Raises Unavailable (NotPrimary) if another site serves the clients."""
        began = trio.current_time()
        await self.wait_for_standbys()
        request.deadline += trio.current_time() - began
        if reason := self._space.why_not_primary:
            raise Unavailable("NotPrimary", reason)


async def read_standby_contacts(meta: MetaCalls[MetaClient]) -> StandbyContacts:
    return msgspec.msgpack.decode(await call_leader(meta, Method.STANDBY_CONTACTS, b""), type=StandbyContacts)


async def call_leader(meta: MetaCalls[MetaClient], method: Method, body: bytes) -> bytes:
    """Call a method of the current leader once. Raises the leader's error, or that of the connection."""
    await meta.client.read_index(deadline=meta.deadline())
    if (slot := meta.client.leader) is None:
        raise Unavailable("NoQuorum", "the members have no leader")
    return await meta.client.channel(slot).call(method, body, deadline=meta.deadline())
