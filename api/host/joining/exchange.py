"""The TLS transport between a joining host and the invitation server of the inviting host.

Each connection carries one request. The server sends a nonce, the joining host sends its request with a MAC, and the
server sends the response. Each message is prefixed with its length. The number of connections, their duration, the size
of messages and the number of attempts with a wrong secret are all limited.
"""

import hashlib
import hmac
import secrets
import ssl
import struct
import tempfile
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import trio

from api.host.joining.protocol import (
    MAC_BYTES,
    NONCE_BYTES,
    REQUEST_BYTES_MAX,
    RESPONSE_BYTES_MAX,
    Failure,
    JoinToken,
    Request,
    Response,
    sign_request,
    verify_request,
)
from cluster.containment import log_or_reraise_connection_error
from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable, error_from_wire
from cluster.ports import resolve_listen_address

REQUEST_TIMEOUT_S = 10.0
"""How long the invitation server waits for a joining host's request."""

RESPONSE_TIMEOUT_S = 60.0
"""How long the invitation server may take to respond. It has to read the metadata first."""

CONNECTIONS_MAX = 16
"""The maximum number of concurrent connections to an invitation server. Additional connections are closed."""

WRONG_SECRETS_MAX = 100
"""The number of requests with a wrong secret after which an invitation is cancelled.

Guessing the secret cannot succeed, but this many attempts show that somebody is trying.
"""

_POLL_S = 0.05

_LENGTH = struct.Struct(">I")

type Stream = trio.SSLStream[trio.SocketStream]


def make_tls_context(certificate: bytes, key: bytes) -> ssl.SSLContext:
    """Return the TLS server context of an invitation, for this certificate and key in PEM format."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0
    with tempfile.TemporaryDirectory() as folder:  # ssl reads keys from files only
        file = Path(folder, "invitation.pem")
        file.touch(0o600)
        file.write_bytes(key + certificate)
        context.load_cert_chain(file)
    return context


def fingerprint(certificate: bytes) -> bytes:
    """Return the SHA-256 fingerprint of a PEM certificate, in the form that a join token contains."""
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate.decode())).digest()


class InvitationServer:
    """Serves joining hosts that have the secret of `token`, by passing each of their requests to `respond`."""

    def __init__(
        self, token: JoinToken, context: ssl.SSLContext, respond: Callable[[Request], Awaitable[Response]]
    ) -> None:
        self._token = token
        self._context = context
        self._respond = respond
        self._connections = 0
        self._wrong_secrets = 0
        self._attacked = trio.Event()

    async def listen(self, complete: trio.Event) -> None:
        """Listen at the address in the token, and serve with `run`. Also raises OSError if the port cannot be
        opened."""
        host, port = self._token.host, self._token.port
        *_, sockaddr = await trio.to_thread.run_sync(resolve_listen_address, host, port, abandon_on_cancel=True)
        [listener] = await trio.open_tcp_listeners(port, host=sockaddr[0])
        async with listener:
            await self.run(listener, complete)

    async def run(self, listener: trio.SocketListener, complete: trio.Event) -> None:
        """Serve requests until `complete` is set and the last responses are sent.

        Raises Refused (TooManyAttempts) after too many requests with a wrong secret.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, self._serve, [listener])
            nursery.start_soon(self._cancel_on_too_many_attempts, nursery.cancel_scope)
            await complete.wait()
            with trio.move_on_after(REQUEST_TIMEOUT_S):
                while self._connections:  # noqa: ASYNC110 - polls a counter that several tasks change
                    await trio.sleep(_POLL_S)
            nursery.cancel_scope.cancel()
        if self._wrong_secrets >= WRONG_SECRETS_MAX:
            raise Refused(
                "TooManyAttempts",
                f"the invitation was cancelled, because {self._wrong_secrets} requests had a wrong secret",
            )

    async def _cancel_on_too_many_attempts(self, scope: trio.CancelScope) -> None:
        await self._attacked.wait()
        scope.cancel()

    async def _serve(self, plain: trio.SocketStream) -> None:
        if self._connections >= CONNECTIONS_MAX:
            await trio.aclose_forcefully(plain)
            return
        self._connections += 1
        stream = trio.SSLStream(plain, self._context, server_side=True)
        try:
            await self._exchange_request_and_response(stream)
        # `log_or_reraise_connection_error` re-raises the errors that must propagate.
        except BaseException as error:  # noqa: BLE001
            log_or_reraise_connection_error(
                error, expected=(trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError)
            )
        finally:
            self._connections -= 1
            await trio.aclose_forcefully(stream)

    async def _exchange_request_and_response(self, stream: Stream) -> None:
        nonce = secrets.token_bytes(NONCE_BYTES)
        with trio.fail_after(REQUEST_TIMEOUT_S):
            await _send(stream, nonce)
            message = await _receive(stream, MAC_BYTES + REQUEST_BYTES_MAX)
        with trio.fail_after(RESPONSE_TIMEOUT_S + REQUEST_TIMEOUT_S):
            await _send(stream, msgspec.json.encode(await self._handle_request(nonce, message)))
            await stream.aclose()

    async def _handle_request(self, nonce: bytes, message: bytes) -> Response:
        try:
            request = verify_request(self._token, nonce, message)
        except Refused as error:
            self._wrong_secrets += error.code == "BadToken"
            if self._wrong_secrets >= WRONG_SECRETS_MAX:
                self._attacked.set()
            return Failure(error.to_wire())
        try:
            with trio.fail_after(RESPONSE_TIMEOUT_S):
                return await self._respond(request)
        except TrilithError as error:
            return Failure(error.to_wire())
        except trio.TooSlowError:
            return Failure(Unavailable("Timeout", "the metadata did not respond in time; run this again").to_wire())


