"""The leader's queue of commands: group commit, and tracking which client waits for which log entry. Does no I/O.

Each log entry costs every member a sync and several wake-ups, so commands share entries.

* All waiting commands become one log entry (a `Batch`) of at most `limits.entry_bytes_max`. Each envelope is decoded
  once, to refuse what the state machine could not apply, and is logged in its original bytes. A long envelope is
  encoded again to drop unknown fields, which could be nested as deep as decoding allows, and so too deep for an entry.
* A command is answered when its entry has been executed on this member. If the executed entry is the proposed one, the
  client gets the result. If another entry has replaced it, the command certainly did not happen. If leadership ends
  before that, the outcome is unknown.
* While space is low, an entry has few commands (`LOW_SPACE_COMMANDS_MAX`), so that its changes to the database usually
  fit in the preallocated space (`metaraft.journal.preallocation`). If they do not fit, the entry is applied later
  (`metaraft.storage.applier`).
* At most `limits.proposals_pending_max` commands are waiting or in the log unexecuted, and the waiting ones have at
  most `limits.proposals_pending_bytes_max` bytes. Additional commands are refused immediately.
"""

import mmap
from collections import deque
from collections.abc import Sequence
from typing import Protocol

import msgspec

from cluster.errors import UNDECODABLE, OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.limits import KIB, SMALL_WRITE_BYTES_MAX, Limits
from metaraft.protocol.clock import ClockReading
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.backups import SetBackupSchedule
from metaraft.protocol.commands.jobs import AdvanceJob, StartJob
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.commands.rewrites import StagePart
from metaraft.protocol.commands.steward import ConfirmClock, RaiseLevel, ResumeCluster
from metaraft.protocol.commands.transactions import Transact
from metaraft.protocol.commands.uploads import PutPart
from metaraft.protocol.envelope import Batch, DecodedBatch, Envelope
from metaraft.protocol.levels import required_feature_level
from metaraft.protocol.messages import NOT_AFTER_AHEAD_MS_MAX, CommitResponse, encode
from metaraft.protocol.model import Inline
from metaraft.state.standbys import is_allowed_while_fenced
from metaraft.storage.applier import ExecutedEntry

LOW_SPACE_COMMANDS_MAX = 256 * KIB // mmap.PAGESIZE
"""The maximum number of commands in one log entry while disk space is low.

A database has the page size of the host that created it. If each command changes ten pages, the two entries that may
be in flight need 5 MiB. The quarter of `limits.preallocate_bytes` that is left for them has 8 MiB (calculated).
"""

BATCH_OVERHEAD_BYTES = 64
"""The bytes of a log entry that are reserved for the batch's own fields and for the header of its array of
envelopes."""

REENCODE_BYTES_MIN = 4096
"""The size above which a command is encoded again, to drop unknown fields that may be nested too deep.

A shorter command is safe, because each level of nesting takes a byte and decoding allows about ten thousand levels.
"""

_OPERATOR_COMMANDS = frozenset({RaiseLevel, ConfirmClock, ResumeCluster, SetBackupSchedule})

_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode


class Reply(Protocol):
    """The object through which a request is answered (see `cluster.rpc.server.Reply`)."""

    def ok(self, body: bytes) -> None:
        """Send a successful response with this body."""

    def error(self, error: TrilithError) -> None:
        """Send an error response."""


class _InFlightBatch(msgspec.Struct, frozen=True):
    term: int
    batch: DecodedBatch
    replies: Sequence[Reply]


def not_leader_error(leader: int | None) -> Unavailable:
    """Build the NotLeader error of a member that is not the leader. The error includes the leader's slot, if known."""
    detail = {} if leader is None else {"leader": str(leader)}
    known = "no leader is known" if leader is None else f"member {leader} is the leader"
    return Unavailable("NotLeader", f"this member is not the leader; {known}", detail=detail)


