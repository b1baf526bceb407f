"""A member is away twice while clients write, and returns each time. Besides the invariants of the cluster:

* Within its allowance it returns by the log, although all other members were restarted meanwhile.
* Beyond its allowance the others keep only their tails.
* A snapshot that takes too long makes no log exceed its limit, and is not installed.
* A snapshot that only outlasts the tail is the last one, and comes from a follower.
"""

from collections.abc import Callable

from msgspec.structs import replace

from chaos.sim.cluster.cluster import Cluster
from chaos.sim.cluster.environment import TAIL_BYTES, TAIL_BYTES_MAX
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.world import World
from chaos.sim.oracle.invariants import Violation
from chaos.sim.simulate import Outcome, outcome_of
from cluster.limits import KIB
from metaraft.snapshot.log_retention import Allowance

STEP_S = 5.0
"""Long enough for clients to write more than the tail, and for two cuts of the log."""

PATIENCE_S = 30.0

_KEEPING = Allowance(TAIL_BYTES, TAIL_BYTES_MAX, TAIL_BYTES_MAX)
_CRAMPED = Allowance(TAIL_BYTES, TAIL_BYTES, TAIL_BYTES)


def simulate_absence(seed: int) -> Outcome:
    """Run one seed. A violation is part of the outcome."""
    cluster = Cluster(World(seed, Transcript()), 3, scripted=True)
    cluster.limits = replace(cluster.limits, journal_segment_bytes=2 * KIB, append_bytes_max=64 * KIB)
    return outcome_of(cluster, _Absence(cluster).run)


class _Absence:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._counts = cluster.checker.counts
        self._away, *self._others = cluster.members.values()

    def run(self) -> None:
        self._return_by_log()
        self._return_by_snapshot()
        self._cluster.heal_and_check()

    def _return_by_log(self) -> None:
        self._allow(_KEEPING)
        self._expect("no leader is elected", lambda: self._cluster.leader() is not None)
        self._away.end(power_cut=False)
        self._cluster.world.run(STEP_S)
        for member in self._others:
            member.end(power_cut=False)
            member.start()
        self._cluster.world.run(STEP_S)
        last_index = self._cluster.checker.twins[self._away.slot].last_index
        if any(process.journal.first_index > last_index for process in self._cluster.running()):
            raise Violation("retention", "a member has cut entries that the absent one lacks")
        self._away.start()
        self._expect_return(snapshots=0)

    def _return_by_snapshot(self) -> None:
        self._away.end(power_cut=False)
        self._allow(_CRAMPED)
        self._cluster.world.run(STEP_S)
        self._expect_cut("the log is kept beyond the allowance")
        self._allow(_KEEPING)
        self._expect_cut("the log is kept for a member that needs a snapshot anyway")
        self._allow(_CRAMPED)
        self._cluster.verify_extra_s = 2 * STEP_S
        self._away.start()
        self._expect("no snapshot is made", lambda: self._counts["snapshots made"] > 0)
        self._expect_cut("a snapshot holds more log than there is room for", 2 * STEP_S)
        self._allow(_KEEPING)
        self._expect_return(snapshots=1)
        if not self._counts["snapshots begun by followers"]:
            raise Violation("retention", "only the leader sent snapshots, although a follower was current")

    def _allow(self, allowance: Allowance) -> None:
        self._cluster.allowances = dict.fromkeys(self._cluster.slots, allowance)

    def _expect_cut(self, otherwise: str, seconds: float = PATIENCE_S) -> None:
        checker = self._cluster.checker
        index = len(checker.committed)
        self._expect(otherwise, lambda: all(checker.twins[one.slot].first > index for one in self._others), seconds)

    def _expect_return(self, *, snapshots: int) -> None:
        checker = self._cluster.checker
        twin = checker.twins[self._away.slot]
        self._expect("the member does not catch up", lambda: twin.last_index >= len(checker.committed))
        if (installed := self._counts["snapshots installed"]) != snapshots:
            raise Violation("retention", f"the member has installed {installed} snapshots, not {snapshots}")

    def _expect(self, otherwise: str, holds: Callable[[], bool], seconds: float = PATIENCE_S) -> None:
        if not self._cluster.wait(seconds, holds):
            raise Violation("retention", otherwise)
