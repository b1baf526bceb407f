"""Retry policy of the metadata client: which member to call, for how long, whether to retry, and the final outcome.

The module has no I/O, no clock and no random source of its own: a call returns the next step (`Send` or `Backoff`) and
is given the outcome. `metaraft.protocol.client` runs it over connections, and the simulator runs it in virtual time.

    while True:
        step = call.next(now)                        # raises the final error
        ...                                          # wait; or send, and then
        call.failed(error)                           # raises the final error, or
        result = call.answered(body, now)            # None: continue

Rules:

* A commit is retried only with the same key, and only while its result is kept. So it is applied once.
* While members report slow syncs, each attempt, the deadline and `not_after` are extended by the **deadline
  extension**.
* A commit ends with its result, with a refusal, with Unavailable if it was certainly not applied, or else with
  OutcomeUnknown. A failed read may always be retried.
* There is a quorum if a leader has answered another call since this call began, and during the last
  `ATTEMPT_TIMEOUT_S`. A call that runs out of time then only waits behind other calls, so its extension grows by
  `BUSY_EXTENSION_S`. It fails with Overloaded when the maximum extension is used up. Without such an answer it fails
  with NoQuorum.
* `not_after` is computed from the state time last seen, never from the wall clock.
* A member that is not the leader is excluded until all other members were tried. After a round without a leader the
  call backs off.
* A silent member is excluded at the end of the attempt, or as soon as a majority follows another leader
  (`leader_followed_by_majority`).

A member on a fast drive syncs on its event loop, and cannot report its first slow sync. A client on its host learns of
that sync from the member's notice. If all members block for about four seconds at once, the calls of other clients fail
as they do without a quorum.
"""

import math
from collections import Counter
from collections.abc import Buffer, Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from random import Random
from typing import NamedTuple, Protocol, cast

import msgspec

from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.limits import DRIVE_WAIT_S
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.envelope import AuthorizedObjects, Envelope
from metaraft.protocol.feed import ChangeOrigin
from metaraft.protocol.iam.changes import EVERY_SUBJECT, AccessChanges, Subjects
from metaraft.protocol.levels import required_feature_level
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

ATTEMPT_TIMEOUT_S = 1.5
"""The timeout of one attempt at one member. It is long enough for the members to replace a paused leader."""

BACKOFF_MIN_S, BACKOFF_MAX_S = 0.02, 0.25
"""Bounds of the backoff after all members were tried and none was the leader. An election takes 0.5 to 1 s."""

NOT_AFTER_MARGIN_MS = 1000
"""The margin that is added to a command's `not_after` deadline, because the cluster clock (state time) may be ahead of
the value that the client saw last."""

SYNCS_PER_REQUEST = 12
"""The number of consecutive disk syncs that one request may have to wait for. A request makes several calls, and each
queues behind other batches."""

DEADLINE_EXTENSION_S_MAX = 25.0
"""The maximum extension of a call's deadline in a busy cluster. Slow syncs extend it by up to `DRIVE_WAIT_S`. Both must
be below the minute for which a result is kept after `not_after`, or else a retry could be applied a second time."""

BUSY_EXTENSION_S = 3 * ATTEMPT_TIMEOUT_S
"""The extra time that a call gets each time it reaches its deadline while the cluster is busy but has a quorum."""

DEADLINE_EXTENSION_KEPT_S = 10.0
"""How long a member's report of a slow disk sync keeps extending deadlines. A client polls each member again within
this time."""

is_serving_client = ContextVar("is_serving_client", default=False)
"""Whether the current task serves a client. Its queries then fail at a site that is not the primary, while operators
and background work can still read."""

_RETRYABLE = frozenset(
    {"NotLeader", "NotConnected", "LeadershipLost", "ShuttingDown", "MemberFailed", "DeadlineExceeded"}
)
"""The Unavailable codes after which a call is retried, at another member or later at the same member."""

