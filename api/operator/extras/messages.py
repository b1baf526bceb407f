"""The messages between the first process and an extra process, which run the same program.

Two pairs of Unix sockets connect them. One pair carries connections, and its end stops the extra process. The other
pair carries a `Setup`, and then each `Report` with its `Reply`.
"""

import msgspec
import trio

from api.operator.metrics.process import ProcessMetrics
from cluster.config import ApiConfig, Config
from cluster.identity import Credentials
from cluster.rpc.streams import Connection

REPORT_S = 0.25
"""The interval of reports. The metrics lack the counts since the last report if an extra process is killed."""

OF_PORT, OF_PUBLIC_PORT = b"o", b"p"
"""The byte that is sent with connections."""

PASSED_MAX = 64
"""Connections in one message. Linux allows 253 (unix(7))."""


class Setup(msgspec.Struct, frozen=True):
    """What the first process has started with. The files may have changed since."""

    config: Config
    node: ApiConfig
    credentials: Credentials
    cluster_key: bytes
    ports: tuple[int, int]
    up_s: float
    budget_bytes: float


class Report(msgspec.Struct, frozen=True):
    """The state of an extra process. The CPU times and the counters in `metrics` count from the previous report."""

    metrics: ProcessMetrics
    workers: bytes
    cpu_s: float
    loop_cpu_s: float
    active: int
    has_public_certificate: bool
    is_dispensable: bool
    is_terminated: bool
    wants_metrics: bool


class Reply(msgspec.Struct, frozen=True):
    """`surplus` is the number of connections to shed, if that is new. `metrics` cover all processes."""

    surplus: float | None
    metrics: ProcessMetrics | None


async def send(link: Connection, message: Setup | Report | Reply) -> None:
    """Raises BrokenResourceError."""
    body = msgspec.msgpack.encode(message)
    await link.send_all(len(body).to_bytes(4) + body)


async def receive[T](link: Connection, kind: type[T]) -> T:
    """Raises BrokenResourceError, also if the other process has ended."""
    size = int.from_bytes(await _receive_exactly(link, 4))
    return msgspec.msgpack.decode(await _receive_exactly(link, size), type=kind)


async def _receive_exactly(link: Connection, size: int) -> bytes:
    data = b""
    while len(data) < size:
        if not (piece := await link.receive_some(size - len(data), at_once=True)):
            raise trio.BrokenResourceError("the other process has ended")
        data += piece
    return data
