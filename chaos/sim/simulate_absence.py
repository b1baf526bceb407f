"""Simulates a member that is down twice while clients write, and returns each time.

In addition to the invariants of the cluster, it checks these rules of log retention:

* If the member's absence is within the retention allowance, it catches up from the log, even though all other members
  were restarted meanwhile.
* Beyond the allowance, the other members keep only the tails of their logs.
* A snapshot transfer that takes too long does not make any log exceed its limit, and the snapshot is not installed.
* If a snapshot transfer only outlasts the log tail, no second snapshot is needed, and the snapshot comes from a
  follower.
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
"""The length of each phase. It is long enough for clients to write more than the retained log tail, and for two log
compactions."""

PATIENCE_S = 30.0

_KEEPING = Allowance(TAIL_BYTES, TAIL_BYTES_MAX, TAIL_BYTES_MAX)
_CRAMPED = Allowance(TAIL_BYTES, TAIL_BYTES, TAIL_BYTES)


def simulate_absence(seed: int) -> Outcome:
    """Run one seed of the absent-member simulation. A violation is returned in the outcome, not raised."""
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
            raise Violation("retention", "a member has dropped log entries that the absent member still needs")
        self._away.start()
        self._expect_return(snapshots=0)

    def _return_by_snapshot(self) -> None:
        self._away.end(power_cut=False)
        self._allow(_CRAMPED)
        self._cluster.world.run(STEP_S)
        self._expect_cut("the log is retained beyond the retention allowance")
        self._allow(_KEEPING)
        self._expect_cut("the log is retained for a member that needs a snapshot anyway")
        self._allow(_CRAMPED)
        self._cluster.verify_extra_s = 2 * STEP_S
        self._away.start()
        self._expect("no snapshot was created for the returning member", lambda: self._counts["snapshots made"] > 0)
        self._expect_cut("a slow snapshot transfer retains more log than the limit allows", 2 * STEP_S)
        self._allow(_KEEPING)
        self._expect_return(snapshots=1)
        if not self._counts["snapshots begun by followers"]:
            raise Violation("retention", "only the leader sent snapshots, although a follower was up to date")

    def _allow(self, allowance: Allowance) -> None:
        self._cluster.allowances = dict.fromkeys(self._cluster.slots, allowance)

    def _expect_cut(self, otherwise: str, seconds: float = PATIENCE_S) -> None:
        checker = self._cluster.checker
        index = len(checker.committed)
        self._expect(otherwise, lambda: all(checker.twins[one.slot].first > index for one in self._others), seconds)

    def _expect_return(self, *, snapshots: int) -> None:
        checker = self._cluster.checker
        twin = checker.twins[self._away.slot]
        self._expect("the returning member does not catch up", lambda: twin.last_index >= len(checker.committed))
        if (installed := self._counts["snapshots installed"]) != snapshots:
            raise Violation("retention", f"the returning member installed {installed} snapshots instead of {snapshots}")

    def _expect(self, otherwise: str, holds: Callable[[], bool], seconds: float = PATIENCE_S) -> None:
        if not self._cluster.wait(seconds, holds):
            raise Violation("retention", otherwise)
