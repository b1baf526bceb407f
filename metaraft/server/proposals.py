"""The leader's commands on their way through the log: group commit, and which client waits for which entry. No I/O.

* All waiting commands become one log entry (a `Batch`), of at most `limits.entry_bytes_max`. Each envelope is decoded
  once, to refuse what the state machine could not apply, and is logged in the bytes in which it came. A long one is
  encoded again, without unknown fields: those could be nested as deep as decoding allows, too deep for an entry.
* A command is answered when its entry was executed here: with its result, if the entry is the proposed one. If another
  entry took its place in the log, it certainly did not happen. If leadership ends before that, its outcome is unknown.
* While space is short an entry has few commands (`SHORT_COMMANDS_MAX`): its changes to the database then usually fit in
  the preallocated space (`metaraft.journal.preallocation`). If not, it is applied later (`metaraft.storage.applier`).
* At most `limits.proposals_pending_max` commands wait or are in the log unexecuted, and at most
  `limits.proposals_pending_bytes_max` bytes of them wait; more are refused at once.
"""

from collections import deque
from collections.abc import Sequence
from typing import Protocol

import msgspec

from cluster.errors import UNDECODABLE, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.limits import Limits
from metaraft.protocol.clock import Reading
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.backups import SetBackupSchedule
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.commands.steward import ConfirmClock, RaiseLevel, Resume
from metaraft.protocol.envelope import Batch, DecodedBatch, Envelope
from metaraft.protocol.levels import version_needed
from metaraft.protocol.messages import NOT_AFTER_AHEAD_MS_MAX, CommitResponse, encode
from metaraft.protocol.model import Inline
from metaraft.storage.applier import Executed

SHORT_COMMANDS_MAX = 64
"""Commands in one entry while space is short. If each changes ten pages of 4 KiB in the database, the two entries that
may be in flight need 5 MiB, and the quarter of `limits.preallocate_bytes` left for them has 8 (calculated)."""

BATCH_BYTES_MIN = 64
"""Size of an empty batch, and of the header of a long array of envelopes."""

NESTED_BYTES_MIN = 4096
"""A shorter command cannot be nested too deep: a level takes a byte, and decoding allows some ten thousand."""

_FOR_OPERATORS = frozenset({RaiseLevel, ConfirmClock, Resume, SetBackupSchedule})

_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


class Reply(Protocol):
    """Receives the response (see `cluster.rpc.server.Reply`)."""

    def ok(self, body: bytes) -> None:
        """Respond."""

    def error(self, error: TrilithError) -> None:
        """Refuse."""


class _InFlight(msgspec.Struct, frozen=True):
    term: int
    batch: DecodedBatch
    replies: Sequence[Reply]


def not_leader(leader: int | None) -> Unavailable:
    """The refusal of a member that does not lead; it names the leader, if known."""
    detail = {} if leader is None else {"leader": str(leader)}
    known = "no leader is known" if leader is None else f"slot {leader} leads"
    return Unavailable("NotLeader", f"this member does not lead; {known}", detail=detail)


