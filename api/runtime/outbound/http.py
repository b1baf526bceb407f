"""Makes HTTP requests to Vault, OpenID Connect issuers, webhooks and a primary. All requests follow these rules:

* The trusted CAs come from `cluster.outside_tls`.
* The proxy comes from `cluster.outside_proxy`.
* Redirects are never followed, because they would send secrets to another address. Cookies are not stored.
* The server's idle time, the total duration and the size of the response are limited.
* An error never contains the URL, a header or the server's response, because any of them may contain a secret.
"""

import math
import ssl
from base64 import b64encode
from collections.abc import Callable, Mapping
from contextlib import aclosing, suppress
from functools import partial
from urllib.parse import unquote_to_bytes
lazy from urllib.request import getproxies, proxy_bypass

import trio
lazy import httpx2

from cluster.limits import KIB
from cluster.outside_proxy import proxy_url
from cluster.outside_tls import outbound_tls_context

CALL_S_MAX = 120.0
"""The timeout for an entire request, even if the server keeps making progress. It allows for the largest audit batch at
0.5 MB/s."""

RESPONSE_BYTES_MAX = 256 * KIB
"""The maximum size of a response body. The largest expected body is the key set of an OpenID Connect issuer."""

CONNECTIONS_MAX = 32
"""The maximum number of connections that one `ExternalHttpClient` opens."""

_UNWANTED_BODY_TIMEOUT_S = 1.0
"""How long to wait for a body that the caller does not want. If the body takes longer, its connection is not reused."""


class ProxyRefused(OSError):
    """The outbound proxy has refused to open a tunnel."""


class ExternalHttpClient(trio.abc.AsyncResource):
    """An HTTP client with a connection pool for one external server.

    `tls` creates the TLS context, and is called in a thread at the first request. If `uses_proxy` is true, the client
    honors the variables http_proxy, https_proxy and no_proxy, unless `[outbound]` configures a proxy.
    """

    def __init__(
        self,
        idle_timeout_s: float,
        tls: Callable[[], ssl.SSLContext] = outbound_tls_context,
        *,
        uses_proxy: bool = False,
        response_bytes_max: int = RESPONSE_BYTES_MAX,
        call_s_max: float | None = None,
    ) -> None:
        self._response_bytes_max = response_bytes_max
        self._call_s_max = call_s_max
        self._idle_timeout_s = idle_timeout_s
        self._open = partial(_open_transport, tls=tls, uses_proxy=uses_proxy)
        self._transport: httpx2.AsyncHTTPTransport | None = None
        self._opening = trio.Lock()

    async def call(self, url: str, headers: Mapping[str, str], body: bytes | None = None) -> tuple[int, bytes]:
        """Send a GET, or a POST if `body` is given, and return the status and the body of the response.

        A user name and password in the URL are sent with Basic authentication. Raises OSError if the request fails, and
        passes on the errors of `tls`.
        """
        status, _, received = await self.call_with_headers(url, headers, body)
        return status, received

    async def call_with_headers(
        self, url: str, headers: Mapping[str, str], body: bytes | None = None, *, reads_body: bool = True
    ) -> tuple[int, Mapping[str, str], bytes]:
        """Send a request as `call` does, and return the status, the headers and the body of the response.

        Without `reads_body`, the returned body is empty, and nothing that follows the headers fails the request.
        """
        try:
            with trio.fail_after(self._call_s_max or CALL_S_MAX) as call:
                async with self._opening:
                    if self._transport is None:
                        self._transport = await trio.to_thread.run_sync(self._open, url)
                response = await self._transport.handle_async_request(self._request(url, headers, body))
                async with aclosing(response):
                    if reads_body:
                        received = await _read_limited_body(response, self._response_bytes_max)
                        return response.status_code, response.headers, received
                    call.deadline = math.inf
                    # Only a connection whose response was read to its end can be reused.
                    with trio.move_on_after(_UNWANTED_BODY_TIMEOUT_S), suppress(OSError, httpx2.HTTPError):
                        await _read_limited_body(response, self._response_bytes_max)
                    return response.status_code, response.headers, b""
        except trio.TooSlowError, httpx2.TimeoutException:
            raise TimeoutError("the server did not respond in time") from None
        except httpx2.ProxyError as error:
            raise ProxyRefused(f"the proxy has refused the connection: {error}") from None
        except httpx2.RemoteProtocolError:
            raise ConnectionError("the connection was closed without a response, or the response is not HTTP") from None
        except (httpx2.HTTPError, httpx2.InvalidURL, UnicodeError) as error:
            raise _underlying_os_error(error) or OSError(f"the HTTP request failed: {type(error).__name__}") from None

    async def aclose(self) -> None:
        """Close the connections. A later call opens new ones."""
        transport, self._transport = self._transport, None
        if transport is not None:
            await transport.aclose()

    def _request(self, url: str, headers: Mapping[str, str], body: bytes | None) -> httpx2.Request:
        sent = {"user-agent": "Trilith", "accept-encoding": "identity"}
        if userinfo := httpx2.URL(url).userinfo:
            login = unquote_to_bytes(userinfo if b":" in userinfo else userinfo + b":")
            sent["authorization"] = f"Basic {b64encode(login).decode()}"
        method, limits = "GET" if body is None else "POST", {"timeout": httpx2.Timeout(self._idle_timeout_s).as_dict()}
        return httpx2.Request(method, url, headers={**sent, **headers}, content=body, extensions=limits)


def _open_transport(url: str, tls: Callable[[], ssl.SSLContext], *, uses_proxy: bool) -> httpx2.AsyncHTTPTransport:
    """Create the HTTP transport for a URL. Blocks, because it imports httpx2 and reads CA certificates; call it in a
    thread.

    The client class of httpx2 is not used, because it logs every URL.
    """
    server = httpx2.URL(url)
    if not 0 <= (server.port or 0) <= 65535:  # the resolver would silently reduce a larger port modulo 65536
        raise httpx2.InvalidURL("the port is out of range")
    proxy = proxy_url(url)
    return httpx2.AsyncHTTPTransport(
        verify=tls(),
        limits=httpx2.Limits(max_connections=CONNECTIONS_MAX),
        proxy=_environment_proxy(server) if uses_proxy and proxy is None else proxy or None,
    )


def _environment_proxy(server: httpx2.URL) -> httpx2.Proxy | None:
    scheme, _, address = getproxies().get(server.scheme, "").rpartition("://")
    if not address or proxy_bypass(server.netloc.decode()):
        return None
    if scheme == "https" and server.scheme == "http":
        return httpx2.Proxy(f"https://{address}", ssl_context=outbound_tls_context())
    return httpx2.Proxy(f"http://{address}")  # as in urllib, a tunnel begins without TLS whatever the scheme


async def _read_limited_body(response: httpx2.Response, bytes_max: int) -> bytes:
    body = bytearray()
    with trio.CancelScope() as reading:
        async for piece in response.aiter_raw():
            body += piece
            if len(body) > bytes_max:
                reading.cancel()  # `break` would not close the inner generators of httpx2
    if reading.cancel_called:
        raise OSError(f"the response has more than {bytes_max} bytes")
    return bytes(body)


def _underlying_os_error(error: BaseException | None) -> OSError | None:
    """Return the socket or TLS error that caused an httpx2 error, or None. The text of the httpx2 error itself is often
    empty."""
    while error is not None and not (isinstance(error, OSError) and error.errno):
        error = error.exceptions[0] if isinstance(error, ExceptionGroup) else error.__cause__ or error.__context__
    return error
