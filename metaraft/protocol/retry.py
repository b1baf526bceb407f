"""Retry policy of the metadata client: which member to call, for how long, whether to retry, and the final outcome.

No I/O, no clock and no random source of its own: a call returns the next step (`Send` or `Backoff`) and gets the
outcome. `metaraft.protocol.client` runs it over connections, the simulator in virtual time.

    while True:
        step = call.next(now)                        # raises the final error
        ...                                          # wait; or send, and then
        call.failed(error)                           # raises the final error, or
        result = call.answered(body, now)            # None: continue

Rules:
* A commit is retried only with the same key, and only while its result is kept. So it is applied once.
* While members report slow syncs, each attempt, the deadline and `not_after` are extended by the **timeout**.
* A commit ends with its result, with a refusal, with Unavailable if it was certainly not applied, or else with
  OutcomeUnknown. A failed read may always be retried.
* There is a quorum if a leader has answered another call since this call began, and during the last `ATTEMPT_S`. A call
  that runs out of time then only waits behind other calls, so it gets `BUSY_S` more as timeout. It ends with
  Overloaded when the timeout is used up. Without such an answer it ends with NoQuorum.
* `not_after` is computed from the state time last seen, never from the wall clock.
* A member that does not lead is excluded until all other members were tried. After a round without a leader the call
  backs off.
* A silent member is excluded at the end of the attempt, or as soon as a majority follows another leader
  (`majority_leader`).
"""

import math
from collections import Counter
from collections.abc import Buffer, Callable, Iterable, Mapping, Sequence
from random import Random
from typing import NamedTuple, Protocol, cast

import msgspec

from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.envelope import Envelope, Objects
from metaraft.protocol.feed import Origin
from metaraft.protocol.iam.changes import EVERY_SUBJECT, AccessChanges, Subjects
from metaraft.protocol.levels import version_needed
from metaraft.protocol.messages import (
    MemberStatus,
    Method,
    decode_commit_response,
    decode_index_response,
    decode_read_response,
    decode_status,
    encode,
)
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.protocol.queries import AnyQuery, QueryRequest, QueryResult
from metaraft.protocol.queries.full_pages import FillPage
from metaraft.protocol.results import Failed, Result

ATTEMPT_S = 1.5
"""Timeout of one attempt at one member: a paused leader is replaced by then."""

BACKOFF_MIN_S, BACKOFF_MAX_S = 0.02, 0.25
"""Bounds of the backoff between rounds without a leader. An election takes 0.5 to 1 s."""

NOT_AFTER_MARGIN_MS = 1000
"""Added to `not_after`, because the actual state time may be ahead of the state time that the client saw last."""

SYNCS_PER_REQUEST = 12
"""A request may wait for this many syncs in a row: it has some calls, and each queues behind other batches."""

PATIENCE_S_MAX = 25.0
"""Far below the minute for which a result outlives `not_after`, and below the timeouts of common S3 clients."""

BUSY_S = 3 * ATTEMPT_S
"""The time that a call gains each time it runs out of time while there is a quorum."""

PATIENCE_KEPT_S = 10.0
"""How long the report of a slow sync counts. A client asks each member again within this time."""

_RETRYABLE = frozenset(
    {"NotLeader", "NotConnected", "LeadershipLost", "ShuttingDown", "MemberFailed", "DeadlineExceeded"}
)
"""Codes of Unavailable after which another member is tried, or the same one later."""

_decode_result: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)
decode_answer: Callable[[Buffer], QueryResult] = msgspec.msgpack.Decoder(QueryResult).decode


class Send(msgspec.Struct, frozen=True, gc=False):
    """Send a request to the member in `slot`, and wait for the response until `until`."""

    slot: int
    method: Method
    body: bytes
    until: float


class Backoff(NamedTuple):
    """No member led: wait before the next round."""

    seconds: float


class Call[T](Protocol):
    """One call with its retries."""

    def next(self, now: float) -> Send | Backoff:
        """The next step. Raises the final error, at the deadline."""

    def failed(self, error: TrilithError) -> None:
        """The request failed. Raises the final error, unless it can be retried."""

    def answered(self, body: bytes, now: float) -> T | None:
        """Process a response. Returns the result, or None to continue. Raises if the response is a final error."""