class ProposalQueue:
    """The leader's commands until they are answered: first waiting, then in the log."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._waiting: deque[tuple[bytes, Envelope, float, Reply]] = deque()
        self._taken: list[tuple[DecodedBatch, list[Reply]]] = []
        self._in_flight: dict[int, _InFlight] = {}
        self.pending = 0
        """Unanswered commands."""
        self._waiting_bytes = 0
        self.short = False
        """Whether space is short."""

    @property
    def waiting_bytes(self) -> int:
        """Size of the commands that wait to be proposed."""
        return self._waiting_bytes

    @property
    def waiting(self) -> int:
        """How many commands wait to be proposed."""
        return len(self._waiting)

    @property
    def entries_in_flight(self) -> int:
        """Entries proposed here and not executed yet."""
        return len(self._in_flight)

    def add(
        self,
        body: bytes,
        reply: Reply,
        *,
        deadline: float,
        state_time_ms: int,
        level: int,
        level_max: int | None,
        refusal: Unavailable | None,
    ) -> bool:
        """Accept a command, or refuse it at once (False). `level` is the replicated one. `level_max` is the highest
        that all members know (None: this client may not raise it). `refusal`: why growing commands are refused."""
        envelope = self._checked(body, state_time_ms, level, level_max, refusal)
        if not isinstance(envelope, Envelope):
            reply.error(envelope)
            return False
        command = envelope.command
        content = command.body.data if type(command) is PutObject and type(command.body) is Inline else b""
        if len(body) - len(content) > NESTED_BYTES_MIN:
            body = encode(envelope)
        self.pending += 1
        self._waiting_bytes += len(body)
        self._waiting.append((body, envelope, deadline, reply))
        return True

    def take(self, state_time_ms: int, now: float, entries_max: int, reading: Reading | None = None) -> list[bytes]:
        """The waiting commands as up to `entries_max` encoded batches, one log entry each, the first of them with the
        `reading`. `proposed` must follow."""
        assert not self._taken, "batches were taken and never noted as proposed"
        batches: list[bytes] = []
        while (waiting := self._waiting) and len(batches) < entries_max:
            bodies: list[msgspec.Raw] = []
            envelopes: list[Envelope] = []
            replies: list[Reply] = []
            left = self._limits.entry_bytes_max - BATCH_BYTES_MIN
            count_max = SHORT_COMMANDS_MAX if self.short else self._limits.proposals_pending_max
            while waiting and len(bodies) < count_max:
                body, envelope, deadline, reply = waiting[0]
                if (size := len(body)) > left and bodies:
                    break
                waiting.popleft()
                self._waiting_bytes -= size
                if deadline <= now:
                    self.pending -= 1
                    reply.error(Unavailable("DeadlineExceeded", "the deadline passed before it was proposed"))
                    continue
                left -= size
                bodies.append(msgspec.Raw(body))
                envelopes.append(envelope)
                replies.append(reply)
            if envelopes:
                batches.append(encode(Batch(state_time_ms, tuple(bodies), reading)))
                self._taken.append(
                    (DecodedBatch(state_time_ms, envelopes, reading, has_checked_versions=True), replies)
                )
                reading = None
        return batches

    def proposed(self, places: Sequence[tuple[int, int] | None], leader: int | None) -> None:
        """The place of each taken batch in the log as (index, term); None: not leader, it was not logged."""
        assert len(places) == len(self._taken), "each batch is either in the log or refused"
        for place, (batch, replies) in zip(places, self._taken, strict=True):
            if place is None:
                self._fail(replies, not_leader(leader))
            else:
                index, term = place
                assert index not in self._in_flight, "an index is proposed once while it leads"
                self._in_flight[index] = _InFlight(term, batch, replies)
        self._taken = []

    def batch_at(self, index: int, term: int) -> DecodedBatch | None:
        """The batch at a place in the log, if it was proposed here and is not answered. Any thread may call this."""
        flight = self._in_flight.get(index)
        return flight.batch if flight is not None and flight.term == term else None

    def is_awaited(self, index: int) -> bool:
        """Whether clients wait for an entry up to `index`."""
        return bool(self._in_flight) and min(self._in_flight) <= index

    def executed(self, done: Executed) -> None:
        """A committed entry was executed: answer the clients whose commands had this place in the log."""
        flight = self._in_flight.pop(done.index, None)
        if flight is None:
            return
        if flight.term != done.term:
            error = Unavailable("LeadershipLost", "another leader's entry took its place in the log: it did not happen")
            self._fail(flight.replies, error)
            return
        assert len(done.results) == len(flight.replies), "apply gives one result per envelope"
        self.pending -= len(flight.replies)
        for reply, result in zip(flight.replies, done.results, strict=True):
            reply.ok(encode(CommitResponse(flight.batch.state_time_ms, msgspec.Raw(result))))

    def refuse_waiting(self, error: TrilithError) -> None:
        """Refuse all commands that are not in the log yet."""
        waiting = [reply for *_, reply in self._waiting]
        self._waiting.clear()
        self._waiting_bytes = 0
        self._fail(waiting, error)

    def lost(self, commit: int, leader: int | None) -> None:
        """Leadership ended, with `commit` as the last index known to be committed. The outcome of others is unknown."""
        self.refuse_waiting(not_leader(leader))
        for index in [index for index in self._in_flight if index > commit]:
            error = OutcomeUnknown("LeadershipLost", "leadership ended while the command was in the log")
            self._fail(self._in_flight.pop(index).replies, error)

    def _fail(self, replies: Sequence[Reply], error: TrilithError) -> None:
        self.pending -= len(replies)
        for reply in replies:
            reply.error(error)

    def _checked(
        self, body: bytes, state_time_ms: int, level: int, level_max: int | None, refusal: Unavailable | None
    ) -> Envelope | TrilithError:
        limits = self._limits
        if self.pending >= limits.proposals_pending_max:
            return overloaded("proposals_pending_max", limits.proposals_pending_max)
        if self._waiting_bytes + len(body) > limits.proposals_pending_bytes_max:
            return overloaded("proposals_pending_bytes_max", limits.proposals_pending_bytes_max)
        if len(body) > limits.command_bytes_max:
            return Refused(
                "CommandTooLarge",
                f"the command has {len(body)} bytes; at most {limits.command_bytes_max} are allowed",
                limit={"command_bytes_max": limits.command_bytes_max},
            )
        try:
            envelope = _decode_envelope(body)
        except UNDECODABLE as error:
            return Refused("BadCommand", f"the command cannot be decoded: {error}")
        if not 0 < envelope.version <= level:
            return Refused("UnknownVersion", f"command version is {envelope.version}; the cluster is at level {level}")
        if (needed := version_needed(envelope.command)) > envelope.version:
            return Refused("BadCommand", f"the command claims version {envelope.version} and needs {needed}")
        if len(envelope.key) != 16:
            return Refused("BadCommand", f"an idempotency key has 16 bytes, not {len(envelope.key)}")
        if envelope.not_after_ms > state_time_ms + NOT_AFTER_AHEAD_MS_MAX:
            return Refused("BadCommand", f"not_after is more than {NOT_AFTER_AHEAD_MS_MAX} ms ahead of state time")
        command = envelope.command
        if type(command) in _FOR_OPERATORS and (refused := _operator_refusal(command, level, level_max)):
            return refused
        return refusal if refusal is not None and command.grows else envelope


def _operator_refusal(command: AnyCommand, level: int, level_max: int | None) -> Refused | None:
    if level_max is None:
        message = "only an operator may raise the level, confirm the clock, resume a cluster or schedule backups"
        return Refused("NotAnOperator", message)
    if isinstance(command, Resume) and max(level, level_max) < 4:
        return Refused("UnknownLevel", "some member runs a release that cannot resume, or not all members report")
    if isinstance(command, RaiseLevel) and command.level > max(level, level_max):
        return Refused("UnknownLevel", f"level {command.level} is unknown to some member, or not all members report")
    return None


def overloaded(limit: str, value: int) -> Unavailable:
    """The refusal by a full queue."""
    return Unavailable("Overloaded", f"{limit} of {value} is reached", retry_after_s=0.1, limit={limit: value})