_decode_result: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)
decode_answer: Callable[[Buffer], QueryResult] = msgspec.msgpack.Decoder(QueryResult).decode


class Send(msgspec.Struct, frozen=True, gc=False):
    """Send a request to the member in `slot`, and wait for the response until `until`."""

    slot: int
    method: Method
    body: bytes
    until: float


class Backoff(NamedTuple):
    """The instruction to wait before trying the members again, because none of them was the leader."""

    seconds: float


class Call[T](Protocol):
    """The retry state machine of one metadata call."""

    def next(self, now: float) -> Send | Backoff:
        """Return the next step: send a request, or back off. Raises the final error once the deadline has passed."""

    def handle_failure(self, error: TrilithError) -> None:
        """Handle the failure of the last request. Raises the final error if the call cannot be retried."""

    def record_response(self, body: bytes, now: float) -> T | None:
        """Process a response. Returns the result, or None to continue. Raises if the response is a final error."""


class ClusterView:
    """A client's view of the members: which are connected, which is the leader, and the cluster clock (state time)."""

    def __init__(self, slots: Sequence[int], random: Random) -> None:
        self.leader: int | None = None
        """The slot of the presumed leader, or None if it is unknown."""
        self.access_changes = AccessChanges()
        """The highest revision of the access rules that any read has returned, and the recent changes of these rules up
        to that revision."""
        self.quorum_at = -math.inf
        """The time of the last proof of a quorum: a leader's response to a command or query."""
        self._connected = dict.fromkeys(slots, False)
        self._random = random
        self._picked = 0
        self._seen_ms = 0
        self._seen_at = 0.0
        self._extension_s = self.extension_until = 0.0

    def set_member_slots(self, slots: Sequence[int]) -> None:
        """Update the set of member slots after members were added or removed."""
        self._connected = {slot: self._connected.get(slot, False) for slot in slots}
        if self.leader not in self._connected:
            self.leader = None

    def record_connection_state(self, slot: int, connected: bool) -> None:
        if slot in self._connected:
            self._connected[slot] = connected
        if not connected and self.leader == slot:
            self.leader = None

    def record_state_time(self, state_time_ms: int, now: float) -> None:
        """Record the state time (the clock of the replicated metadata) that a member has sent."""
        self._seen_ms, self._seen_at = max(self._seen_ms, state_time_ms), now

    def record_slow_sync(self, sync_s: float, now: float) -> None:
        """Extend the deadlines of calls according to `sync_s`, the longest recent disk sync that a member has
        reported."""
        extension_s = min(SYNCS_PER_REQUEST * sync_s - ATTEMPT_TIMEOUT_S, DRIVE_WAIT_S)
        if extension_s >= self.deadline_extension_s(now):
            self._extension_s, self.extension_until = extension_s, now + DEADLINE_EXTENSION_KEPT_S

    def deadline_extension_s(self, now: float) -> float:
        """Return the extra time that calls currently get because of slow disk syncs."""
        return self._extension_s if now < self.extension_until else 0.0

    def decode_query_result(self, encoded: Buffer, access_revision: int, changed: Subjects) -> QueryResult:
        """Decode a query result, and process it with `accept_query_result`."""
        return self.accept_query_result(decode_answer(encoded), access_revision, changed)

    def accept_query_result(self, answer: QueryResult, access_revision: int, changed: Subjects) -> QueryResult:
        """Record the access revision (the version of the access rules) at which a query was answered, and return its
        result. Raises Refused or Unavailable if the result is `Failed`."""
        if access_revision > self.access_changes.revision:
            self.access_changes = self.access_changes.extended_to_revision(access_revision, changed)
        if isinstance(answer, Failed):
            raise exception_for_failure(answer)
        return answer

    def state_time_ms(self, now: float) -> int:
        """Estimate the current state time (the clock of the replicated metadata): the last value received plus the time
        elapsed since. Returns 0 until a value has been received."""
        return self._seen_ms + int((now - self._seen_at) * 1000) if self._seen_ms else 0

    def has_quorum(self, now: float, since: float = -math.inf) -> bool:
        """Return whether a leader has responded within the last `ATTEMPT_TIMEOUT_S` and after `since`, which proves
        that there is a quorum."""
        return self.quorum_at > max(since, now - ATTEMPT_TIMEOUT_S)

    def pick_member(self, excluded: set[int]) -> int | None:
        """Choose the slot to try next: the leader if it is known, and otherwise the next connected member. Returns None
        if all are excluded."""
        if self.leader is not None and self._connected.get(self.leader) and self.leader not in excluded:
            return self.leader
        slots = [slot for slot, connected in self._connected.items() if connected and slot not in excluded]
        if not slots:
            return None
        self._picked += 1
        return slots[self._picked % len(slots)]

    def record_not_leader(self, slot: int, hint: str | None) -> None:
        """Record that a member is not the leader, or did not respond. `hint` is the slot of the leader that the member
        follows."""
        if self.leader == slot:
            self.leader = None
        if hint is not None and hint.isdecimal() and int(hint) != slot and int(hint) in self._connected:
            self.leader = int(hint)

    def backoff_s(self, round_number: int) -> float:
        """Return the jittered delay after a round in which no member was the leader."""
        return min(BACKOFF_MAX_S, BACKOFF_MIN_S * 2.0**round_number) * self._random.uniform(0.5, 1.0)


