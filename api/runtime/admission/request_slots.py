"""Gives each request a place among the requests in progress, by the rules of `cluster.fairness`.

A request counts for a user only after it has proved that user's secret. Every other request counts for its address.
So a request with credentials takes its place in the authentication, which does not wait if the key is cached. If the
authentication fails or the body is read first, the request takes a place of its address. Credentials that
are not cached need a query before that, and `look_up_place` limits these queries.
"""

import math
from collections.abc import AsyncIterator, Callable, Sized
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Protocol

import msgspec
import trio

from api.runtime.admission.rates import Limited, RateLimiter
from api.runtime.admission.time_sharing import Turns
from api.runtime.http.messages import Request
from api.runtime.http.networks import network_of
from cluster.errors import Unavailable
from cluster.fairness import FairSlots, current_caller
from cluster.limits import KIB, MIB, Limits
from cluster.memory import memory_budget
from metaraft.protocol.iam.rates import Rates

WAIT_S = 5.0
"""How long a request to the object port waits while the queue for places stands still (as for memory)."""

LOOK_UP_WAIT_S = 1.0
"""How long a request waits until its credentials may be looked up."""

SHARED_S = 10.0
"""Callers take turns for this long after a port has had two of them."""

FREE_BYTES = 64 * KIB
"""The turn that begins a request also covers this much of each body."""

LARGE_BYTES = 16 * KIB
"""A request that holds a larger document in memory needs `take_large_place`."""

LARGE_WAIT_S = 20.0
"""How long a request waits for such a place."""

_CALLERS_MAX = 4096
"""Above this number, the turns of idle callers are forgotten."""


class Proven(Protocol):
    """An authenticated caller: `api.core.access.principal.Principal`."""

    @property
    def sender(self) -> str: ...

    @property
    def display_name(self) -> str: ...

    @property
    def rates(self) -> Rates | None: ...


class Places:
    """The places of one port. `most` and `idle` are as for `FairSlots`, and `connections` are the open ones.

    Without `wait_s` a request takes a place of its address on arrival, or is refused at once.
    """

    def __init__(
        self,
        limits: Limits,
        most: Callable[[], int] | None = None,
        idle: Callable[[], int] = lambda: 0,
        *,
        wait_s: float = 0.0,
        connections: Sized = (),
        rates: RateLimiter | None = None,
    ) -> None:
        self.highest = limits.requests_in_flight_max
        self.slots = FairSlots(most or (lambda: self.highest), idle)
        self.look_ups = FairSlots(lambda: self.highest)
        large_max = memory_budget.count(8 * MIB, self.highest, 4)
        self.large = FairSlots(lambda: large_max) if large_max < self.highest else None
        self.wait_s = wait_s
        self.connections = connections
        self.rates = rates or RateLimiter()
        self.last_caller = ""
        self.shared_until = -math.inf
        self.is_shared = False
        self._turns: dict[str, Turns] = {}

    def turns_of(self, caller: str) -> Turns:
        """The turns of a caller."""
        if caller not in self._turns:
            if len(self._turns) >= _CALLERS_MAX:
                self._turns = {name: turns for name, turns in self._turns.items() if not turns.is_idle}
            self._turns[caller] = Turns()
        return self._turns[caller]


