"""A stand-in for a member, for tests of the layers above the metadata.

It has the RPC service, the validation of commands, the state machine and the queries of a real member. It has no Raft,
journal or database: it leads from the start, and applies each command at once to rows in memory.
"""

import math
import os
from functools import partial

import trio

from cluster.config import Config, MemberConfig
from cluster.feature_level import LEVEL
from cluster.identity import NodeIdentity
from cluster.rpc.server import Reply, Request, Service, serve
from cluster.volumes import volume_of_folder
from metaraft.backup.restore import reset_rows_for_restore
from metaraft.protocol.addresses import listen_address
from metaraft.protocol.messages import SERVICE, MemberStatus, Method, encode
from metaraft.query.dispatch import run_query
from metaraft.rows.memory import MemoryRows
from metaraft.server.member import wall_ms
from metaraft.server.proposals import ProposalQueue
from metaraft.server.reads import ReadQueue
from metaraft.server.ready_loop import WakeEvent
from metaraft.server.state_clock import StateClock
from metaraft.state.machine import Machine, initialize_state_rows
from metaraft.storage.applier import ExecutedEntry

TERM = 1


class MemoryMember:
    """The only member of a cluster. Its rows remain when `run` is cancelled and called again."""

    def __init__(self, config: Config, node: MemberConfig) -> None:
        self._config = config
        self._node = node
        self._rows = MemoryRows()
        initialize_state_rows(self._rows, config.founding_level)
        self._machine = Machine(self._rows)
        self._commits = ProposalQueue(config.limits)
        self._reads = ReadQueue(config.limits)
        self._clock = StateClock()
        self._index = 0
        self._wake = WakeEvent()

    def restore(self) -> None:
        """Change the rows as a restore does."""
        reset_rows_for_restore(self._rows)
        self._machine = Machine(self._rows)

    async def run(self, *, task_status: trio.TaskStatus[object]) -> None:
        """Serve on the member's socket until cancelled."""
        config, node = self._config, self._node
        self._clock.start_leading(self._machine.state_time_ms, trio.current_time(), wall_ms())
        inline = {
            Method.COMMIT: self._commit,
            Method.READ: lambda request, reply: self._read(request.body, request, reply),
            Method.INDEX: partial(self._read, None),
        }
        service = Service(SERVICE, handlers={Method.STATUS: self._status}, inline=inline)
        me = NodeIdentity(config.cluster_id, node.name)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._answer_held_reads)
            address = listen_address(config, node)
            await serve(service, address, me, config.limits, config.timings, task_status=task_status)

    def copy_rows(self) -> MemoryRows:
        return self._rows.copy()

    def replace_rows(self, rows: MemoryRows) -> None:
        self._rows, self._machine = rows, Machine(rows)

    async def _answer_held_reads(self) -> None:
        while True:
            await self._wake.wait(self._reads.held_until)
            self._serve_reads()

    def _state_time_ms(self) -> int:
        return self._clock.advance_state_time_ms(trio.current_time(), wall_ms())

    def _commit(self, request: Request, reply: Reply) -> None:
        now_ms = self._state_time_ms()
        self._commits.add(
            request.body,
            reply,
            deadline=request.deadline,
            state_time_ms=now_ms,
            level=self._machine.level,
            level_max=LEVEL,
            refusal=None,
        )
        now = trio.current_time()
        for batch in self._commits.take_batches(now_ms, now, 1, self._clock.take_reading(now, wall_ms())):
            self._index += 1
            self._commits.record_proposed_batches([(self._index, TERM)], self._node.slot)
            results = self._machine.apply(batch)
            self._machine.flush()
            self._commits.handle_executed_entry(ExecutedEntry(self._index, TERM, results))
        self._serve_reads()

    def _read(self, query: bytes | None, request: Request, reply: Reply) -> None:
        self._reads.add(query, reply, deadline=request.deadline)
        self._reads.assign_to_read_index_round(0)
        self._reads.confirm_read_index_round(0, self._index)
        self._serve_reads()

    def _serve_reads(self) -> None:
        answer = partial(run_query, self._rows, rows_max=self._config.limits.scan_rows_max)
        self._reads.serve_confirmed_reads(self._index, trio.current_time(), self._state_time_ms(), answer, math.inf)
        self._wake.wake_no_later_than(self._reads.held_until)

    async def _status(self, _request: Request) -> bytes:
        await trio.lowlevel.checkpoint()
        return encode(
            MemberStatus(
                slot=self._node.slot,
                name=self._node.name,
                role="leader",
                term=TERM,
                leader=self._node.slot,
                commit=self._index,
                applied=self._index,
                last_index=self._index,
                revision=self._machine.revision(),
                state_time_ms=self._state_time_ms(),
                pid=os.getpid(),
                level=self._machine.level,
                rows=len(self._rows),
                drive=volume_of_folder(self._config.path(".")).drive,
                level_max=LEVEL,
            )
        )
