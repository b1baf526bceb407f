"""Keeps clients away from a site that is not the primary.

The state machine refuses the writes of a fenced cluster, and the leader those of a cluster that waits for its standbys.
The gate marks a client's task, so that its queries fail for the same reasons. So no response depends on how recently
this process has polled the metadata. The cached state only lets the gate refuse a request before it has done any work.
"""

from collections.abc import Awaitable, Callable

import msgspec
import trio

from api.core.data.space import SpaceView
from api.runtime.http.messages import Request, Response
from cluster.errors import Unavailable
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.messages import Method
from metaraft.protocol.retry import is_serving_client
from metaraft.protocol.standbys import StandbyContacts

HOLD_S = 10.0
"""How long a process holds its first requests back instead of refusing them. A standby that runs has called by
then, so clients get no errors from an ordinary restart."""

_POLL_S = 0.25

type _Handler = Callable[[Request], Awaitable[Response]]


class PrimaryGate:
    """Decides whether this process may serve clients."""

    def __init__(self, space: SpaceView) -> None:
        self._space = space
        self._holds_until: float | None = None

    def admit_nowait(self) -> bool:
        """Return whether this site was the primary at the last poll, and if so mark the task as serving a client."""
        is_open = self._space.was_read and not self._space.why_not_primary
        is_serving_client.set(is_open)
        return is_open

    async def admit(self, request: Request) -> None:
        """Read the state of this site. Raises Unavailable (NotPrimary) if it must not serve, or the read's error."""
        space, began = self._space, trio.current_time()
        self._holds_until = self._holds_until or began + HOLD_S
        while not space.is_standby:
            info = await space.read(since=trio.current_time() - _POLL_S if space.awaits_standbys else began)
            if info.fenced_by or not info.awaited_standbys or trio.current_time() >= self._holds_until:
                break
            await trio.sleep(_POLL_S)
        request.deadline += trio.current_time() - began
        if reason := space.why_not_primary:
            raise Unavailable("NotPrimary", reason)

    def guard(self, handler: _Handler) -> _Handler:
        """Wrap a handler through which the console reaches the clients' data. A standby has none to protect."""

        async def handle(request: Request) -> Response:
            token = is_serving_client.set(False)
            try:
                while not (self._space.is_standby or self.admit_nowait()):
                    await self.admit(request)
                return await handler(request)
            finally:
                is_serving_client.reset(token)

        return handle


async def read_standby_contacts(meta: MetaCalls[MetaClient]) -> StandbyContacts:
    return msgspec.msgpack.decode(await call_leader(meta, Method.STANDBY_CONTACTS, b""), type=StandbyContacts)


async def call_leader(meta: MetaCalls[MetaClient], method: Method, body: bytes) -> bytes:
    """Call a method of the current leader once. Raises the leader's error, or that of the connection."""
    await meta.client.read_index(deadline=meta.deadline())
    if (slot := meta.client.leader) is None:
        raise Unavailable("NoQuorum", "the members have no leader")
    return await meta.client.channel(slot).call(method, body, deadline=meta.deadline())
