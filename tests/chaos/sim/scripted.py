"""Plays one scenario on a cluster that is prepared for it, so that the scenario reaches its goal with any seed.

In a random seed a scenario often gives up: the clients happen not to write when it needs a new entry, or two candidates
split the votes. Here the cluster is idle when the scenario begins, the clients then write and read in turn, and each
slot has a fixed election timeout of its own.
"""

from collections import Counter
from random import Random
from unittest.mock import patch

import msgspec
from structlog.testing import capture_logs

from chaos.sim.cluster.client import Client
from chaos.sim.cluster.cluster import Cluster
from chaos.sim.cluster.environment import (
    SCRIPTED_DELAY_S,
    SCRIPTED_SIZE,
    TAIL_BYTES,
    TAIL_BYTES_MAX,
    log_retention_limits,
)
from chaos.sim.cluster.transcript import Transcript
from chaos.sim.cluster.workload import Request, Workload
from chaos.sim.cluster.world import World
from chaos.sim.faults.late_snapshot import LateSnapshot
from chaos.sim.faults.scenario import Scenario
from chaos.sim.faults.stale_reads import StaleReads
from chaos.sim.oracle.model import SCHEME
from cluster.limits import KIB
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.raft.elections import Elector

CLIENTS = range(10, 15)
"""Their numbers, which are above those of the clients that a seed draws. The last client only reads."""


class Absence(LateSnapshot):
    """A member is cut off until it needs a snapshot, and then gets the snapshot without any disturbance."""

    success_counter = "long absences"

    def _connect_to_leader(self) -> None:
        self.finish_as_success(0.0)


class StaleReader(StaleReads):
    """The client that only reads stays with the deposed leader. A client whose write times out would leave it."""

    def _cut_off_leader(self) -> None:
        self._clients_of_old_leader = self.clients[-1:]
        super()._cut_off_leader()


class Restart(Scenario):
    """The members that voted for the leader are killed and started again."""

    success_counter = "restarts of the followers"

    def begin(self) -> None:
        for slot in self.followers:
            self.cluster.members[slot].kill(power_cut=False)
            self.cluster.members[slot].start()
        self.finish_as_success(0.5)


class Alternating(Workload):
    """Creates a bucket of its own, reads the revision, deletes the bucket, reads the revision, and so on."""

    def __init__(self, number: int, timeout_s: float) -> None:
        super().__init__(Random(number), number, pause_s=0.02)
        name = f"bucket-{number}"
        self.script = [CreateBucket(name, "owner", SCHEME), GetSpace(), DeleteBucket(name), GetSpace()]
        if number == CLIENTS[-1]:
            self.script = [GetSpace()]
        self.timeout_s = timeout_s

    def next_request(self) -> Request:
        self.script.append(self.script.pop(0))
        return self._wrap_in_request(self.script[-1])._replace(seconds=self.timeout_s)


def timeout_of_slot(elector: Elector) -> float:
    """The election timeout. The lower slot has a candidate before the next slot's pre-vote can end."""
    return 0.5 + 0.1 * elector.slot


def idle_cluster(seed: int, transcript: Transcript | None) -> Cluster:
    """Five equal members with a leader, and stopped clients. Only the leader drops old entries of its log."""
    cluster = Cluster(World(seed, transcript or Transcript()), SCRIPTED_SIZE, scripted=True)
    cluster.limits = msgspec.structs.replace(cluster.limits, journal_segment_bytes=2 * KIB)
    cluster.second_batch_min = 1  # two commands get an entry each
    cluster.allowances = dict.fromkeys(cluster.slots, log_retention_limits(TAIL_BYTES_MAX))
    for client in cluster.clients:
        client.stopping = True
    cluster.world.run(0.5)
    cluster.heal_faults_and_check_recovery()
    cluster.network.set_latency_between_hosts(cluster.slots, SCRIPTED_DELAY_S, 0.0)  # healing made the links fast
    cluster.allowances[cluster.leader_followed_by_all()] = log_retention_limits(TAIL_BYTES)
    return cluster


def play(scenario: type[Scenario], seed: int, timeout_s: float = 3.0, transcript: Transcript | None = None) -> Counter:
    """Play the scenario with clients that have this timeout, and return the checker's counts. Raises Violation."""
    with capture_logs(), patch.object(Elector, "_SyncObj__generateRaftTimeout", timeout_of_slot):
        cluster, ended = idle_cluster(seed, transcript), []
        cluster.clients = [Client(cluster, number, Alternating(number, timeout_s)) for number in CLIENTS]
        for client in cluster.clients:
            client.stopping = True
            client.start_final_call()  # its response tells the client the leader and the state time
        assert cluster.run_until(
            10, lambda: all(client.idle for client in cluster.clients) and not cluster.describe_member_differences()
        )
        scenario(cluster, cluster.leader_followed_by_all(), lambda: ended.append(True)).begin()
        for number, client in enumerate(cluster.clients):
            client.stopping = False
            cluster.world.schedule(0.005 * number, client.start_next_call)
        assert cluster.run_until(60, lambda: bool(ended))
        cluster.heal_faults_and_check_recovery()
    return cluster.checker.counts
