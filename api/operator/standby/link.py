"""A standby's connection to its primary."""

import math
from collections import deque
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

import msgspec
import trio

from api.operator.standby.protocol import (
    CALLER,
    CREDENTIAL,
    MESSAGE_BYTES_MAX,
    PATH,
    Call,
    other_standby_error,
    own_address_error,
    parse_standby_token,
)
from api.protocols.origin.link_tls import (
    NO_TLS_ADVICE,
    PLAIN_S,
    LinkTls,
    find_link_refusal,
    is_exposed,
    is_response_not_tls,
    link_header,
)
from api.protocols.origin.token import EdgeToken
from api.runtime.outbound.http import ExternalHttpClient, ProxyRefused
from api.runtime.server.site_links import LinkRefusal
from cluster.errors import UNDECODABLE, Corrupt, TrilithError, Unavailable, WireError, error_from_wire
from cluster.ports import format_listen_address
from metaraft.protocol.standbys import hash_standby_secret, invalid_standby_token_error

IDLE_TIMEOUT_S = 20.0

CALL_S_MAX = 1800.0
"""The timeout of a call that makes progress. It lets four chunks at a time cross a link of 20 kB/s."""


class PrimaryLink(trio.abc.AsyncResource):
    """Calls one of the hosts that a token names, and continues with the next host after a failure."""

    def __init__(self, token: str, secret: str = "", own_cluster_id: str = "") -> None:
        self.token = parse_standby_token(token)
        self._hosts, self._token_hosts = (
            deque(_PrimaryHost(url, self.token, one, own_cluster_id) for url in self.token.origins)
            for one in (secret, self.token.secret)
        )
        self.is_plain = False
        """Whether the last response has crossed the network without encryption."""
        self.bytes_per_s = 0
        self.received_bytes = 0
        self._throttled_at = trio.current_time()
        self._turn = trio.StrictFIFOLock()

    async def call[T](self, call: Call, response: type[T], *, with_token: bool = False) -> T:
        """Make a call, which must be safe to repeat. Raises the primary's error, but never Corrupt, or Unavailable
        (PrimaryUnreachable)."""
        hosts, errors = self._token_hosts if with_token else self._hosts, list[TrilithError]()
        for host in [*hosts]:
            url = host.url
            try:
                status, body = await host.post(msgspec.msgpack.encode(call))
                self.received_bytes, self.is_plain = self.received_bytes + len(body), host.is_plain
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
            if hosts[0] is host:
                hosts.rotate(-1)
        raise errors[0]

    async def throttle(self, size: int) -> None:
        """Wait until the bandwidth limit allows receiving `size` bytes. A changed limit applies within a second."""
        async with self._turn:
            since = max(self._throttled_at, trio.current_time() - 1)
            while self.bytes_per_s and (left_s := since + size / self.bytes_per_s - trio.current_time()) > 1e-3:  # noqa: ASYNC110
                await trio.sleep(min(1, left_s))
            self._throttled_at = since + size / self.bytes_per_s if self.bytes_per_s else since

    async def aclose(self) -> None:
        for host in (*self._hosts, *self._token_hosts):
            await host.client.aclose()


class _PrimaryHost:
    """One URL of the primary, and the secret that authenticates and encrypts the calls to it."""

    def __init__(self, url: str, token: EdgeToken, secret: str, own_cluster_id: str) -> None:
        self.url = url
        self._headers = {CREDENTIAL: f"{token.name}:{secret}", CALLER: own_cluster_id, **link_header(url)}
        self._tls = LinkTls(token, "standby", hash_standby_secret(secret), own_cluster_id)
        context = partial(self._tls.context_for, url)
        self.client = ExternalHttpClient(
            IDLE_TIMEOUT_S, context, response_bytes_max=MESSAGE_BYTES_MAX, call_s_max=CALL_S_MAX
        )
        self.is_plain = False
        self._plain_until = -math.inf

    async def post(self, body: bytes) -> tuple[int, bytes]:
        """Return the status and the body of the response. Raises OSError, or the primary's refusal of the link."""
        if not is_exposed(self.url):
            return await self._post(self.url, body)
        if trio.current_time() >= self._plain_until:
            if (response := await self._post_encrypted(body)) is not None:
                self.is_plain = False
                return response
            self.is_plain, self._plain_until = True, trio.current_time() + PLAIN_S
        try:
            return await self._post(self.url, body)
        except OSError:
            self._plain_until = -math.inf  # the primary may be restarting for its upgrade
            raise

    async def _post_encrypted(self, body: bytes) -> tuple[int, bytes] | None:
        """Post with TLS to the port of an `http` URL. Return None if the link must continue in plain."""
        parts = urlsplit(self.url)
        try:
            return await self._post(f"https://{format_listen_address(parts.hostname or '', parts.port or 80)}", body)
        except OSError as error:
            if self._tls.allows_plain and (is_response_not_tls(error) or isinstance(error, ProxyRefused)):
                return None
            match find_link_refusal(error):
                case LinkRefusal.UNKNOWN_KEY:
                    raise invalid_standby_token_error() from error
                case LinkRefusal.OWN_CLUSTER:
                    raise own_address_error() from error
                case LinkRefusal.IS_STANDBY:
                    raise other_standby_error() from error
                case LinkRefusal.NO_METADATA:
                    raise Unavailable("NoQuorum", f"{self.url} cannot read the primary's metadata") from error
                case None if is_response_not_tls(error):
                    raise OSError(NO_TLS_ADVICE) from error
            raise

    async def _post(self, url: str, body: bytes) -> tuple[int, bytes]:
        return await self.client.call(url + PATH.decode(), self._headers, body)
