"""A standby's connection to its primary."""

from collections import deque
from contextlib import suppress
from functools import partial

import msgspec
import trio

from api.operator.standby.protocol import CALLER, CREDENTIAL, MESSAGE_BYTES_MAX, PATH, Call, parse_standby_token
from api.protocols.origin.addresses import origin_tls_context
from api.runtime.outbound.http import ExternalHttpClient
from cluster.errors import UNDECODABLE, Corrupt, TrilithError, Unavailable, WireError, error_from_wire

IDLE_TIMEOUT_S = 20.0

CALL_S_MAX = 1800.0
"""The timeout of a call that makes progress. It lets four chunks at a time cross a link of 20 kB/s."""


class PrimaryLink(trio.abc.AsyncResource):
    """Calls one of the hosts that a token names, and continues with the next host after a failure."""

    def __init__(self, token: str, secret: str = "", own_cluster_id: str = "") -> None:
        self.token = parse_standby_token(token)
        self._secret, self._own_cluster_id = secret, own_cluster_id
        tls = partial(origin_tls_context, self.token)
        self._hosts = deque(
            (url, ExternalHttpClient(IDLE_TIMEOUT_S, tls, response_bytes_max=MESSAGE_BYTES_MAX, call_s_max=CALL_S_MAX))
            for url in self.token.origins
        )
        self.bytes_per_s = 0
        self.received_bytes = 0
        self._throttled_at = trio.current_time()
        self._turn = trio.StrictFIFOLock()

    async def call[T](self, call: Call, response: type[T], *, with_token: bool = False) -> T:
        """Make a call, which must be safe to repeat. Raises the primary's error, but never Corrupt, or Unavailable
        (PrimaryUnreachable)."""
        credential = self.token.credential if with_token else f"{self.token.name}:{self._secret}"
        headers, errors = {CREDENTIAL: credential, CALLER: self._own_cluster_id}, list[TrilithError]()
        for host in [*self._hosts]:
            url, client = host
            try:
                status, body = await client.call(url + PATH.decode(), headers, msgspec.msgpack.encode(call))
                self.received_bytes += len(body)
                with suppress(*UNDECODABLE):
                    if status == 200:
                        return msgspec.msgpack.decode(body, type=response)
                    raise error_from_wire(msgspec.msgpack.decode(body, type=WireError))
                errors.append(Unavailable("PrimaryUnreachable", f"{url} is not a primary (HTTP status {status})"))
            except OSError as error:
                errors.append(Unavailable("PrimaryUnreachable", f"{url} cannot be reached: {error}"))
            except Unavailable as error:
                errors.insert(0, error)
            except Corrupt as error:  # for the follower, this kind of error means that its own database is damaged
                errors.insert(0, Unavailable(error.code, f"the primary has damaged data: {error.message}"))
            if self._hosts[0] is host:
                self._hosts.rotate(-1)
        raise errors[0]

    async def throttle(self, size: int) -> None:
        """Wait until the bandwidth limit allows receiving `size` bytes. A changed limit applies within a second."""
        async with self._turn:
            since = max(self._throttled_at, trio.current_time() - 1)
            while self.bytes_per_s and (left_s := since + size / self.bytes_per_s - trio.current_time()) > 1e-3:  # noqa: ASYNC110
                await trio.sleep(min(1, left_s))
            self._throttled_at = since + size / self.bytes_per_s if self.bytes_per_s else since

    async def aclose(self) -> None:
        for _, client in [*self._hosts]:
            await client.aclose()
