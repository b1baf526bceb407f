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
from chaos.sim.simulate import Outcome, run_and_capture_outcome
from cluster.limits import KIB
from metaraft.snapshot.log_retention import LogRetentionLimits

STEP_S = 5.0
"""The length of each phase of the absent-member scenario. It is long enough for clients to write more Raft log than the
members always retain, and for two log compactions."""

TIMEOUT_S = 30.0

_LARGE_ALLOWANCE = LogRetentionLimits(TAIL_BYTES, TAIL_BYTES_MAX, TAIL_BYTES_MAX)
_SMALL_ALLOWANCE = LogRetentionLimits(TAIL_BYTES, TAIL_BYTES, TAIL_BYTES)


def simulate_absent_member(seed: int) -> Outcome:
    """Run one seed of the absent-member simulation. A violation is returned in the outcome, not raised."""
    cluster = Cluster(World(seed, Transcript()), 3, scripted=True)
    cluster.limits = replace(cluster.limits, journal_segment_bytes=2 * KIB, append_bytes_max=64 * KIB)
    return run_and_capture_outcome(cluster, _AbsenceScenario(cluster).run)


class _AbsenceScenario:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._counts = cluster.checker.counts
        self._away, *self._others = cluster.members.values()

    def run(self) -> None:
        self._check_catch_up_from_log()
        self._check_catch_up_from_snapshot()
        self._cluster.heal_faults_and_check_recovery()

    def _check_catch_up_from_log(self) -> None:
        self._set_retention_limits(_LARGE_ALLOWANCE)
        self._expect_condition_in_time(
            "no leader is elected", lambda: self._cluster.leader_followed_by_all() is not None
        )
        self._away.kill(power_cut=False)
        self._cluster.world.run(STEP_S)
        for member in self._others:
            member.kill(power_cut=False)
            member.start()
        self._cluster.world.run(STEP_S)
        last_index = self._cluster.checker.journal_models[self._away.slot].last_index
        if any(process.journal.first_index > last_index for process in self._cluster.running_processes()):
            raise Violation("retention", "a member has dropped log entries that the absent member still needs")
        self._away.start()
        self._expect_member_to_catch_up(snapshots=0)

    def _check_catch_up_from_snapshot(self) -> None:
        self._away.kill(power_cut=False)
        self._set_retention_limits(_SMALL_ALLOWANCE)
        self._cluster.world.run(STEP_S)
        self._expect_log_compaction("the log is retained beyond the retention allowance")
        self._set_retention_limits(_LARGE_ALLOWANCE)
        self._expect_log_compaction("the log is retained for a member that needs a snapshot anyway")
        self._set_retention_limits(_SMALL_ALLOWANCE)
        self._cluster.verify_extra_s = 2 * STEP_S
        self._away.start()
        self._expect_condition_in_time(
            "no snapshot was created for the returning member", lambda: self._counts["snapshots made"] > 0
        )
        self._expect_log_compaction("a slow snapshot transfer retains more log than the limit allows", 2 * STEP_S)
        self._set_retention_limits(_LARGE_ALLOWANCE)
        self._expect_member_to_catch_up(snapshots=1)
        if not self._counts["snapshots begun by followers"]:
            raise Violation("retention", "only the leader sent snapshots, although a follower was up to date")

    def _set_retention_limits(self, allowance: LogRetentionLimits) -> None:
        self._cluster.allowances = dict.fromkeys(self._cluster.slots, allowance)

    def _expect_log_compaction(self, failure_message: str, seconds: float = TIMEOUT_S) -> None:
        checker = self._cluster.checker
        index = len(checker.committed)
        self._expect_condition_in_time(
            failure_message,
            lambda: all(checker.journal_models[one.slot].first > index for one in self._others),
            seconds,
        )

    def _expect_member_to_catch_up(self, *, snapshots: int) -> None:
        checker = self._cluster.checker
        twin = checker.journal_models[self._away.slot]
        self._expect_condition_in_time(
            "the returning member does not catch up", lambda: twin.last_index >= len(checker.committed)
        )
        if (installed := self._counts["snapshots installed"]) != snapshots:
            raise Violation("retention", f"the returning member installed {installed} snapshots instead of {snapshots}")

    def _expect_condition_in_time(
        self, failure_message: str, condition: Callable[[], bool], seconds: float = TIMEOUT_S
    ) -> None:
        if not self._cluster.run_until(seconds, condition):
            raise Violation("retention", failure_message)