class RetryState:
    """Tracks the attempts of one call: the members that are excluded in this round, and whether a commit may already
    have been applied."""

    sent: Send
    """The request of the latest attempt, and the member that it was sent to."""

    attempt_s = ATTEMPT_TIMEOUT_S
    """The timeout of each attempt."""

    def __init__(self, members: ClusterView, deadline: float) -> None:
        self.may_have_happened = False
        """Whether a commit was sent and got no response, so that it may have been applied."""
        self._members = members
        self._deadline = deadline
        self._extension_s = 0.0
        self._excluded: set[int] = set()
        self._rounds = 0
        self._began = -math.inf  # when the first attempt was made
        self._last: TrilithError | None = None

    def deadline_extension_s(self, now: float) -> float:
        """Return this call's deadline extension, which is the largest extension that has applied since the call
        started."""
        if now < self._members.extension_until:
            self._extension_s = max(self._extension_s, self._members.deadline_extension_s(now))
        return self._extension_s

    def next(self, method: Method, body: bytes, now: float) -> Send | Backoff:
        """Return a request to the most promising member, or a backoff if all members have been tried. Raises the final
        error at the deadline."""
        extension_s = self.deadline_extension_s(now)
        if now < self._deadline + extension_s:
            if self._began == -math.inf:
                self._began = now
            slot = self._members.pick_member(self._excluded)
            if slot is not None:
                self.sent = Send(slot, method, body, min(self._deadline, now + self.attempt_s) + extension_s)
                return self.sent
            self._excluded.clear()
            delay = self._members.backoff_s(self._rounds)
            self._rounds += 1
            if now + delay < self._deadline + extension_s:
                return Backoff(delay)
        has_quorum = self._members.has_quorum(now, self._began)
        if has_quorum and now + ATTEMPT_TIMEOUT_S < self._deadline + DEADLINE_EXTENSION_S_MAX:
            self._extension_s = min(DEADLINE_EXTENSION_S_MAX, now + BUSY_EXTENSION_S - self._deadline)
            self._excluded.clear()
            # Return a backoff instead of resending immediately, because the caller must give a commit a later deadline
            # (`not_after`) before it is sent again.
            return Backoff(self._members.backoff_s(0))
        raise self._final_error(None, has_quorum=has_quorum) from self._last

    def handle_failure(self, error: TrilithError) -> None:
        """Handle a failed attempt by excluding its member until all other members have been tried. Raises the final
        error if the failure cannot be retried."""
        if isinstance(error, OutcomeUnknown):
            self.may_have_happened |= self.sent.method == Method.COMMIT
        elif error.code not in _RETRYABLE:
            raise self._final_error(error) from error
        self.exclude_last_tried_member(error)

    def record_response(self, now: float) -> None:
        """Record that the member has responded. Unless the request was a status request, this proves that the member is
        the leader."""
        if self.sent.method != Method.STATUS:
            self._members.leader, self._members.quorum_at = self.sent.slot, now

    def exclude_last_tried_member(self, error: TrilithError) -> None:
        """Exclude the member that received the last attempt from this call's retries, until all other members have been
        tried."""
        self._last = error
        self._excluded.add(self.sent.slot)
        self._members.record_not_leader(self.sent.slot, (error.detail or {}).get("leader"))

    def _final_error(self, error: TrilithError | None, *, has_quorum: bool = False) -> TrilithError:
        """Build the error with which the call finally fails. `error` is None if the deadline has passed."""
        last = error or self._last
        reason = "no member responded" if last is None else f"{last.code}: {last.message}"
        if self.may_have_happened:
            return OutcomeUnknown("OutcomeUnknown", f"the command may have been applied; last error: {reason}")
        if has_quorum:
            return overloaded_error()
        return error or Unavailable("NoQuorum", f"no leader responded before the deadline; last error: {reason}")


