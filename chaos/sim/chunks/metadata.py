"""The replicated metadata as its clients see it: the real state machine and queries over rows in memory.

Raft itself is simulated in `chaos.sim.cluster`. Here, commands and reads take effect one at a time, after a delay.
While faults are injected, some commands fail with an unknown outcome: the command was applied, will be applied later,
or will never be applied.
"""

import math
from collections.abc import Callable, Mapping
from typing import cast

import msgspec
import trio

from chaos.sim.chunks.world import Process, World
from cluster.errors import OutcomeUnknown, Refused, TrilithError, Unavailable
from cluster.feature_level import LEVEL
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.envelope import AuthorizedObjects, Batch, Envelope
from metaraft.protocol.feed import ChangeOrigin
from metaraft.protocol.iam.changes import EVERY_SUBJECT, Subjects
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.protocol.queries import AnyQuery, QueryRequest, QueryResult
from metaraft.protocol.results import Failed, Result
from metaraft.query.dispatch import run_query
from metaraft.rows.memory import MemoryRows
from metaraft.rows.schema import Kind
from metaraft.state.machine import Machine, initialize_state_rows

ROWS_MAX = 10_000

_encode = msgspec.msgpack.Encoder().encode
_decode_result: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)
_decode_answer: msgspec.msgpack.Decoder[QueryResult] = msgspec.msgpack.Decoder(QueryResult)


class ChangeTrackingRows(MemoryRows):
    """In-memory rows that record which chunk rows and disk rows have changed. They skip the checksum over all rows (the
    set hash), because nothing compares it."""

    def __init__(self) -> None:
        super().__init__()
        self.changed: dict[bytes, None] = {}

    def _update_set_hash(self, key: bytes, sign: int) -> None:
        if key[0] in (Kind.CHUNK, Kind.DISK):
            self.changed[key] = None


class SimulatedMetadata:
    """The simulated metadata: the real state machine over in-memory rows.

    `on_change` is called with the keys of the changed chunk rows and disk rows, and with the command that changed them.
    """

    def __init__(
        self,
        world: World,
        on_change: Callable[[list[bytes], AnyCommand], None],
        rows: ChangeTrackingRows | None = None,
    ) -> None:
        self.rows = ChangeTrackingRows() if rows is None else rows
        initialize_state_rows(self.rows, LEVEL)
        self.available_from = -math.inf
        self._machine = Machine(self.rows)
        self._world = world
        self._on_change = on_change

    def apply(self, command: AnyCommand, envelope: bytes) -> Result:
        """Apply one command, which is encoded in `envelope`."""
        encoded = self._machine.apply(_encode(Batch(self._world.now_ms, (msgspec.Raw(envelope),))))
        self._machine.flush()
        if self.rows.changed:
            changed, self.rows.changed = [*self.rows.changed], {}
            self._on_change(changed, command)
        return _decode_result.decode(encoded[0])

    def revision(self) -> int:
        """Return the newest revision number of the metadata."""
        return self._machine.revision()

    def answer_query(self, query: AnyQuery) -> QueryResult:
        """Run a query, and return its result."""
        return _decode_answer.decode(
            run_query(self.rows, _encode(QueryRequest(DEFAULT_SPACE, query)), ROWS_MAX).encoded
        )


class MetadataClient:
    """The simulated metadata client of one process. It implements `metaraft.protocol.client.TimedMetadata`."""

    def __init__(self, world: World, process: Process, state: SimulatedMetadata) -> None:
        self._world = world
        self._process = process
        self._state = state

    @property
    def state_time_ms(self) -> int:
        """The current time of the metadata state machine, in milliseconds since the Unix epoch."""
        return self._world.now_ms

    async def commit[R](
        self,
        command: Command[R],
        *,
        deadline: float,
        key: bytes | None = None,
        trace_id: str = "",
        buckets: Mapping[str, int] | None = None,
        access_revision: int = 0,
        objects: AuthorizedObjects = (),
        access_subjects: Subjects = (EVERY_SUBJECT,),
        origin: ChangeOrigin | None = None,
    ) -> R:
        """Apply a command after a simulated delay, at most once per idempotency key, and return its result."""
        world, state = self._world, self._state
        known = cast(AnyCommand, command)
        not_after_ms = world.now_ms + int(1000 * (deadline - trio.current_time())) + 1000
        envelope = _encode(
            Envelope(
                version=LEVEL,
                space=DEFAULT_SPACE,
                key=key or world.random.randbytes(16),
                not_after_ms=not_after_ms,
                command=known,
                buckets=tuple((buckets or {}).items()),
                access_revision=access_revision,
                objects=objects,
                access_subjects=access_subjects,
                origin=origin,
            )
        )
        arrives = self._message_arrival_time()
        try:
            await self._wait_for_message_arrival(arrives, deadline)
        except trio.Cancelled:
            if world.should_inject_fault(0.5):
                world.deliver_message_later(arrives, lambda: state.apply(known, envelope))
            raise
        if world.should_inject_fault(0.01):
            fate = world.random.random()
            if fate < 0.3:
                state.apply(known, envelope)
            elif fate < 0.8:
                world.deliver_message_later(arrives + 3 * world.random.random(), lambda: state.apply(known, envelope))
            raise OutcomeUnknown("OutcomeUnknown", "the command may have been applied")
        result = state.apply(known, envelope)
        if world.should_inject_fault(0.05):
            await self._world.clock.sleep(world.random_message_delay())
        await self._process.wait_until_resumed()
        if isinstance(result, Failed):
            raise _to_exception(result)
        return cast(R, result)

    async def read[A](self, query: Query[A], *, deadline: float, trace_id: str = "") -> A:
        """Run a query after a simulated delay. The result reflects every command that was applied before the call."""
        await self._wait_for_message_arrival(self._message_arrival_time(), deadline)
        answer = self._state.answer_query(cast(AnyQuery, query))
        if self._world.should_inject_fault(0.05):
            await self._world.clock.sleep(self._world.random_message_delay())
        await self._process.wait_until_resumed()
        if isinstance(answer, Failed):
            raise _to_exception(answer)
        return cast(A, answer)

    def _message_arrival_time(self) -> float:
        """Return the time at which a message that is sent now reaches the leader."""
        return max(
            trio.current_time() + self._world.random_message_delay(),
            self._process.paused_until,
            self._state.available_from,
        )

    async def _wait_for_message_arrival(self, arrives: float, deadline: float) -> None:
        await self._world.clock.sleep_until(min(arrives, deadline))
        if arrives > deadline:
            raise Unavailable("NoQuorum", "no leader responded before the deadline")


def _to_exception(failed: Failed) -> TrilithError:
    return (Refused if failed.kind == "refused" else Unavailable)(failed.code, failed.message)
