"""The messages between the first API process and an extra process, which always run the same release.

Two Unix socket pairs connect them. One pair carries client connections, and closing it stops the extra process. The
other pair carries a `ExtraProcessSetup`, and then each `ExtraProcessReport` with its `ReportReply`.
"""

import msgspec
import trio

from api.operator.metrics.process import ProcessMetrics
from cluster.config import ApiConfig, Config
from cluster.identity import Credentials
from cluster.rpc.streams import Connection

REPORT_S = 0.25
"""The interval at which an extra API process reports to the first process. If it is killed, its metric counts since the
last report are lost."""

FROM_OBJECT_PORT, FROM_PUBLIC_PORT = b"o", b"p"
"""The byte sent with passed connections. It identifies their origin: the object port or the public port."""

CONNECTIONS_PER_MESSAGE_MAX = 64
"""The maximum number of connections passed in one message. Linux allows 253 (unix(7))."""


class ExtraProcessSetup(msgspec.Struct, frozen=True):
    """The configuration and keys with which the main API process started, sent to each extra API process because the
    files may have changed since then."""

    config: Config
    node: ApiConfig
    credentials: Credentials
    cluster_key: bytes
    ports: tuple[int, int]
    up_s: float
    budget_bytes: float


class ExtraProcessReport(msgspec.Struct, frozen=True):
    """The periodic report of an extra process. Its CPU times and counters cover the time since the previous report."""

    metrics: ProcessMetrics
    workers: bytes
    cpu_s: float
    loop_cpu_s: float
    active: int
    has_public_certificate: bool
    is_dispensable: bool
    is_terminated: bool
    wants_metrics: bool


class ReportReply(msgspec.Struct, frozen=True):
    """The first API process's reply to the periodic report of an extra process.

    `surplus` is the number of client connections that the extra process must close, or None if that number is
    unchanged. `metrics` cover all processes.
    """

    surplus: float | None
    metrics: ProcessMetrics | None


async def send(link: Connection, message: ExtraProcessSetup | ExtraProcessReport | ReportReply) -> None:
    """Send a length-prefixed message. Raises BrokenResourceError if the connection is broken."""
    body = msgspec.msgpack.encode(message)
    await link.send_all(len(body).to_bytes(4) + body)


async def receive[T](link: Connection, kind: type[T]) -> T:
    """Receive a length-prefixed message. Raises BrokenResourceError if the connection breaks or the peer has exited."""
    size = int.from_bytes(await _receive_exactly(link, 4))
    return msgspec.msgpack.decode(await _receive_exactly(link, size), type=kind)


async def _receive_exactly(link: Connection, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (piece := await link.receive_some(size - len(data), at_once=True)):
            raise trio.BrokenResourceError("the other API process has exited")
        data += piece
    return data
