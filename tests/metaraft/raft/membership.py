"""A simulated cluster with a leader, and changes of its membership."""

from metaraft.raft.membership import Change
from tests.metaraft.raft.library_cluster import GuardedCluster, elect


def cluster_with_leader(size: int = 3) -> GuardedCluster:
    """A cluster with slot 0 as the leader and all others as followers."""
    cluster = GuardedCluster(size)
    elect(cluster, *range(size))
    return cluster


def change(cluster: GuardedCluster, what: Change, *, leader: int = 0) -> None:
    """Propose a change at a leader, which must not refuse it; no message is delivered."""
    assert cluster.cores[leader].check_membership_change(what, cluster.now) is None
    assert cluster.step(leader, change=what).changed is not None