class InvitationConnection:
    """A connection from a joining host to the invitation server. `address` is the joining host's local IP address."""

    def __init__(self, token: JoinToken, stream: Stream, nonce: bytes) -> None:
        self._token = token
        self._stream = stream
        self._nonce = nonce
        self.address = str(stream.transport_stream.socket.getsockname()[0])

    async def request(self, request: Request) -> Response:
        """Send the connection's only request, and return the response.

        Raises the Refused or Unavailable error with which the server responds, or Unavailable (NoResponse) if it does
        not respond.
        """
        try:
            with trio.fail_after(REQUEST_TIMEOUT_S + RESPONSE_TIMEOUT_S):
                await _send(self._stream, sign_request(self._token, self._nonce, request))
                found: Response = msgspec.json.decode(await _receive(self._stream, RESPONSE_BYTES_MAX), type=Response)
        except (trio.BrokenResourceError, trio.TooSlowError) as error:
            raise Unavailable("NoResponse", "the inviting host did not respond; run this again") from error
        except UNDECODABLE as error:
            raise Refused(
                "BadResponse",
                f"the inviting host's response cannot be read: {error}; install the same version of Trilith on both "
                "hosts",
            ) from error
        if isinstance(found, Failure):
            raise error_from_wire(found.error)
        return found


@asynccontextmanager
async def connect_to_invitation(token: JoinToken) -> AsyncGenerator[InvitationConnection]:
    """Connect to the invitation server that a token specifies.

    Raises Unavailable (NoInvitation) if it cannot be reached, and Refused (OtherInvitation) if its certificate does not
    match the token.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # `_verify_and_receive_nonce` compares the certificate with the token
    context.verify_mode = ssl.CERT_NONE
    try:
        with trio.fail_after(REQUEST_TIMEOUT_S):
            stream = trio.SSLStream(await trio.open_tcp_stream(token.host, token.port), context)
            nonce = await _verify_and_receive_nonce(stream, token)
    except (OSError, trio.BrokenResourceError, trio.TooSlowError) as error:
        expired = "the invitation has expired" if time.time() > token.expires_s else f"{type(error).__name__}: {error}"
        raise Unavailable(
            "NoInvitation",
            f"no invitation at {token.host} port {token.port} ({expired}). An invitation ends when all hosts have "
            "joined, when it expires, or when its command exits; `trilith host add` prints a new token. "
            "If it is still open, check the firewall",
        ) from error
    try:
        yield InvitationConnection(token, stream, nonce)
    finally:
        await trio.aclose_forcefully(stream)


async def _verify_and_receive_nonce(stream: Stream, token: JoinToken) -> bytes:
    """Check the invitation's certificate against the token, then receive and return the nonce."""
    try:
        await stream.do_handshake()
        found = hashlib.sha256(stream.getpeercert(binary_form=True)).digest()
        if not hmac.compare_digest(found, token.certificate):
            raise Refused(
                "OtherInvitation",
                f"another invitation is open at {token.host} port {token.port}; use the token that it has printed",
            )
        return await _receive(stream, NONCE_BYTES)
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise


async def _send(stream: Stream, message: bytes) -> None:
    await stream.send_all(_LENGTH.pack(len(message)) + message)


async def _receive(stream: Stream, bytes_max: int) -> bytes:
    """Receive one message. Raises BrokenResourceError if the message is too long or the connection closes early."""
    (length,) = _LENGTH.unpack(await _receive_exactly(stream, _LENGTH.size))
    if length > bytes_max:
        raise trio.BrokenResourceError(f"the message has {length} bytes, but at most {bytes_max} are allowed")
    return await _receive_exactly(stream, length)


async def _receive_exactly(stream: Stream, length: int) -> bytes:
    received = bytearray()
    while len(received) < length:
        piece = await stream.receive_some(length - len(received))
        if not piece:
            raise trio.BrokenResourceError("the connection was closed in the middle of a message")
        received += piece
    return bytes(received)