class Members:
    """What a client knows of the members: their connections, the leader, and the state time."""

    def __init__(self, slots: Sequence[int], random: Random) -> None:
        self.leader: int | None = None
        """The slot believed to lead."""
        self.access_changes = AccessChanges()
        """The highest access revision that a read returned, and the changes that led to it."""
        self.quorum_at = -math.inf
        """When a leader last answered a command or a query, which it can only do with a quorum."""
        self._connected = dict.fromkeys(slots, False)
        self._random = random
        self._picked = 0
        self._seen_ms = 0
        self._seen_at = 0.0
        self._patience_s = self._patience_until = 0.0

    def set_slots(self, slots: Sequence[int]) -> None:
        """Members were added or removed."""
        self._connected = {slot: self._connected.get(slot, False) for slot in slots}
        if self.leader not in self._connected:
            self.leader = None

    def changed(self, slot: int, connected: bool) -> None:
        if slot in self._connected:
            self._connected[slot] = connected
        if not connected and self.leader == slot:
            self.leader = None

    def saw(self, state_time_ms: int, now: float) -> None:
        """Note the state time that a member has sent."""
        self._seen_ms, self._seen_at = max(self._seen_ms, state_time_ms), now

    def note_slow_sync(self, sync_s: float, now: float) -> None:
        """A member has reported the longest recent sync."""
        patience_s = min(SYNCS_PER_REQUEST * sync_s - ATTEMPT_S, PATIENCE_S_MAX)
        if patience_s >= self.patience_s(now):
            self._patience_s, self._patience_until = patience_s, now + PATIENCE_KEPT_S

    def patience_s(self, now: float) -> float:
        """The time that slow syncs add to a call."""
        return self._patience_s if now < self._patience_until else 0.0

    def result(self, encoded: Buffer, access_revision: int, changed: Subjects) -> QueryResult:
        """As `checked`, for an encoded result."""
        return self.checked(decode_answer(encoded), access_revision, changed)

    def checked(self, answer: QueryResult, access_revision: int, changed: Subjects) -> QueryResult:
        """The result of a query, which was read at this access revision. Raises Refused, Unavailable."""
        if access_revision > self.access_changes.revision:
            self.access_changes = self.access_changes.extended(access_revision, changed)
        if isinstance(answer, Failed):
            raise error_of(answer)
        return answer

    def state_time_ms(self, now: float) -> int:
        """State time last seen, plus the time passed since; 0 while none was seen."""
        return self._seen_ms + int((now - self._seen_at) * 1000) if self._seen_ms else 0

    def has_quorum(self, now: float, since: float = -math.inf) -> bool:
        """Whether a leader has just shown that there is a quorum, and later than `since`."""
        return self.quorum_at > max(since, now - ATTEMPT_S)

    def pick(self, excluded: set[int]) -> int | None:
        """The slot to try: the leader, if known, else the next connected one; None if all are excluded."""
        if self.leader is not None and self._connected.get(self.leader) and self.leader not in excluded:
            return self.leader
        slots = [slot for slot, connected in self._connected.items() if connected and slot not in excluded]
        if not slots:
            return None
        self._picked += 1
        return slots[self._picked % len(slots)]

    def does_not_lead(self, slot: int, hint: str | None) -> None:
        """Note that a member does not lead, or did not respond. `hint` is the slot that the member follows."""
        if self.leader == slot:
            self.leader = None
        if hint is not None and hint.isdecimal() and int(hint) != slot and int(hint) in self._connected:
            self.leader = int(hint)

    def backoff(self, round_number: int) -> float:
        """How long to wait after a round without a leader."""
        return min(BACKOFF_MAX_S, BACKOFF_MIN_S * 2.0**round_number) * self._random.uniform(0.5, 1.0)


