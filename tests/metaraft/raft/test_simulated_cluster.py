"""Simulated clusters under faults: the invariants hold for each seed, and each mutant is found.

Reproduce a seed with `simulate(seed, size)`. A mutant is the core, journal or ready loop without one of its rules, with
the first seed to try: a simulation that did not find it would prove nothing. A change of the messages changes what each
seed does, and the rarest mutant is found by one seed in 250: then the search takes longer, until its seed is updated.
"""

from collections.abc import Callable
from random import Random
from typing import Any

import msgspec
import pytest

from cluster.errors import Corrupt
from metaraft.raft import core, elections, engine
from metaraft.raft import log as core_log
from metaraft.raft.engine import RaftEngine
from metaraft.raft.log import AppendAccepted, AppendConflict, BrokenInvariant, Log
from metaraft.raft.membership import MembershipHistory
from metaraft.raft.messages import AppendEntries, Message, get_requester_incarnation
from tests.metaraft.raft.memory_journal import MemoryDisk, MemoryJournal
from tests.metaraft.raft.simulated_cluster import simulate
from tests.metaraft.raft.simulated_member import SimulatedMember, Violation

SEEDS = 12


@pytest.mark.sample("3")
@pytest.mark.parametrize("size", [1, 3, 5])
def test_invariants_hold_under_faults(size: int) -> None:
    answered = 0
    for seed in range(SEEDS):
        cluster = simulate(seed, size, duration_s=6.0, calm_s=5.0)
        answered += cluster.acknowledged + cluster.checker.reads
    assert answered > 100 * SEEDS // 4


@pytest.mark.long
@pytest.mark.sample("0-3", "0-5", rest="soak")
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("decade", range(20))
def test_invariants_hold_under_faults_for_hundreds_of_seeds(size: int, decade: int) -> None:
    for seed in range(1000 + 20 * decade, 1020 + 20 * decade):
        simulate(seed, size)


def test_a_seed_is_reproducible() -> None:
    first, second = simulate(4, 3), simulate(4, 3)
    assert (first.steps, first.checker.entries, first.now) == (second.steps, second.checker.entries, second.now)


def _truncates_always(log: Log, append: AppendEntries, committed: int) -> AppendAccepted | AppendConflict:
    conflict = core_log._find_conflict(log, append, committed)
    if conflict is not None:
        return conflict
    if log.last_index > append.prev_index:
        log.truncate_from(append.prev_index + 1)
    for index, (term, data) in enumerate(append.entries, append.prev_index + 1):
        log.add(index, term, data)
    return AppendAccepted(append.prev_index + len(append.entries))


def _commits_beyond_what_matches(real: Callable[..., Any]) -> Callable[..., Any]:
    def on_append(self: RaftEngine, node: Any, message: AppendEntries) -> None:
        real(self, node, message)
        if message.term == self.term:
            self._SyncObj__raftCommitIndex = max(self.commit, min(message.commit, self.log.last_index))

    return on_append


def _sends_before_the_sync(real: Callable[..., Any]) -> Callable[..., Any]:
    def step(self: SimulatedMember, life: int) -> None:
        at = self.cluster.at

        def early(delay_s: float, what: Callable[..., None], *arguments: Any) -> None:
            if what == self._synced:
                ready = arguments[1]
                for slot, message in ready.messages:
                    self.cluster.send(self, slot, message)
                ready.messages.clear()
            at(delay_s, what, *arguments)

        self.cluster.at = early  # type: ignore[method-assign]
        try:
            real(self, life)
        finally:
            del self.cluster.at

    return step


def _loses_what_it_adds(real: Callable[..., Any]) -> Callable[..., Any]:
    def power_cut(self: MemoryJournal, source: Random) -> MemoryDisk:
        disk: MemoryDisk = real(self, source)
        del disk.log[max(1, len(disk.log) - 2) :]
        return disk

    return power_cut


def _counts_whoever_has_the_slot(real: Callable[..., Any]) -> Callable[..., Any]:
    def receive(self: RaftEngine, slot: int, incarnation: str, message: Message) -> None:
        real(self, slot, self.membership.assignments[slot].incarnation, message)

    return receive


def _takes_answers_to_others(real: Callable[..., Any]) -> Callable[..., Any]:
    def receive(self: RaftEngine, slot: int, incarnation: str, message: Message) -> None:
        if get_requester_incarnation(message) is not None:
            message = msgspec.structs.replace(message, requester=self._incarnation)
        real(self, slot, incarnation, message)

    return receive


def _changes_whenever_asked(_: Any) -> Callable[..., None]:
    return lambda *_: None


def _keeps_what_was_truncated(_: Any) -> Callable[..., None]:
    def followed(self: MembershipHistory, log: Log, append: AppendEntries, commit: int) -> None:
        for index, (term, data) in enumerate(append.entries, append.prev_index + 1):
            if index > self.current.index:
                self.record_appended_entry(index, term, data)

    return followed


def _never_heals(self: RaftEngine, *, for_reads: bool) -> None:
    self.heartbeat_due = False


MUTANTS: dict[str, tuple[Any, str, Callable[[Any], Any], int]] = {
    "truncates matching entries": (engine, "append_from_leader", lambda _: _truncates_always, 0),
    "commits entries that may not match": (RaftEngine, "_on_append", _commits_beyond_what_matches, 4),
    "confirms reads without a majority": (RaftEngine, "majority_confirmed_since", lambda _: lambda *_: True, 1),
    "reads before its no-op is committed": (
        RaftEngine,
        "may_read",
        lambda _: property(lambda self: self.state == elections.LEADER),
        2,
    ),
    "loses synced entries": (MemoryJournal, "power_cut", _loses_what_it_adds, 0),
    "sends before the sync": (SimulatedMember, "_step", _sends_before_the_sync, 13),
    "counts any incarnation of the slot": (RaftEngine, "receive", _counts_whoever_has_the_slot, 0),
    "accepts responses for other incarnations": (RaftEngine, "receive", _takes_answers_to_others, 176),
    "refuses no membership change": (core, "check_membership_change_allowed", _changes_whenever_asked, 0),
    "keeps truncated changes": (MembershipHistory, "record_leader_append", _keeps_what_was_truncated, 530),
    "sends no heartbeats": (RaftEngine, "send_appends", lambda _: _never_heals, 0),
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", MUTANTS)
def test_each_mutant_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    target, attribute, make, first = MUTANTS[name]
    monkeypatch.setattr(target, attribute, make(vars(target)[attribute]))
    with pytest.raises((Violation, BrokenInvariant, Corrupt, AssertionError)):
        _simulate_many(first)


def _simulate_many(first: int) -> None:
    for seed in range(first, first + 2000):
        simulate(seed, 3)
