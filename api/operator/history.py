"""Derives recent cluster events from changes of the status, which this API process polls every `POLL_INTERVAL_S`.

The events are kept in memory, so each process has only the events since it started. A change that is undone between two
polls is missed.
"""

import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import Literal, get_args

import msgspec
import trio
from quart import Blueprint, ResponseReturnValue

from api.operator.schema import RepairFacts, StatusFacts
from api.runtime.openapi.operations import described
from cluster.idle import process_idle_since, sleep_while_idle

POLL_INTERVAL_S = 5
"""The interval at which the cluster status is polled for events. Each poll costs one call to each member and one
metadata query (not measured)."""

IDLE_POLL_INTERVAL_S = 300
"""The status polling interval of an idle process while the status is stable. A node failure triggers a poll without
waiting for this interval."""

EVENTS_MAX = 100
"""The number of events that are kept, enough for a rolling restart of ten hosts. Older events are only counted."""

type Kind = Literal[
    "node_up",
    "node_down",
    "node_full",
    "node_failed",
    "leader_changed",
    "health_changed",
    "repair_begun",
    "repair_done",
]

type _Change = tuple[Kind, str]

_NODE_STATES: dict[str, _Change] = {
    "ok": ("node_up", "is up"),
    "down": ("node_down", "is down"),
    "full": ("node_full", "is full"),
    "failed": ("node_failed", "has failed"),
    "read_only": ("node_failed", "is read-only"),
    "new_disk": ("node_failed", "has a new disk that is not in use"),
    "refusing": ("node_failed", "rejects writes"),
}
"""The event kind and text for each node state. Other states, such as `starting`, are transient and cause no event."""


class Event(msgspec.Struct, frozen=True):
    """A change that was observed at `at_ms` (Unix time)."""

    at_ms: int
    kind: Kind
    text: str


class History:
    """Polls the status and records events. `now` is the wall clock; `counts` has the total number of events by kind."""

    def __init__(
        self,
        read: Callable[[], Awaitable[StatusFacts]],
        now: Callable[[], float] = time.time,
        is_settled: Callable[[], bool] = bool,
    ) -> None:
        self._is_settled = is_settled
        self._read = read
        self._now = now
        self._recent: deque[Event] = deque(maxlen=EVENTS_MAX)
        self.counts: dict[str, int] = dict.fromkeys(get_args(Kind.__value__), 0)
        self._health: str | None = None
        self._nodes: dict[str, str] = {}
        self._leader_term = 0
        self._is_repairing = False
        self._repair_totals: tuple[int, int] | None = None

    def recent_events(self) -> list[Event]:
        """Return the recent events, newest first."""
        return list(self._recent)

    async def run(self) -> None:
        """Poll the cluster status and record events until cancelled."""
        while True:
            polled_at = trio.current_time()
            await sleep_while_idle(POLL_INTERVAL_S)
            while self._may_skip_poll(polled_at):
                await sleep_while_idle(0)
            await self.poll_status_for_events()

    def _may_skip_poll(self, polled_at: float) -> bool:
        is_current = max(process_idle_since(), trio.current_time() - IDLE_POLL_INTERVAL_S) < polled_at
        return is_current and self._health == "ok" and self._is_settled()

    async def poll_status_for_events(self) -> None:
        """Read the status, and record an event for each change since the previous poll.

        The first poll records only node faults.
        """
        facts = await self._read()
        changes = [*self._node_changes(facts), *self._leader_changes(facts), *self._repair_changes(facts.repair)]
        before, self._health = self._health, facts.state
        if before is None:
            changes = [(kind, text) for kind, text in changes if kind in ("node_down", "node_full", "node_failed")]
        elif facts.state != before:
            changes.append(("health_changed", f"The cluster state changed from {before} to {facts.state}"))
        for kind, text in changes:
            self._recent.appendleft(Event(int(1000 * self._now()), kind, text))
            self.counts[kind] += 1

    def _node_changes(self, facts: StatusFacts) -> Iterator[_Change]:
        before, self._nodes = self._nodes, {}
        for name, state, reason in _node_states(facts):
            self._nodes[name] = state if state in _NODE_STATES else before.get(name, "")
            if self._nodes[name] != before.get(name, ""):
                kind, words = _NODE_STATES[state]
                yield kind, f"{name} {words}: {reason}" if reason else f"{name} {words}"

    def _leader_changes(self, facts: StatusFacts) -> Iterator[_Change]:
        for member in facts.members:
            if member.name == facts.leader and member.term > self._leader_term:
                self._leader_term = member.term
                yield "leader_changed", f"{member.name} is the leader of term {member.term}"

    def _repair_changes(self, repair: RepairFacts | None) -> Iterator[_Change]:
        if repair is None:  # the repair progress is unknown without a leader
            return
        before, self._repair_totals = self._repair_totals, (repair.made, repair.made_bytes)
        # Detects a repair that began and ended between two polls.
        has_progressed = repair.made > 0 and before not in (None, self._repair_totals)
        if not self._is_repairing and (has_progressed or (repair.left and repair.step != "done")):
            self._is_repairing = True
            yield "repair_begun", "A repair has started"
        if self._is_repairing and repair.step == "done":
            self._is_repairing = False
            yield "repair_done", f"The repair has finished; replicas created: {repair.made:,}"


def history_blueprint(events: History, process: str) -> Blueprint:
    """Return the route that lists recent events for the console. `process` is the name of this API process."""
    blueprint = Blueprint("events", __name__)

    @blueprint.get("/events<subpath:_ignored>")
    @described(action="trilith:ReadStatus")
    async def recent(_ignored: str) -> ResponseReturnValue:
        return {"process": process, "events": events.recent_events()}

    return blueprint


def _node_states(facts: StatusFacts) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the state and the reason for that state of each node."""
    for member in facts.members:
        if not member.up:
            yield member.name, "down", ""
        elif member.error:
            yield member.name, "failed", member.error
        else:
            yield member.name, "refusing" if member.refusal else "ok", member.refusal
    for disk in facts.chunkds:
        yield disk.name, disk.state, disk.reason
    for service in facts.services:
        yield service.name, "ok" if service.state == "up" else service.state, ""