class ProposalQueue:
    """Tracks the leader's commands until they are answered: first in a queue, and then in the log."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._waiting: deque[tuple[bytes, Envelope, float, Reply]] = deque()
        self._taken: list[tuple[DecodedBatch, list[Reply]]] = []
        self._in_flight: dict[int, _InFlightBatch] = {}
        self.pending = 0
        """The number of commands that have not been answered yet."""
        self.waiting_bytes = 0
        """The total size of the commands that are waiting to be proposed."""
        self.is_space_low = False
        """Whether disk space is low, in which case each entry gets fewer commands."""

    @property
    def waiting_command_count(self) -> int:
        """The number of commands that are waiting to be proposed."""
        return len(self._waiting)

    @property
    def entries_in_flight(self) -> int:
        """The number of entries that this member has proposed and not executed yet."""
        return len(self._in_flight)

    def has_batch_to_propose(self, entries_max: int, second_batch_min: int) -> bool:
        """Return whether commands are waiting, and fewer than `entries_max` entries are in flight. While any entry is
        in flight, `second_batch_min` commands must be waiting."""
        in_flight = len(self._in_flight)
        return in_flight < entries_max and len(self._waiting) >= (second_batch_min if in_flight else 1)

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
        allows_small: bool = False,
        client_refusal: Unavailable | None = None,
    ) -> bool:
        """Queue a command and return True, or refuse it immediately through `reply` and return False.

        `level` is the cluster's feature level. `level_max` is the highest level that all members support, or None if
        this client may not raise the level. `refusal`, if not None, is the error for commands that add metadata.
        With `allows_small`, it does not apply to small writes. `client_refusal` is the error for the commands that a
        fence would refuse.
        """
        envelope = self._validate_command(body, state_time_ms, level, level_max)
        if not isinstance(envelope, Envelope):
            reply.error(envelope)
            return False
        command = envelope.command
        if client_refusal is not None and not is_allowed_while_fenced(command):
            reply.error(client_refusal)
            return False
        if refusal is not None and command.grows and not (allows_small and _is_small_write(command)):
            reply.error(refusal)
            return False
        content = command.body.data if type(command) is PutObject and type(command.body) is Inline else b""
        if len(body) - len(content) > REENCODE_BYTES_MIN:
            body = encode(envelope)
        self.pending += 1
        self.waiting_bytes += len(body)
        self._waiting.append((body, envelope, deadline, reply))
        return True

    def take_batches(
        self, state_time_ms: int, now: float, entries_max: int, reading: ClockReading | None = None
    ) -> list[bytes]:
        """Remove the waiting commands from the queue, and return them as up to `entries_max` encoded batches.

        Each batch becomes one log entry, and the first one carries the clock `reading`. Call `record_proposed_batches`
        afterwards.
        """
        assert not self._taken, "the previous batches were taken from the queue but never recorded as proposed"
        batches: list[bytes] = []
        while (waiting := self._waiting) and len(batches) < entries_max:
            bodies: list[msgspec.Raw] = []
            envelopes: list[Envelope] = []
            replies: list[Reply] = []
            left = self._limits.entry_bytes_max - BATCH_OVERHEAD_BYTES
            count_max = LOW_SPACE_COMMANDS_MAX if self.is_space_low else self._limits.proposals_pending_max
            while waiting and len(bodies) < count_max:
                body, envelope, deadline, reply = waiting[0]
                if (size := len(body)) > left and bodies:
                    break
                waiting.popleft()
                self.waiting_bytes -= size
                if deadline <= now:
                    self.pending -= 1
                    reply.error(
                        Unavailable(
                            "DeadlineExceeded", "the request timed out before the leader could add it to the log"
                        )
                    )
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

    def record_proposed_batches(self, positions: Sequence[tuple[int, int] | None], leader: int | None) -> None:
        """Record the (index, term) at which each batch from `take_batches` was appended to the log.

        None means that the batch was not appended because this member is not the leader, and its commands are refused.
        """
        assert len(positions) == len(self._taken), "each batch needs exactly one log position or None"
        for position, (batch, replies) in zip(positions, self._taken, strict=True):
            if position is None:
                self._fail_commands(replies, not_leader_error(leader))
            else:
                index, term = position
                assert index not in self._in_flight, "the leader proposed two batches at the same log index"
                self._in_flight[index] = _InFlightBatch(term, batch, replies)
        self._taken = []

    def batch_at(self, index: int, term: int) -> DecodedBatch | None:
        """Return the batch at this index and term, if this member proposed it and has not answered it yet.
        Thread-safe."""
        flight = self._in_flight.get(index)
        return flight.batch if flight is not None and flight.term == term else None

    def has_waiters_up_to(self, index: int) -> bool:
        """Return whether any client is waiting for an entry at or below `index`."""
        return bool(self._in_flight) and min(self._in_flight) <= index

    def handle_executed_entry(self, done: ExecutedEntry) -> None:
        """Answer the clients whose commands were proposed at the index of a committed entry that has just been
        executed."""
        flight = self._in_flight.pop(done.index, None)
        if flight is None:
            return
        if flight.term != done.term:
            error = Unavailable("LeadershipLost", "a new leader discarded the command, so it did not happen")
            self._fail_commands(flight.replies, error)
            return
        assert len(done.results) == len(flight.replies), "the state machine must return one result for each command"
        self.pending -= len(flight.replies)
        for reply, result in zip(flight.replies, done.results, strict=True):
            reply.ok(encode(CommitResponse(flight.batch.state_time_ms, msgspec.Raw(result))))

    def refuse_waiting_commands(self, error: TrilithError) -> None:
        """Refuse all commands that are not in the log yet."""
        waiting = [reply for *_, reply in self._waiting]
        self._waiting.clear()
        self.waiting_bytes = 0
        self._fail_commands(waiting, error)

    def handle_leadership_lost(self, commit: int, leader: int | None) -> None:
        """Answer the pending commands after this member has lost leadership.

        Waiting commands are refused. Commands in entries above `commit`, the last index known to be committed, get an
        unknown outcome.
        """
        self.refuse_waiting_commands(not_leader_error(leader))
        for index in [index for index in self._in_flight if index > commit]:
            error = OutcomeUnknown(
                "LeadershipLost", "the leader changed before the command was committed, so its outcome is unknown"
            )
            self._fail_commands(self._in_flight.pop(index).replies, error)

    def _fail_commands(self, replies: Sequence[Reply], error: TrilithError) -> None:
        self.pending -= len(replies)
        for reply in replies:
            reply.error(error)

    def _validate_command(
        self, body: bytes, state_time_ms: int, level: int, level_max: int | None
    ) -> Envelope | TrilithError:
        limits = self._limits
        if self.pending >= limits.proposals_pending_max:
            return overloaded_error("proposals_pending_max", limits.proposals_pending_max)
        if self.waiting_bytes + len(body) > limits.proposals_pending_bytes_max:
            return overloaded_error("proposals_pending_bytes_max", limits.proposals_pending_bytes_max)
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
            return Refused(
                "UnknownVersion",
                f"the command has version {envelope.version}, but the cluster is at feature level {level}",
            )
        if (needed := required_feature_level(envelope.command)) > envelope.version:
            return Refused(
                "BadCommand",
                f"the command is marked as version {envelope.version}, but its content needs version {needed}",
            )
        if len(envelope.key) != 16:
            return Refused("BadCommand", f"an idempotency key must have 16 bytes, but this one has {len(envelope.key)}")
        if envelope.not_after_ms > state_time_ms + NOT_AFTER_AHEAD_MS_MAX:
            return Refused(
                "BadCommand",
                f"the command's expiry time (not_after) is more than {NOT_AFTER_AHEAD_MS_MAX} ms ahead of the "
                "cluster's clock",
            )
        command = envelope.command
        if type(command) in _OPERATOR_COMMANDS and (refused := _check_operator_command(command, level, level_max)):
            return refused
        return envelope


def _is_small_write(command: AnyCommand) -> bool:
    """Return whether a command adds little data. Jobs and rewrites do not count, because they have many steps."""
    match command:
        case PutObject() | PutPart():
            return sum(chunk.size for chunk in command.chunks) <= SMALL_WRITE_BYTES_MAX
        case Transact():
            return all(map(_is_small_write, command.operations))
        case _:
            return not isinstance(command, StartJob | AdvanceJob | StagePart)


def _check_operator_command(command: AnyCommand, level: int, level_max: int | None) -> Refused | None:
    if level_max is None:
        message = (
            "only an operator may raise the feature level, confirm the clock, resume a cluster or schedule backups"
        )
        return Refused("NotAnOperator", message)
    if isinstance(command, RaiseLevel) and command.level > max(level, level_max):
        return Refused(
            "UnknownLevel",
            f"cannot raise the feature level to {command.level}: a member does not support it, "
            "or a member is not responding",
        )
    return None


def overloaded_error(limit: str, value: int) -> Unavailable:
    """Build the Overloaded error for a queue that has reached the limit named `limit`."""
    return Unavailable(
        "Overloaded",
        f"the metadata member is overloaded: its limit {limit} ({value}) is reached; try again shortly",
        retry_after_s=0.1,
        limit={limit: value},
    )
