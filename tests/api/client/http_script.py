"""A minimal HTTP server with a script: one step per connection, then it closes its listener."""

import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from trilith._protocol.ports import PORTS_PATH
from trilith._protocol.signatures import RequestKey, StreamDecryptor, parse_authorization

SECRETS = ("SK", "root-secret")
"""The secret keys that the server knows."""


@dataclass
class Seen:
    """A received request: the head, and the part of the body that the step read."""

    head: bytes
    body: bytes = b""

    def header(self, name: str) -> str:
        """The value of a header, or empty."""
        for line in self.head.decode().split("\r\n")[1:]:
            found, _, value = line.partition(": ")
            if found.lower() == name.lower():
                return value
        return ""

    @property
    def target(self) -> str:
        """The target in the request line."""
        return self.head.decode().split(" ")[1]

    @property
    def signed_with(self) -> str:
        """`ACCESS:SECRET` of the key that has signed the request, or empty."""
        if (parsed := parse_authorization(self.header("Authorization"))) is None:
            return ""
        claim, given = parsed
        request = self.head.decode().split(" ")[0], self.target, {name: self.header(name) for name in claim.names}
        return next(f"{claim.access_key}:{one}" for one in SECRETS if claim.signature(one, *request) == given)


type Step = Callable[[socket.socket, Seen], None]


@dataclass
class Script:
    """The server's port and received requests."""

    port: int
    seen: list[Seen] = field(default_factory=list)

    @property
    def endpoint(self) -> str:
        """Its URL."""
        return f"http://127.0.0.1:{self.port}"


@contextmanager
def scripted(*steps: Step, tls: ssl.SSLContext | None = None) -> Iterator[Script]:
    """Serve one connection after the other, each with its step. Every step must run."""
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(60)
    script = Script(listener.getsockname()[1])

    def serve() -> None:
        for number, step in enumerate(steps, 1):
            accepted = _accept(listener)
            if number == len(steps):
                listener.close()  # later clients are refused
            with accepted:
                try:
                    _serve_one(accepted if tls is None else tls.wrap_socket(accepted, server_side=True), step, script)
                except OSError:
                    continue  # the client disconnected, which some tests check

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield script
    finally:
        thread.join()
        listener.close()


def _accept(listener: socket.socket) -> socket.socket:
    """The next connection for a step. A command's search for the operator port takes none, and gets 404."""
    while True:
        accepted, first = listener.accept()[0], b""
        accepted.settimeout(60)
        with suppress(OSError):
            first = accepted.recv(100, socket.MSG_PEEK)
        if PORTS_PATH.encode() not in first:
            return accepted
        _serve_one(accepted, answering(404), Script(0))


def _serve_one(sock: socket.socket, step: Step, script: Script) -> None:
    with sock:
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            byte = sock.recv(1)
            if not byte:
                return
            head += byte
        seen = Seen(head)
        script.seen.append(seen)
        step(sock, seen)


def answering(
    status: int, body: bytes = b"", *, headers: str = "", length: int | None = None, read: bool = True
) -> Step:
    """Send one response and close; `read`: first read the request's body, by its length or to the last chunk."""

    def step(sock: socket.socket, seen: Seen) -> None:
        if read:
            read_body(sock, seen)
        size = len(body) if length is None else length
        sock.sendall(f"HTTP/1.1 {status} Script\r\nContent-Length: {size}\r\n{headers}\r\n".encode() + body)

    return step


def hanging_up(sock: socket.socket, seen: Seen) -> None:
    """Read the whole request and close without a response."""
    read_body(sock, seen)


def listening_on(sock: socket.socket, seen: Seen) -> None:
    """Read until the client closes."""
    while piece := sock.recv(65536):
        seen.body += piece


def read_body(sock: socket.socket, seen: Seen) -> None:
    """Read the request's body into `seen`, and decrypt it."""
    _read_raw_body(sock, seen)
    parsed = parse_authorization(seen.header("Authorization"))
    if parsed and parsed[0].content == "encrypted":
        decryption = StreamDecryptor(RequestKey(seen.signed_with.partition(":")[2], parsed[0].nonce).cipher())
        seen.body = decryption.feed(seen.body) + decryption.finish()


def _read_raw_body(sock: socket.socket, seen: Seen) -> None:
    if seen.header("Transfer-Encoding") == "chunked":
        raw = b""
        while not raw.endswith(b"0\r\n\r\n"):
            raw += sock.recv(65536)
        while raw:
            size, _, raw = raw.partition(b"\r\n")
            seen.body += raw[: int(size, 16)]
            raw = raw[int(size, 16) + 2 :]
        return
    left = int(seen.header("Content-Length") or 0)
    while left:
        piece = sock.recv(min(65536, left))
        assert piece, "the client ended its body early"
        seen.body += piece
        left -= len(piece)


def error(code: str, message: str = "told so") -> bytes:
    """An error's JSON as the API writes it."""
    return f'{{"code":"{code}","message":"{message}","request_id":"r1"}}'.encode()
