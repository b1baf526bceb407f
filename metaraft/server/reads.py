"""Linearizable reads at the leader (ReadIndex; Ongaro's dissertation, 6.4). Does no I/O.

A read first waits, and then joins a ReadIndex round of the core. The round confirms that this member was still the
leader after the read arrived, and returns the commit index of that time. The read is answered once this member has
applied that index. All reads that are waiting when a round starts share the round. If leadership ends first, or the
deadline passes, the read did not happen and can be retried on any member.

A watch that finds no change is **held**, as in long polling: it runs again after each applied entry, and shortly before
its deadline.
"""

import itertools
import math
import time
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from cluster.errors import Refused, TrilithError, Unavailable
from cluster.idle import record_activity, record_drive_use
from cluster.limits import Limits
from metaraft.protocol.messages import QUERY_BYTES_MAX, IndexResponse, ReadResponse, encode
from metaraft.query.dispatch import QueryAnswer
from metaraft.rows.cold_pages import MayBlock
from metaraft.server.proposals import Reply, not_leader_error, overloaded_error
from metaraft.server.start_wait import StartWait

SERVE_TIME_SLICE_S = 0.004
"""How long answering reads may block the event loop at a time. This is far below the heartbeat interval."""

WATCH_HOLD_S_MAX = 3.0
"""The longest time that a watch (a long-polling query) is kept waiting, even if slow disk syncs have extended its
deadline. Its client may want to watch a different set of metadata by then."""

WATCH_DEADLINE_MARGIN_S = 0.4
"""How long before its deadline a watch (a long-polling query) that has found no change is answered."""


def check_query_size(query: bytes | None) -> None:
    """Check that a query is within the size limit, and raise Refused (AskTooLarge) if it is not."""
    if query is not None and len(query) > QUERY_BYTES_MAX:
        message = f"the query has {len(query)} bytes; at most {QUERY_BYTES_MAX} are allowed"
        raise Refused("AskTooLarge", message, limit={"ask_bytes_max": QUERY_BYTES_MAX})


class PendingRead(NamedTuple):
    query: bytes | None  # None if the client wants only the read index
    deadline: float
    reply: Reply


