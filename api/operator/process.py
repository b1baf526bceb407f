"""The state of this API process, for the status and the health checks."""

import os
import time
from collections.abc import Callable
from typing import NamedTuple, Protocol

import trio

from api.operator.schema import ApiFacts, Promotion, StandbyFacts
from cluster.config import ApiConfig
from cluster.ports import parse_listen_address
from trilith._protocol.ports import PortName


class Standby(Protocol):
    """The standby that runs in this process. `api.operator.standby.promotion` implements it."""

    def facts(self) -> StandbyFacts: ...

    async def promote(self, *, force: bool, plan: bool) -> Promotion: ...


class PendingFence(NamedTuple):
    """The final fence that the promoted standby `name` has yet to deliver to its old primary at `url`.

    `cause` says why that site may serve clients. It is empty if the handover has already fenced it.
    """

    name: str
    url: str
    cause: str


class ApiProcessState:
    """The state of this API process. `in_flight` and `connections` return the current request and connection counts."""

    def __init__(self, node: ApiConfig, in_flight: Callable[[], int], connections: Callable[[], int]) -> None:
        self.name = node.name
        self.ports: dict[PortName, int] = {
            "object": parse_listen_address(node.object_listen)[1],
            "operator": parse_listen_address(node.operator_listen)[1],
        }
        """The port numbers of this process. Until the ports are open, these are the configured numbers."""
        self.object_address = ""
        """The address to which the object port is bound, once it is open."""
        self.since = time.monotonic()
        self._in_flight = in_flight
        self._connections = connections
        self.bucket_made = trio.Event()
        self.standby: Standby | None = None
        self.pending_fence: PendingFence | None = None
        self.extras: list[tuple[int, int]] = []
        """The number of requests in progress and of connections in each extra API process (`api.operator.extras`)."""

    def record_open_ports(self, objects: tuple[str, int], operator: tuple[str, int]) -> None:
        self.ports |= {"object": objects[1], "operator": operator[1]}
        self.object_address = objects[0]

    def facts(self) -> ApiFacts:
        """Return the status of this API process, including the load of its extra processes."""
        up_s = round(time.monotonic() - self.since, 1)
        requests, connections = map(sum, zip((self._in_flight(), self._connections()), *self.extras, strict=True))
        return ApiFacts(self.name, os.getpid(), up_s, requests, connections, len(self.extras))
