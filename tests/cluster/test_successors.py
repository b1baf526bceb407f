"""Only the cluster that a recovery has made from another one counts as its successor."""

from datetime import UTC, datetime

from cluster.identity import CA_NAME_PREFIX
from cluster.sealing import ClusterKeys
from cluster.successors import is_issuer_of_successor, make_successor_id

OLD, KEYS = "0" * 32, ClusterKeys(b"a" * 32)


def issuer(cluster_id):
    return f"CN={CA_NAME_PREFIX} {cluster_id}"


def test_a_successor_is_recognized_also_after_a_rotation_of_the_key():
    rotated = ClusterKeys(KEYS.current, b"b" * 32).with_next_key_activated(datetime.now(UTC))
    assert len(successor := make_successor_id(OLD, KEYS)) == len(OLD)
    assert all(is_issuer_of_successor(issuer(successor), OLD, one) for one in (KEYS, rotated))


def test_no_other_cluster_is_taken_for_a_successor():
    others = (
        "0123456789abcdef" * 2,
        OLD,
        make_successor_id("1" * 32, KEYS),
        make_successor_id(OLD, ClusterKeys(b"b" * 32)),
    )
    assert not any(is_issuer_of_successor(one, OLD, KEYS) for one in (*map(issuer, others), "", "CN=Société"))
