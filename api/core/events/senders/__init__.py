"""Senders, each of which delivers messages to one kind of target.

Each kind is a module of this package with two functions:

* `check(destination)` raises `Refused` if the destination is invalid. It does not connect.
* `connect(destination)` is an async context manager that yields a `Sender`. Entering it succeeds even if the target is
  down, because a sender connects on demand, and reconnects after a failure.
"""

from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from importlib import import_module
from typing import Protocol

from cluster.errors import Refused, Unavailable

KIND_BY_SCHEME = {
    "http": "webhook",
    "https": "webhook",
    "kafka": "kafka",
    "kafkas": "kafka",
    "nats": "nats",
    "natss": "nats",
    "amqp": "amqp",
    "amqps": "amqp",
    "redis": "redis",
    "rediss": "redis",
}
"""The kind of target for each URL scheme. A scheme with an extra `s` at the end uses TLS."""

GAP_EVENT = "trilith:Gap"
"""The `Event` of the message that reports missing events."""


class Rejected(Unavailable):
    """The target has received a message, and responded that it cannot process it."""


@dataclass(frozen=True, slots=True)
class Destination:
    """The address and the decrypted credentials of a target.

    `url` contains no credentials. `secret` is a password if `user` is set, and otherwise a token. `ca` contains the CA
    certificates to trust instead of the system's. `certificate` is a client certificate followed by its private key.
    Both are PEM text. A webhook signs each message with `signing_secret`. `session_token` belongs to temporary
    credentials for an S3 target.
    """

    url: str
    user: str = ""
    secret: str = field(default="", repr=False)
    ca: str = ""
    certificate: str = field(default="", repr=False)
    signing_secret: str = field(default="", repr=False)
    session_token: str = field(default="", repr=False)


@dataclass(frozen=True, slots=True)
class Message:
    """A message with a JSON `body`. A redelivery has the same `id`. Brokers keep the order within each `key`
    (`BUCKET/KEY`).

    `generation` marks a replay that the operator requested, so that a broker does not drop it as a duplicate.
    """

    id: str
    key: str
    body: bytes
    generation: int = 0


class Sender(Protocol):
    async def send(self, message: Message) -> None:
        """Send a message, and return once the target has acknowledged it.

        Raises `Unavailable` with a reason for the operator. Many tasks may send concurrently. The caller applies its
        own timeout by cancelling, and retries the message.
        """


class SenderModule(Protocol):
    def check(self, destination: Destination) -> object: ...

    def connect(self, destination: Destination) -> AbstractAsyncContextManager[Sender]: ...


_LIBRARIES = {"amqp": "pika", "kafka": "confluent_kafka", "nats": "nats"}
"""The optional library of each kind of target that needs one."""


def load_sender_module(kind: str) -> SenderModule:
    """Import and return the sender module for a kind of target. Raises `Refused` if its library is not installed."""
    try:
        if library := _LIBRARIES.get(kind):
            import_module(library)  # in a command, the sender's own imports are lazy, and would fail only later
        return import_module(f"{__name__}.{kind}")
    except ModuleNotFoundError as error:
        raise Refused(
            "MissingExtra",
            f"a target of the kind {kind} needs the module {error.name}: install trilith[{kind}] on each host",
        ) from None