class RetryState:
    """The attempts of one call: the members excluded in this round, and what is known of the outcome."""

    sent: Send
    """The latest attempt."""

    attempt_s = ATTEMPT_S
    """How long a member has for its response."""

    def __init__(self, members: Members, deadline: float) -> None:
        self.may_have_happened = False
        """A commit was sent and got no response."""
        self._members = members
        self._deadline = deadline
        self._patience_s = 0.0
        self._excluded: set[int] = set()
        self._rounds = 0
        self._began = -math.inf  # when the first attempt was made
        self._last: TrilithError | None = None

    def patience_s(self, now: float) -> float:
        """The highest timeout since the call began."""
        self._patience_s = max(self._patience_s, self._members.patience_s(now))
        return self._patience_s

    def next(self, method: Method, body: bytes, now: float) -> Send | Backoff:
        """Try the best member; after all were tried, back off. Raises the final error at the deadline."""
        patience_s = self.patience_s(now)
        if now < self._deadline + patience_s:
            if self._began == -math.inf:
                self._began = now
            slot = self._members.pick(self._excluded)
            if slot is not None:
                self.sent = Send(slot, method, body, min(self._deadline, now + self.attempt_s) + patience_s)
                return self.sent
            self._excluded.clear()
            delay = self._members.backoff(self._rounds)
            self._rounds += 1
            if now + delay < self._deadline + patience_s:
                return Backoff(delay)
        has_quorum = self._members.has_quorum(now, self._began)
        if has_quorum and now + ATTEMPT_S < self._deadline + PATIENCE_S_MAX:
            self._patience_s = min(PATIENCE_S_MAX, now + BUSY_S - self._deadline)
            self._excluded.clear()
            return Backoff(self._members.backoff(0))  # a commit needs a later `not_after` before it is sent again
        raise self._final(None, has_quorum=has_quorum) from self._last

    def failed(self, error: TrilithError) -> None:
        """Exclude this member. Raises the final error, unless another member can be tried."""
        if isinstance(error, OutcomeUnknown):
            self.may_have_happened |= self.sent.method == Method.COMMIT
        elif error.code not in _RETRYABLE:
            raise self._final(error) from error
        self.exclude(error)

    def answered(self, now: float) -> None:
        """Note that the member responded. It is the leader then, unless the request was for its status."""
        if self.sent.method != Method.STATUS:
            self._members.leader, self._members.quorum_at = self.sent.slot, now

    def exclude(self, error: TrilithError) -> None:
        """Try all others before this member is tried again."""
        self._last = error
        self._excluded.add(self.sent.slot)
        self._members.does_not_lead(self.sent.slot, (error.detail or {}).get("leader"))

    def _final(self, error: TrilithError | None, *, has_quorum: bool = False) -> TrilithError:
        """The error for the caller. `error` is None if the deadline has passed."""
        last = error or self._last
        reason = "no member responded" if last is None else f"{last.code}: {last.message}"
        if self.may_have_happened:
            return OutcomeUnknown("OutcomeUnknown", f"the command may have been applied; last error: {reason}")
        if has_quorum:
            return too_busy()
        return error or Unavailable("NoQuorum", f"no leader responded before the deadline; last error: {reason}")


