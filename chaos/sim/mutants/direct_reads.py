"""Mutants of the rules of direct reads (`metaraft.direct`). The Raft simulator must find them."""

from functools import partial
from typing import Any

from chaos.sim.cluster.direct_reader import DirectReader
from chaos.sim.cluster.process import Process
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate import simulate_scenario
from metaraft.direct import notices
from metaraft.direct.notices import NoticeEncoder
from metaraft.direct.unapplied_keys import UnappliedKeys
from metaraft.protocol.command_and_query import Command
from metaraft.raft.core import CoreStatus
from metaraft.state.machine import decode_batch

_original_record_proposed = UnappliedKeys.record_proposed_batch


def _record_keys_at_execution(original: Any, self: Process, number: int) -> None:
    if number == self._slices:
        for index in range(self.database.applied + 1, self._commit + 1):
            if data := self.journal.entry(index).data:
                _original_record_proposed(self.logic.unapplied, index, decode_batch(data))
        self._publish_status_for_readers()
    original(self, number)


@mutant(
    "names keys when executed",
    UnappliedKeys,
    "record_proposed_batch",
    "an earlier version of Trilith",
    (Process, "_execute_entries", _record_keys_at_execution),
)
def _(*_: Any) -> None:
    """the leader reports a write to direct readers only when it executes it, which a follower may do earlier"""


@mutant("reads unapplied keys directly", notices, "_may_lack_write_to_key", "direct reads, condition 3")
def _(*_: Any) -> bool:
    """a key is read directly although the database may lack a write to it"""
    return False


@mutant("names no keys for a bucket", Command, "changed_keys", "direct reads, condition 3")
def _(*_: Any) -> tuple[str, ...]:
    """commands other than object writes do not suspend direct reads"""
    return ()


@mutant("reads directly without a majority", notices, "find_leader_with_all_writes_to_key", "direct reads, condition 1")
def _(original: Any, found: Any, key: str, not_before: float) -> Any:
    """a direct reader trusts the leader's published status without confirmation from a majority"""
    return original([notice and notice._replace(majority=1) for notice in found], key, not_before)


@mutant("offers a database that lags", NoticeEncoder, "encode", "direct reads, the notice")
def _(original: Any, self: NoticeEncoder, status: CoreStatus, _applied: int, *rest: Any, **named: Any) -> Any:
    """a new leader's database is read before it has applied the entries of earlier terms"""
    return original(self, status, status.commit, *rest, **named)


@mutant("trusts a follower that lags", UnappliedKeys, "keys_changed_after_index", "direct reads on several hosts")
def _(_original: Any, self: UnappliedKeys, _index: int) -> int:
    """the leader tells direct readers which keys its own database lacks, not which keys the follower's lacks"""
    return self.keys


@mutant("takes answers of any member", notices, "is_leader_answer_current", "direct reads without a database")
def _(original: Any, found: Any, key: str, not_before: float) -> Any:
    """a direct reader accepts a member's answer although the majority confirms another member as the leader"""
    return original(found, key, not_before) or (found[0] and notices.find_confirmed_leader(found, not_before))


@mutant(
    "takes answers without a majority",
    notices,
    "is_leader_answer_current",
    "direct reads without a database",
    simulator=partial(simulate_scenario, "stale reads"),
)
def _(original: Any, found: Any, key: str, not_before: float) -> Any:
    """a direct reader accepts a member's answer merely because the member itself claims to be the leader"""
    return original([found[0] and found[0]._replace(majority=1)], key, not_before)


@mutant("lists a database that lags", notices, "has_member_applied_index", "direct listings")
def _(original: Any, notice: Any, index: int) -> Any:
    """a listing reads a database that lacks the last committed entry"""
    return original(notice, index - 1)


@mutant("lists without a majority", notices, "confirmed_read_index", "direct listings")
def _(original: Any, found: Any, not_before: float) -> Any:
    """a listing trusts the leader's commit index without confirmation from a majority"""
    return original([notice and notice._replace(majority=1) for notice in found], not_before)


# This mutant is planted in the simulator's reader. In the product, `metaraft.direct.reader` detects an exited member by
# polling its sockets.
@mutant("trusts notices of the dead", DirectReader, "has_lost_a_member", "direct reads, condition 2")
def _(*_: Any) -> bool:
    """a direct reader still trusts the published status of a member process that has exited"""
    return False
