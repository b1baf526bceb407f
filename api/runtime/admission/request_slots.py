"""Limits the concurrent requests of a port. Each request needs a slot, and `cluster.fairness` divides the slots among
callers.

A request counts towards a user's share only after it has authenticated as that user. Every other request counts towards
the share of its client address. So a request with credentials acquires its slot during authentication, which does not
wait if the key is cached. If authentication fails or the body is read first, the request acquires a slot for its
address. Credentials that are not cached need a metadata query before the request has a slot, and
`credential_lookup_slot` limits these queries.

A slow upload mostly waits for its client, so its slot does not count towards the limit of a port that queues requests.
The limit on connections bounds the number of such uploads.
"""

import math
from collections.abc import AsyncIterator, Callable, Sized
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Protocol

import msgspec
import trio

from api.runtime.admission.rates import LimitSubject, RateLimiter
from api.runtime.admission.time_sharing import CallerEventLoopShare
from api.runtime.http.messages import Request
from api.runtime.http.networks import client_network
from cluster.errors import Unavailable
from cluster.fairness import FairSemaphore, current_caller
from cluster.limits import KIB, MIB, Limits
from cluster.memory import memory_budget
from metaraft.protocol.iam.rates import Rates

WAIT_S = 5.0
"""How long a request to the object port waits for one of the limited slots for concurrent requests while the queue
makes no progress. The timeout for waiting for memory is the same."""

LOOK_UP_WAIT_S = 1.0
"""How long a request waits for a free slot among the limited number of concurrent credential lookups."""

TIME_SHARING_S = 10.0
"""How long a port keeps dividing the event loop's time fairly among callers after it has received requests from two
different callers."""

UNTHROTTLED_BYTES = 64 * KIB
"""The number of bytes of each body that a request may transfer before it has to wait for the scheduler that divides the
event loop's time among callers."""

LARGE_DOCUMENT_BYTES = 16 * KIB
"""The size above which a request that keeps an XML or JSON body in memory must call `acquire_large_document_slot`."""

LARGE_DOCUMENT_WAIT_S = 20.0
"""How long a request waits for one of the limited slots for holding a large XML or JSON body, or a listing, in
memory, while the queue makes no progress."""

SLOW_AFTER_S = 0.25
"""How far a request body may fall behind `SLOW_UPLOAD_BYTES_PER_S` before its upload counts as slow."""

_CALLERS_MAX = 4096
"""When this many callers are tracked for dividing the event loop's time, the entries of the idle callers are
discarded."""


class AuthenticatedCaller(Protocol):
    """The attributes of an authenticated caller that admission needs. `api.core.access.principal.Principal` implements
    them."""

    @property
    def sender(self) -> str: ...

    @property
    def display_name(self) -> str: ...

    @property
    def rates(self) -> Rates | None: ...


