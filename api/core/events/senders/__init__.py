"""Senders: each delivers messages to one kind of target.

A kind is a module of this package with two functions:

* `check(destination)` raises `Refused` if the destination cannot be meant, without connecting to it.
* `connect(destination)` is an async context manager that gives a `Sender`. Entering it does not fail because the
  target is down: a sender connects when it needs to, also after a failure.
"""

from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from importlib import import_module
from typing import Protocol

from cluster.errors import Refused

KINDS = {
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
"""The kind of target for each scheme of a URL. A scheme with an additional `s` uses TLS."""


@dataclass(frozen=True, slots=True)
class Destination:
    """Where messages go. `url` has no credentials. `secret` is a password if there is a `user`, and otherwise a token.

    `ca` has the authorities to trust instead of the system's. `certificate` is a client's certificate followed by its
    key. Both are PEM text. A webhook signs each message with `signing_secret`. A temporary key of another store has a
    `session_token`.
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
    """A JSON `body`. A repeated delivery has the same `id`. A broker keeps the order of each `key`, `BUCKET/KEY`.

    `generation` distinguishes a repetition that the operator has asked for, which a broker must not drop.
    """

    id: str
    key: str
    body: bytes
    generation: int = 0


class Sender(Protocol):
    async def send(self, message: Message) -> None:
        """Return once the target has acknowledged the message, or raise `Unavailable` with a reason for the operator.

        Many tasks may send at once. The caller limits the wait by cancelling, and repeats the message.
        """


class SenderKind(Protocol):
    def check(self, destination: Destination) -> object: ...

    def connect(self, destination: Destination) -> AbstractAsyncContextManager[Sender]: ...


def load(kind: str) -> SenderKind:
    """The module of a kind. Raises `Refused` if its library is not installed."""
    try:
        return import_module(f"{__name__}.{kind}")
    except ModuleNotFoundError as error:
        raise Refused(
            "MissingExtra",
            f"a target of the kind {kind} needs the module {error.name}: install trilith[{kind}] on each host",
        ) from None