class CommitCall[R]:
    """The retry state machine of one command, which implements `Call[R]`. `key` is the 16-byte idempotency key; the
    other options are fields of the `Envelope`."""

    def __init__(
        self,
        members: ClusterView,
        command: Command[R],
        *,
        key: bytes,
        deadline: float,
        space: int = DEFAULT_SPACE,
        buckets: Mapping[str, int] | None = None,
        access_revision: int = 0,
        objects: AuthorizedObjects = (),
        access_subjects: Subjects = (EVERY_SUBJECT,),
        origin: ChangeOrigin | None = None,
    ) -> None:
        self._members = members
        self._retries = RetryState(members, deadline)
        self._command = cast(AnyCommand, command)
        self._version = max(required_feature_level(self._command), 2 if access_revision or objects else 1)
        self._key = key
        self._deadline = deadline
        self._space = space
        self._buckets = tuple((buckets or {}).items())
        self._access_revision = access_revision
        self._objects = objects
        self._access_subjects = access_subjects
        self._origin = origin
        self._not_after_ms: int | None = None  # the command's deadline, without the extension for slow disks

    def next(self, now: float) -> Send | Backoff:
        """Return the next step of the commit.

        If the client does not know the cluster clock (state time) yet, it first requests that time from any member. A
        member's state time is never ahead of the leader's by more than a pause.
        """
        if self._not_after_ms is None:
            state_time_ms = self._members.state_time_ms(now)
            if not state_time_ms:
                return self._retries.next(Method.STATUS, b"", now)
            self._not_after_ms = state_time_ms + max(0, int((self._deadline - now) * 1000)) + NOT_AFTER_MARGIN_MS
        envelope = Envelope(
            self._version,
            self._space,
            self._key,
            self._not_after_ms + int(self._retries.deadline_extension_s(now) * 1000),
            self._command,
            self._buckets,
            self._access_revision,
            self._objects,
            self._access_subjects,
            self._origin,
        )
        return self._retries.next(Method.COMMIT, encode(envelope), now)

    def handle_failure(self, error: TrilithError) -> None:
        if error.code == "UnknownVersion":
            error = level_too_low_error(self._version)
        self._retries.handle_failure(error)

    def record_response(self, body: bytes, now: float) -> R | None:
        """Process a response. Returns the command's result, or None if the call must continue.

        Raises Refused or Unavailable if the state machine rejected the command, and OutcomeUnknown if an earlier
        attempt may have been applied but its result has expired.
        """
        self._retries.record_response(now)
        if self._retries.sent.method == Method.STATUS:
            status = decode_status(body)
            if status.state_time_ms:
                self._members.record_state_time(status.state_time_ms, now)
            else:
                self._retries.exclude_last_tried_member(
                    Unavailable("NotLeader", f"the member {status.name} has not found a leader yet")
                )
            return None
        answer = decode_commit_response(body)
        self._members.record_state_time(answer.state_time_ms, now)
        result = _decode_result.decode(answer.result)
        if not isinstance(result, Failed):
            return cast(R, result)
        if result.code != "TooLate":
            raise exception_for_failure(result)
        if self._retries.may_have_happened:
            raise OutcomeUnknown(
                "OutcomeUnknown",
                "an earlier attempt of this request may have been applied, but its stored result has expired",
            )
        # The command was not applied, and the cluster's current time is known from the response, so retry with a new
        # deadline.
        self._not_after_ms = None
        return None