class Commit[R]:
    """The call of a command: `Call[R]`. `key` has 16 bytes; the other options are those of an `Envelope`."""

    def __init__(
        self,
        members: Members,
        command: Command[R],
        *,
        key: bytes,
        deadline: float,
        space: int = DEFAULT_SPACE,
        buckets: Mapping[str, int] | None = None,
        access_revision: int = 0,
        objects: Objects = (),
        access_subjects: Subjects = (EVERY_SUBJECT,),
        origin: Origin | None = None,
    ) -> None:
        self._members = members
        self._retries = RetryState(members, deadline)
        self._command = cast(AnyCommand, command)
        self._version = max(version_needed(self._command), 2 if access_revision or objects else 1)
        self._key = key
        self._deadline = deadline
        self._space = space
        self._buckets = tuple((buckets or {}).items())
        self._access_revision = access_revision
        self._objects = objects
        self._access_subjects = access_subjects
        self._origin = origin
        self._not_after_ms: int | None = None  # without the timeout

    def next(self, now: float) -> Send | Backoff:
        """The next step. While the client knows no state time, it first requests the state time from any member. A
        member's state time is never ahead of the leader's by more than a pause."""
        if self._not_after_ms is None:
            state_time_ms = self._members.state_time_ms(now)
            if not state_time_ms:
                return self._retries.next(Method.STATUS, b"", now)
            self._not_after_ms = state_time_ms + max(0, int((self._deadline - now) * 1000)) + NOT_AFTER_MARGIN_MS
        envelope = Envelope(
            self._version,
            self._space,
            self._key,
            self._not_after_ms + int(self._retries.patience_s(now) * 1000),
            self._command,
            self._buckets,
            self._access_revision,
            self._objects,
            self._access_subjects,
            self._origin,
        )
        return self._retries.next(Method.COMMIT, encode(envelope), now)

    def failed(self, error: TrilithError) -> None:
        if error.code == "UnknownVersion" or (error.code == "BadCommand" and self._version > 1):
            # BadCommand: the leader runs an older program, which cannot decode an unknown checksum algorithm
            error = level_too_low(self._version)
        self._retries.failed(error)

    def answered(self, body: bytes, now: float) -> R | None:
        """The result, or None. Raises Refused and Unavailable as the state machine decides; OutcomeUnknown."""
        self._retries.answered(now)
        if self._retries.sent.method == Method.STATUS:
            status = decode_status(body)
            if status.state_time_ms:
                self._members.saw(status.state_time_ms, now)
            else:
                self._retries.exclude(Unavailable("NotLeader", f"{status.name} knows of no leader yet"))
            return None
        answer = decode_commit_response(body)
        self._members.saw(answer.state_time_ms, now)
        result = _decode_result.decode(answer.result)
        if not isinstance(result, Failed):
            return cast(R, result)
        if result.code != "TooLate":
            raise error_of(result)
        if self._retries.may_have_happened:
            raise OutcomeUnknown("OutcomeUnknown", "an earlier attempt may have been applied; its result is gone")
        self._not_after_ms = None  # nothing was applied, and the state time is known now: retry with a new not_after
        return None


class _Query:
    """A call that is complete after one request and its response."""

    def __init__(self, members: Members, method: Method, body: bytes, deadline: float) -> None:
        self._members = members
        self._retries = RetryState(members, deadline)
        self._method = method
        self._body = body

    def next(self, now: float) -> Send | Backoff:
        return self._retries.next(self._method, self._body, now)

    def failed(self, error: TrilithError) -> None:
        self._retries.failed(error)


class Read[A](_Query):
    """The call of a query: `Call[A]`."""

    def __init__(self, members: Members, query: Query[A], *, deadline: float, space: int = DEFAULT_SPACE) -> None:
        request = QueryRequest(space, cast(AnyQuery, query), members.access_changes.revision)
        super().__init__(members, Method.READ, encode(request), deadline)
        if type(query) is FillPage:
            self._retries.attempt_s += query.patience_ms / 1000

    def answered(self, body: bytes, now: float) -> A:
        """The result. Raises Refused, Unavailable."""
        self._retries.answered(now)
        response = decode_read_response(body)
        self._members.saw(response.state_time_ms, now)
        return cast(A, self._members.result(response.answer, response.access_revision, response.access_changes))


class Index(_Query):
    """The call for the log index that covers every command acknowledged so far: `Call[int]`."""

    def __init__(self, members: Members, *, deadline: float) -> None:
        super().__init__(members, Method.INDEX, b"", deadline)

    def answered(self, body: bytes, now: float) -> int:
        self._retries.answered(now)
        return decode_index_response(body).index


def level_too_low(level: int, what: str = "This") -> Refused:
    """The error for a feature of a level that the cluster does not have yet."""
    return Refused(
        "LevelTooLow",
        f"{what} needs feature level {level} of the metadata, and the cluster is at a lower one. When the programs on "
        "all hosts are upgraded, `trilith level --raise` raises it.",
    )


def too_busy() -> Unavailable:
    """The error of a call that ran out of time although there is a quorum."""
    return Unavailable("Overloaded", "the metadata has a quorum, but was too busy to respond in time")


def majority_leader(statuses: Iterable[MemberStatus], slots: int) -> int | None:
    """The slot that a majority of `slots` members follows in the same term. That member leads, or led recently."""
    named = Counter((status.term, status.leader) for status in statuses if status.leader is not None)
    return next((leader for (_, leader), count in named.items() if count > slots // 2), None)


def error_of(failed: Failed) -> Refused | Unavailable:
    """The exception for a result of the state machine."""
    kind = Refused if failed.kind == "refused" else Unavailable
    return kind(failed.code, failed.message, detail=failed.detail)