class Ticket(msgspec.Struct):
    """The admission of one request, which arrived at `began`. If it `has_place`, the port releases that at its end.

    `claim` counts the request's connection for a caller, and `limits` has the rate limits that apply.
    """

    places: Places
    began: float
    claim: Callable[[str], None]
    client: str = ""
    caller: str = ""
    has_place: bool = False
    limits: dict[Limited, Rates] | None = None
    paced_until: float = -math.inf
    large_caller: str | None = None  # for whom it has a place for large documents
    responds: bool = False

    async def enter(self, request: Request | None = None, proven: Proven | None = None) -> None:
        """Take a place of an authenticated user, or else of the address, unless the request has asked for one before.

        The wait postpones the deadline of `request`. Raises Unavailable (SlowDown).
        """
        user = "" if proven is None else proven.sender
        if request is not None and proven is not None:
            request.notes.user = proven.display_name  # for the log of a refusal
            request.notes.login = "" if " " in user else user  # only the name of a user has no space
        if not self.caller:
            places, slots = self.places, self.places.slots
            caller = self.caller = f"user {user}" if user else network_of(self.client)
            current_caller.set(caller)
            has_others = len(slots.held) > (caller in slots.held) or places.last_caller not in ("", caller)
            # With many connections, the first request of a second caller would already wait for long rounds.
            if has_others or len(places.connections) > places.highest:
                places.shared_until = self.began + SHARED_S
            places.last_caller = caller
            may_have_waited = places.is_shared = self.began < places.shared_until
            if places.is_shared:
                await places.turns_of(caller).take()
            self.claim(caller)
            # An overload lowers the number of places, but a user without any has not caused that overload.
            if not slots.take_nowait(caller, places.highest if user and caller not in slots.held else None):
                may_have_waited = True
                if not await slots.take(caller, trio.current_time() + places.wait_s, follows_queue=True):
                    raise _too_many(slots.most(), slots.held.get(caller, 0))
            self.has_place = True
            if may_have_waited and request is not None:
                request.deadline += trio.current_time() - self.began
        if proven is not None and proven.rates is not None:
            self.limit(("user", user), proven.rates)

    def needs_large_place(self) -> bool:
        return self.large_caller is None and not self.responds

    def leave_large_place(self) -> None:
        """Undo `take_large_place`, because the response begins and its client may be slow."""
        self.responds = True
        if self.large_caller is not None and self.places.large is not None:
            self.places.large.release(self.large_caller)
            self.large_caller = None

    def limit(self, limited: Limited, rates: Rates) -> None:
        """Count the request once against the limits of a user or a bucket. Raises Unavailable (SlowDown)."""
        if limited not in (limits := self.limits or {}):
            self.places.rates.count_request(limited, rates)
            self.limits = limits | {limited: rates}

    async def pace(self, size: int, before: int, *, may_refuse: bool, may_wait: bool = True) -> None:
        """Wait until `size` bytes of a body may pass, after `before` others.

        With `may_refuse` the first bytes raise Unavailable (SlowDown) in place of a long wait. Without `may_wait` the
        next call waits for the rate limits.
        """
        if self.limits:
            rates, now = self.places.rates, trio.current_time()
            for limited in self.limits if may_refuse and size and not before else ():
                rates.check_backlog(limited)
            for limited, limit in self.limits.items() if size else ():
                self.paced_until = max(self.paced_until, now + rates.count_bytes(limited, limit, size))
            if may_wait and self.paced_until > now:
                await trio.sleep_until(self.paced_until)
        if self.places.is_shared and before + size > FREE_BYTES:
            await self.places.turns_of(self.caller).take()


current_ticket = ContextVar[Ticket | None]("ticket", default=None)
"""The ticket of the request that this task serves. Requests that the console makes on its behalf share it."""


@asynccontextmanager
async def look_up_place(owner: str = "") -> AsyncIterator[None]:
    """Limit the look-ups of credentials by requests that have no place yet. A look-up counts for the `owner` of the
    credentials, or for the address if that is empty. Raises Unavailable (SlowDown)."""
    ticket = current_ticket.get()
    if ticket is None or ticket.has_place:
        yield
        return
    slots, caller = ticket.places.look_ups, owner or network_of(ticket.client)
    if not slots.take_nowait(caller) and not await slots.take(caller, trio.current_time() + LOOK_UP_WAIT_S):
        raise _too_many(slots.most(), slots.held.get(caller, 0))
    try:
        yield
    finally:
        slots.release(caller)


async def take_large_place() -> float:
    """Within a small memory budget, limit the requests that hold a large document or a page of a listing. Decoded, each
    may take megabytes. The request keeps the place until its response begins.

    Returns the seconds waited, which must not count against the deadline. Raises Unavailable (SlowDown).
    """
    ticket = current_ticket.get()
    if ticket is None or (slots := ticket.places.large) is None or not ticket.needs_large_place():
        return 0.0
    caller, began = ticket.caller or network_of(ticket.client), trio.current_time()
    if not slots.take_nowait(caller) and not await slots.take(caller, began + LARGE_WAIT_S):
        message = f"the memory limit allows {slots.most()} listings or large documents at a time; try again"
        raise Unavailable("SlowDown", message, retry_after_s=1)
    if not ticket.needs_large_place():  # a request may have several tasks
        slots.release(caller)
    else:
        ticket.large_caller = caller
    return trio.current_time() - began


def _too_many(most: int, held: int) -> Unavailable:
    message = f"this caller has {held} requests in progress, and can get no more of the {most} places; try again"
    return Unavailable("SlowDown", message, limit={"requests_in_flight_max": most}, retry_after_s=1)
