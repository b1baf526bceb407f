"""Linearizable reads at the leader (ReadIndex; Ongaro's dissertation, 6.4). No I/O.

A read waits, then joins a round of the core, which confirms that this member still led after the read arrived, and
returns the index that was committed by then. It is answered once that index is applied here. All reads that wait when a
round starts share it. If leadership ends first, or the deadline passes, the read did not happen: retry anywhere.

A watch that finds no change is **held**: it runs again after each applied entry, and shortly before its deadline.
"""

import itertools
import math
import time
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from cluster.errors import Refused, TrilithError, Unavailable
from cluster.idle import note_activity
from cluster.limits import Limits
from metaraft.protocol.messages import QUERY_BYTES_MAX, IndexResponse, ReadResponse, encode
from metaraft.query.dispatch import Answer
from metaraft.rows.cold_pages import MayBlock
from metaraft.server.proposals import Reply, not_leader, overloaded

SLICE_S = 0.004
"""How long answering may block the event loop at a time: far below a heartbeat."""

HELD_S_MAX = 3.0
"""A read is not held longer, even if slow syncs have extended its deadline. Its client may have more to watch."""

HELD_MARGIN_S = 0.4
"""A held read is answered this long before its deadline."""


def check_size(query: bytes | None) -> None:
    """Raises Refused (AskTooLarge)."""
    if query is not None and len(query) > QUERY_BYTES_MAX:
        message = f"the query has {len(query)} bytes; at most {QUERY_BYTES_MAX} are allowed"
        raise Refused("AskTooLarge", message, limit={"ask_bytes_max": QUERY_BYTES_MAX})


class Read(NamedTuple):
    query: bytes | None  # None: only the index is wanted
    deadline: float
    reply: Reply


class Reads:
    """The leader's reads until they are answered: waiting, in a round, then confirmed."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._waiting: list[Read] = []
        self._rounds: dict[int, list[Read]] = {}
        self._confirmed: deque[tuple[int, Read]] = deque()
        self._held: list[Read] = []
        self._held_index = 0
        self.held_until = math.inf
        """When `serve` must be called for the held reads."""
        self.cold: list[Read] = []
        """Confirmed reads whose queries must run in a thread. The caller takes them, and ends each by `finish`."""
        self._pending = 0

    @property
    def waiting(self) -> bool:
        return bool(self._waiting)

    @property
    def confirmed_waiting(self) -> bool:
        """Whether confirmed reads are not answered yet."""
        return bool(self._confirmed or self._held)

    def add(self, query: bytes | None, reply: Reply, *, deadline: float) -> bool:
        """Accept a read, or refuse it at once (False). Without `query` the response is its index."""
        if self._pending >= self._limits.reads_pending_max:
            reply.error(overloaded("reads_pending_max", self._limits.reads_pending_max))
            return False
        self._pending += 1
        self._waiting.append(Read(query, deadline, reply))
        return True

    def round_started(self, round_id: int) -> None:
        """A round of the core began for all waiting reads."""
        self._rounds.setdefault(round_id, []).extend(self._waiting)
        self._waiting = []

    def confirmed(self, round_id: int, index: int) -> None:
        """A majority answered the round: its reads may see the state at `index`, or any later one."""
        for read in self._rounds.pop(round_id, ()):
            self._confirmed.append((index, read))

    def lost(self, leader: int | None) -> None:
        """Leadership ended: unconfirmed rounds never will be confirmed. Confirmed reads stay valid."""
        for read in itertools.chain(self._waiting, self._held, *self._rounds.values()):
            self._fail(read, not_leader(leader))
        self._waiting, self._rounds, self._held, self.held_until = [], {}, [], math.inf

    def serve(
        self,
        applied: int,
        now: float,
        state_time_ms: int,
        run_query: Callable[[bytes], Answer],
        slice_s: float = SLICE_S,
    ) -> bool:
        """Answer confirmed reads whose index is applied, for about `slice_s`. True: more could be answered."""
        confirmed = self._confirmed
        if self._held and (applied > self._held_index or now >= self.held_until):
            confirmed.extendleft((0, read) for read in self._held)
            self._held, self.held_until = [], math.inf
        stop = time.perf_counter() + slice_s
        while confirmed and confirmed[0][0] <= applied:
            index, read = confirmed.popleft()
            if read.deadline <= now:
                self._fail(read, Unavailable("DeadlineExceeded", "the deadline passed before it was answered"))
                continue
            if read.query is None:
                self._pending -= 1
                read.reply.ok(encode(IndexResponse(index)))
                continue
            try:
                found: Answer | TrilithError = run_query(read.query)
            except MayBlock:
                self.cold.append(read)
                continue
            except TrilithError as error:
                found = error
            self.finish(read, found, applied, now, state_time_ms)
            if time.perf_counter() > stop:
                return bool(confirmed) and confirmed[0][0] <= applied
        return False

    def finish(self, read: Read, found: Answer | TrilithError, applied: int, now: float, state_time_ms: int) -> None:
        """Answer or hold a read whose query has seen the index `applied`. Raises `found` if that is Corrupt."""
        if isinstance(found, TrilithError):
            if found.kind == "corrupt":  # only this member's database is
                self._fail(read, Unavailable("MemberFailed", "this member's database is corrupt; it ends"))
                raise found
            self._fail(read, found)
        elif found.can_wait and now < read.deadline - HELD_MARGIN_S:
            self._hold(read._replace(deadline=min(read.deadline, now + HELD_S_MAX)), applied)
        else:
            if found.needs_entry:
                note_activity()  # the steward then renews its lease
            self._pending -= 1
            answer = msgspec.Raw(found.encoded)
            read.reply.ok(encode(ReadResponse(state_time_ms, answer, found.access_revision, found.access_changes)))

    def _hold(self, read: Read, applied: int) -> None:
        self._held_index = min(self._held_index, applied) if self._held else applied
        self._held.append(read)
        self.held_until = min(self.held_until, read.deadline - HELD_MARGIN_S)

    def _fail(self, read: Read, error: TrilithError) -> None:
        self._pending -= 1
        read.reply.error(error)