class _SingleRequestCall:
    """The base class of calls that are complete after one successful request and its response."""

    def __init__(self, members: ClusterView, method: Method, body: bytes, deadline: float) -> None:
        self._members = members
        self._retries = RetryState(members, deadline)
        self._method = method
        self._body = body

    def next(self, now: float) -> Send | Backoff:
        return self._retries.next(self._method, self._body, now)

    def handle_failure(self, error: TrilithError) -> None:
        self._retries.handle_failure(error)


class ReadCall[A](_SingleRequestCall):
    """The retry state machine of one query, which implements `Call[A]`."""

    def __init__(self, members: ClusterView, query: Query[A], *, deadline: float, space: int = DEFAULT_SPACE) -> None:
        request = QueryRequest(space, cast(AnyQuery, query), members.access_changes.revision)
        super().__init__(members, Method.READ, encode(request), deadline)
        if type(query) is FillPage:
            self._retries.attempt_s += query.patience_ms / 1000

    def record_response(self, body: bytes, now: float) -> A:
        """Decode a response and return the query's result. Raises Refused or Unavailable if the query failed."""
        self._retries.record_response(now)
        response = decode_read_response(body)
        self._members.record_state_time(response.state_time_ms, now)
        if not response.is_primary and is_serving_client.get():
            raise Unavailable("NotPrimary", "this site is not the primary, so it serves no clients")
        return cast(
            A, self._members.decode_query_result(response.answer, response.access_revision, response.access_changes)
        )


class ReadIndexCall(_SingleRequestCall):
    """The retry state machine of a request for the log index that covers every command acknowledged so far. It
    implements `Call[int]`."""

    def __init__(self, members: ClusterView, *, deadline: float) -> None:
        super().__init__(members, Method.INDEX, b"", deadline)

    def record_response(self, body: bytes, now: float) -> int:
        self._retries.record_response(now)
        return decode_index_response(body).index


def level_too_low_error(level: int, what: str = "This") -> Refused:
    """Build the LevelTooLow error for a feature that needs a higher feature level than the cluster has."""
    return Refused(
        "LevelTooLow",
        f"{what} needs feature level {level} of the metadata, but the cluster is at a lower level. "
        "Upgrade Trilith on all hosts, then run `trilith level --raise`.",
    )


def overloaded_error() -> Unavailable:
    """Build the Overloaded error for a call that ran out of time although the cluster has a quorum."""
    return Unavailable("Overloaded", "the metadata members have a quorum, but were too busy to respond in time")


def leader_followed_by_majority(statuses: Iterable[MemberStatus], slots: int) -> int | None:
    """Return the slot that a majority of the `slots` members follows in the same term, or None. That member is the
    leader, or was recently."""
    named = Counter((status.term, status.leader) for status in statuses if status.leader is not None)
    return next((leader for (_, leader), count in named.items() if count > slots // 2), None)


def exception_for_failure(failed: Failed) -> Refused | Unavailable:
    """Convert a `Failed` result of the state machine into the corresponding exception."""
    kind = Refused if failed.kind == "refused" else Unavailable
    return kind(failed.code, failed.message, detail=failed.detail)