class ReadQueue:
    """Tracks the leader's reads until they are answered: first waiting, then in a ReadIndex round, then confirmed."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._waiting: list[PendingRead] = []
        self._rounds: dict[int, list[PendingRead]] = {}
        self._confirmed: deque[tuple[int, PendingRead]] = deque()
        self._held: list[PendingRead] = []
        self._held_index = 0
        self.held_until = math.inf
        """The time by which `serve_confirmed_reads` must be called again, to answer the watches (long-polling queries)
        that are waiting for a change."""
        self.cold: list[PendingRead] = []
        """The confirmed reads whose queries need uncached pages, and so must run in a thread. The caller removes them
        from this list, and calls `finish_read` for each."""
        self._pending = 0
        self.start_wait = StartWait()

    @property
    def has_waiting_reads(self) -> bool:
        return bool(self._waiting)

    @property
    def has_confirmed_reads(self) -> bool:
        """Whether any reads for which a majority has confirmed this member's leadership have not been answered yet."""
        return bool(self._confirmed or self._held)

    def add(self, query: bytes | None, reply: Reply, *, deadline: float) -> bool:
        """Queue a read and return True, or refuse it immediately and return False if too many reads are pending.

        If `query` is None, the response is just the read index.
        """
        if self._pending >= self._limits.reads_pending_max:
            reply.error(overloaded_error("reads_pending_max", self._limits.reads_pending_max))
            return False
        self._pending += 1
        self._waiting.append(PendingRead(query, deadline, reply))
        return True

    def assign_to_read_index_round(self, round_id: int) -> None:
        """Assign all waiting reads to the ReadIndex round that has just started."""
        self._rounds.setdefault(round_id, []).extend(self._waiting)
        self._waiting = []

    def confirm_read_index_round(self, round_id: int, index: int) -> None:
        """Record that a majority has confirmed a ReadIndex round. Its reads may see the state at `index` or any later
        state."""
        for read in self._rounds.pop(round_id, ()):
            self._confirmed.append((index, read))

    def handle_leadership_lost(self, leader: int | None) -> None:
        """Refuse all reads that Raft has not confirmed, and all watches (long-polling queries) that are waiting for a
        change, because this member has lost leadership. Confirmed reads stay valid."""
        for read in itertools.chain(self._waiting, self._held, *self._rounds.values()):
            self._fail_read(read, not_leader_error(leader))
        self._waiting, self._rounds, self._held, self.held_until = [], {}, [], math.inf

    def serve_confirmed_reads(
        self,
        applied: int,
        now: float,
        state_time_ms: int,
        run_query: Callable[[bytes], QueryAnswer],
        slice_s: float = SERVE_TIME_SLICE_S,
    ) -> bool:
        """Answer the reads that Raft has confirmed and whose read index has been applied, for about `slice_s` seconds.
        Return whether more reads are ready."""
        confirmed = self._confirmed
        if self._held and (applied > self._held_index or now >= self.held_until):
            confirmed.extendleft((0, read) for read in self._held)
            self._held, self.held_until = [], math.inf
        stop = time.perf_counter() + slice_s
        while confirmed and confirmed[0][0] <= applied:
            index, read = confirmed.popleft()
            if read.deadline <= now:
                self._fail_read(read, Unavailable("DeadlineExceeded", "the read timed out before it could be answered"))
                continue
            if read.query is None:
                self._pending -= 1
                read.reply.ok(encode(IndexResponse(index)))
                continue
            try:
                found: QueryAnswer | TrilithError = run_query(read.query)
            except MayBlock:
                self.cold.append(read)
                continue
            except TrilithError as error:
                found = error
            self.finish_read(read, found, applied, now, state_time_ms)
            if time.perf_counter() > stop:
                return bool(confirmed) and confirmed[0][0] <= applied
        return False

    def finish_read(
        self, read: PendingRead, found: QueryAnswer | TrilithError, applied: int, now: float, state_time_ms: int
    ) -> None:
        """Answer a read with its query result, or keep it waiting if it is a watch (a long-polling query) that has
        found no change.

        `applied` is the index that the query has seen. If `found` is a Corrupt error, it is raised.
        """
        if isinstance(found, TrilithError):
            if found.kind == "corrupt":  # only this member's database is corrupt, so the client may retry elsewhere
                self._fail_read(
                    read, Unavailable("MemberFailed", "this member's database is corrupt, so the member is stopping")
                )
                raise found
            self._fail_read(read, found)
        elif found.can_wait and now < read.deadline - WATCH_DEADLINE_MARGIN_S:
            self._defer_watch_until_change(read._replace(deadline=min(read.deadline, now + WATCH_HOLD_S_MAX)), applied)
        else:
            if found.needs_entry:
                # Wakes the steward, whose lease renewal adds the log entry that the query is waiting for.
                record_drive_use()
                record_activity()
            self._pending -= 1
            encoded, wait = found.encoded, self.start_wait
            if found.standbys is not None:
                wait.check_standbys(found.standbys)
                encoded = wait.add_to_query_result(encoded) if wait.awaited else encoded
            answer, is_primary = msgspec.Raw(encoded), not (found.is_fenced or wait.awaited)
            read.reply.ok(
                encode(ReadResponse(state_time_ms, answer, found.access_revision, found.access_changes, is_primary))
            )

    def _defer_watch_until_change(self, read: PendingRead, applied: int) -> None:
        self._held_index = min(self._held_index, applied) if self._held else applied
        self._held.append(read)
        self.held_until = min(self.held_until, read.deadline - WATCH_DEADLINE_MARGIN_S)

    def _fail_read(self, read: PendingRead, error: TrilithError) -> None:
        self._pending -= 1
        read.reply.error(error)
