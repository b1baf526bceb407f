"""Simulates members whose disk syncs take longer than an election timeout."""

from structlog.testing import capture_logs

from chaos.sim.cluster.cluster import ELECTION_DEADLINE_S, Cluster
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.world import START_S, World
from chaos.sim.oracle.invariants import Violation
from chaos.sim.simulate import Outcome
from metaraft.raft.messages import HUNG_SYNC_S

SYNCS = 8
"""The length of the phase with slow disks, as a multiple of the sync time."""

ELECTION_SYNCS_MAX = 30
"""The time limit for an election, as a multiple of the sync time. It allows for several split votes."""


def simulate_slow_syncs(seed: int) -> Outcome:
    """Run one seed, and check that a slow disk causes no election, that slow members can elect a leader, and that a
    leader whose disk hangs is replaced."""
    world = World(seed, Transcript())
    cluster, broken = Cluster(world, world.random.choice((3, 5)), scripted=True), ""
    try:
        with capture_logs():
            _check_blocked_event_loop(cluster)
            _check_slow_disks(cluster, world.random.choice((0.7, 3.0)))
            cluster.heal()
            world.run(ELECTION_DEADLINE_S)
            _check_hung_disk(cluster)
            cluster.heal_faults_and_check_recovery()
    except Violation as violation:
        broken = str(violation)
    return Outcome(seed, len(cluster.slots), world.now - START_S, world.events, dict(cluster.checker.counts), broken)


def _wait_for_leader(cluster: Cluster) -> int:
    cluster.run_until(ELECTION_DEADLINE_S, lambda: cluster.leader_followed_by_all() is not None)
    if (leader := cluster.leader_followed_by_all()) is None:
        raise Violation("liveness", "the members have no leader although their disks are fast")
    return leader


def _check_blocked_event_loop(cluster: Cluster) -> None:
    """Check that the leader stays in place while a sync blocks its event loop and only its watchdog thread runs."""
    leader, tick_s = _wait_for_leader(cluster), cluster.timings.heartbeat_s
    [process] = [one for one in cluster.running_processes() if one.slot == leader]
    process.member.paused = True
    for tick in range(int(2 * cluster.timings.leader_fallback_s / tick_s)):
        process.announce_slow_sync(tick * tick_s)
        cluster.world.run(tick_s)
    process.member.resume()
    if cluster.run_until(1.0, lambda: cluster.leader_followed_by_all() != leader):
        raise Violation("liveness", "the leader was deposed while a sync blocked its event loop")


def _check_slow_disks(cluster: Cluster, sync_s: float) -> None:
    leader, committed = _wait_for_leader(cluster), len(cluster.checker.committed)
    for slot in cluster.world.random.choice(([leader], sorted(set(cluster.slots) - {leader}), cluster.slots)):
        cluster.members[slot].sync_s = sync_s
    if cluster.run_until(SYNCS * sync_s, lambda: cluster.leader_followed_by_all() != leader):
        raise Violation("liveness", f"the leader was deposed because of disk syncs that take {sync_s} s")
    if len(cluster.checker.committed) <= committed + 1:
        raise Violation("liveness", f"nothing is committed while disk syncs take {sync_s} s")
    cluster.members[leader].paused = True
    if not cluster.run_until(ELECTION_SYNCS_MAX * sync_s, lambda: _has_other_leader(cluster, leader)):
        raise Violation("liveness", f"the members cannot elect a leader while disk syncs take {sync_s} s")


def _check_hung_disk(cluster: Cluster) -> None:
    leader = _wait_for_leader(cluster)
    cluster.members[leader].sync_s = 4 * HUNG_SYNC_S
    if not cluster.run_until(HUNG_SYNC_S + ELECTION_DEADLINE_S, lambda: _has_other_leader(cluster, leader)):
        raise Violation("liveness", "a leader whose disk hangs was not replaced")
    cluster.members[leader].crash()


def _has_other_leader(cluster: Cluster, old_leader: int) -> bool:
    return any(one.logic.status.may_read for one in cluster.running_processes() if one.slot != old_leader)
