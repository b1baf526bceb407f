"""What the members must say before a replica is deleted."""

import pytest

from api.core.data.freeing import is_replica_deletion_safe
from metaraft.protocol.messages import MemberStatus, MirrorStatus

MIRRORS = {
    "sure": MirrorStatus("current"),
    "looking": MirrorStatus("starting", is_looking=True),
    "waiting": MirrorStatus("current", awaited=("chunk-1",)),
    "behind": MirrorStatus("current", ahead=("/mirror",)),
}


@pytest.mark.parametrize(
    ("states", "frees"),
    [
        ("sure sure waiting", True),
        ("sure old unreachable", True),
        ("sure sure behind", False),
        ("sure waiting unreachable", False),
        ("looking", False),
        ("", False),
    ],
)
def test_a_majority_must_be_sure_and_no_mirror_ahead(states, frees):
    members = [
        MemberStatus(1, one, one if one == "unreachable" else "follower", mirror=MIRRORS.get(one))
        for one in states.split()
    ]
    assert is_replica_deletion_safe(members) is frees