class RequestSlots:
    """The slots for the concurrent requests of one port.

    `most` and `idle` are passed to `FairSemaphore`. `connections` is the set of the port's open connections. If
    `wait_s` is 0, a request acquires a slot for its client address on arrival, or is refused immediately.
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
        self.configured_max = limits.requests_in_flight_max
        self.slots = FairSemaphore(most or (lambda: self.configured_max), lambda: idle() + self._count_slow_uploads())
        self.receiving: dict[AdmissionTicket, float] = {}
        """The requests that are receiving their body, each with the time at which it becomes slow."""
        self.slow_uploads: set[AdmissionTicket] = set()
        self._counted_at = -math.inf
        self.lookup_slots = FairSemaphore(lambda: self.configured_max)
        large_max = memory_budget.count_fitting_in_budget(8 * MIB, self.configured_max, 4)
        self.large_document_slots = FairSemaphore(lambda: large_max) if large_max < self.configured_max else None
        self.wait_s = wait_s
        self.connections = connections
        self.rates = rates or RateLimiter()
        self.last_caller = ""
        self.shared_until = -math.inf
        self.is_shared = False
        self._turns: dict[str, CallerEventLoopShare] = {}

    def _count_slow_uploads(self) -> int:
        if self.wait_s and self.receiving and (now := trio.current_time()) >= self._counted_at + SLOW_AFTER_S / 4:
            self._counted_at = now
            self.slow_uploads.update(one for one, slow_at in self.receiving.items() if slow_at <= now and one.has_place)
        return len(self.slow_uploads)

    def time_share_of(self, caller: str) -> CallerEventLoopShare:
        """Return the state that tracks a caller's share of the event loop's time, and create the state if the caller is
        new."""
        if caller not in self._turns:
            if len(self._turns) >= _CALLERS_MAX:
                self._turns = {name: turns for name, turns in self._turns.items() if not turns.is_idle}
            self._turns[caller] = CallerEventLoopShare()
        return self._turns[caller]


class AdmissionTicket(msgspec.Struct, eq=False):
    """The admission state of one request: its slots, its caller and its rate limits.

    `began` is the arrival time of the request. If `has_place` is true, the request holds a slot, which the port
    releases when the request finishes. `claim` counts the request's connection towards a caller's share. `limits`
    contains the rate limits that apply to the request.
    """

    places: RequestSlots
    began: float
    claim: Callable[[str], None]
    client: str = ""
    caller: str = ""
    has_place: bool = False
    limits: dict[LimitSubject, Rates] | None = None
    paced_until: float = -math.inf
    # The caller whose quota of large XML or JSON bodies this request counts towards, if any.
    large_caller: str | None = None
    responds: bool = False

    async def admit(self, request: Request | None = None, authenticated: AuthenticatedCaller | None = None) -> None:
        """Acquire a request slot for the authenticated user, or for the client address if there is no user.

        Only the first call for a request acquires a slot. The time spent waiting extends the deadline of `request`.
        Raises Unavailable (SlowDown) if no slot becomes free in time, or a rate limit is exceeded.
        """
        user = "" if authenticated is None else authenticated.sender
        if request is not None and authenticated is not None:
            request.notes.user = authenticated.display_name  # so that a refusal is logged with the user
            # If the sender of the request is not a plain user, the sender's name contains a space, which distinguishes
            # it from a user name.
            request.notes.login = "" if " " in user else user
        if not self.caller:
            request_slots, slots = self.places, self.places.slots
            caller = self.caller = f"user {user}" if user else client_network(self.client)
            current_caller.set(caller)
            has_others = len(slots.held) > (caller in slots.held) or request_slots.last_caller not in ("", caller)
            # If there are many connections, divide the event loop's time among callers even while there is only one
            # caller. Otherwise the first request of a second caller would wait for long iterations of the event loop.
            if has_others or len(request_slots.connections) > request_slots.configured_max:
                request_slots.shared_until = self.began + TIME_SHARING_S
            request_slots.last_caller = caller
            may_have_waited = request_slots.is_shared = self.began < request_slots.shared_until
            if request_slots.is_shared:
                await request_slots.time_share_of(caller).wait_until_scheduled()
            self.claim(caller)
            # An overload lowers the number of request slots. A user who has no request in progress has not caused the
            # overload, so the configured maximum, not the lowered number, applies to that user.
            if not slots.acquire_nowait(
                caller, request_slots.configured_max if user and caller not in slots.held else None
            ):
                may_have_waited = True
                if not await slots.acquire(caller, trio.current_time() + request_slots.wait_s, follows_queue=True):
                    raise _too_many_requests_error(slots.most(), slots.held.get(caller, 0))
            self.has_place = True
            if may_have_waited and request is not None:
                request.deadline += trio.current_time() - self.began
        if authenticated is not None and authenticated.rates is not None:
            self.apply_rate_limit(("user", user), authenticated.rates)

    def acquire_spare_slot(self) -> bool:
        """Acquire one more slot for concurrent work within the request, and return whether that succeeded. Half of all
        slots stay free, so that no other request waits because of it."""
        slots = self.places.slots
        return 2 * slots.taken < slots.most() and slots.acquire_nowait(self.caller)

    def release_spare_slot(self) -> None:
        """Release a slot that `acquire_spare_slot` has acquired."""
        self.places.slots.release(self.caller)

    def needs_large_document_slot(self) -> bool:
        return self.large_caller is None and not self.responds

    def release_large_document_slot(self) -> None:
        """Release the request's slot for keeping a large body or listing in memory, if the request holds such a slot.

        This is called when the response begins, so that a slow client does not keep the slot.
        """
        self.responds = True
        if self.large_caller is not None and self.places.large_document_slots is not None:
            self.places.large_document_slots.release(self.large_caller)
            self.large_caller = None

    def apply_rate_limit(self, subject: LimitSubject, rates: Rates) -> None:
        """Count the request against the rate limit of a user or a bucket, unless it is already counted.

        Raises Unavailable (SlowDown) if the limit is exceeded.
        """
        if subject not in (limits := self.limits or {}):
            self.places.rates.count_request(subject, rates)
            self.limits = limits | {subject: rates}

    async def throttle(self, size: int, before: int, *, may_refuse: bool, may_wait: bool = True) -> None:
        """Wait until the rate limits and time sharing allow the next `size` bytes of a body. `before` is the number of
        bytes already transferred.

        If `may_refuse` is true, raises Unavailable (SlowDown) for the first bytes instead of waiting for a long time.
        If `may_wait` is false, the wait for the rate limits is deferred to the next call.
        """
        if self.limits:
            rates, now = self.places.rates, trio.current_time()
            for subject in self.limits if may_refuse and size and not before else ():
                rates.check_bandwidth_backlog(subject)
            for subject, limit in self.limits.items() if size else ():
                self.paced_until = max(self.paced_until, now + rates.count_bytes(subject, limit, size))
            if may_wait and self.paced_until > now:
                await trio.sleep_until(self.paced_until)
        if self.places.is_shared and before + size > UNTHROTTLED_BYTES:
            await self.places.time_share_of(self.caller).wait_until_scheduled()


current_ticket = ContextVar[AdmissionTicket | None]("ticket", default=None)
"""The admission ticket of the request that this task serves. Internal requests that the console makes for that request
share the ticket."""


@asynccontextmanager
async def credential_lookup_slot(owner: str = "") -> AsyncIterator[None]:
    """Hold a slot for a credential lookup, to limit the lookups by requests that are not admitted yet.

    The lookup counts towards the share of `owner`, the owner of the credentials, or of the client address if `owner` is
    empty. Raises Unavailable (SlowDown) if no slot becomes free in time.
    """
    ticket = current_ticket.get()
    if ticket is None or ticket.has_place:
        yield
        return
    slots, caller = ticket.places.lookup_slots, owner or client_network(ticket.client)
    if not slots.acquire_nowait(caller) and not await slots.acquire(caller, trio.current_time() + LOOK_UP_WAIT_S):
        raise _too_many_requests_error(slots.most(), slots.held.get(caller, 0))
    try:
        yield
    finally:
        slots.release(caller)


async def acquire_large_document_slot() -> float:
    """Acquire a slot for keeping a large document or a page of a listing in memory, and return the seconds spent
    waiting.

    These slots are only limited under a small memory budget, because each decoded document may use megabytes. The
    request keeps the slot until its response begins. The time spent waiting must not count against the request's
    deadline. Raises Unavailable (SlowDown) if no slot becomes free in time.
    """
    ticket = current_ticket.get()
    if (
        ticket is None
        or (slots := ticket.places.large_document_slots) is None
        or not ticket.needs_large_document_slot()
    ):
        return 0.0
    caller, began = ticket.caller or client_network(ticket.client), trio.current_time()
    if not slots.acquire_nowait(caller) and not await slots.acquire(
        caller, began + LARGE_DOCUMENT_WAIT_S, follows_queue=True
    ):
        message = (
            f"the server's memory limit allows only {slots.most()} concurrent listings or large request bodies; "
            "try again"
        )
        raise Unavailable("SlowDown", message, retry_after_s=1)
    # While this task waited, another task of the same request may have acquired a slot or begun the response.
    if not ticket.needs_large_document_slot():
        slots.release(caller)
    else:
        ticket.large_caller = caller
    return trio.current_time() - began


def _too_many_requests_error(most: int, held: int) -> Unavailable:
    message = (
        f"this caller has {held} requests in progress, which is its share of the server's limit of {most} concurrent "
        "requests; try again"
    )
    return Unavailable("SlowDown", message, limit={"requests_in_flight_max": most}, retry_after_s=1)
