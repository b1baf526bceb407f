"""The list of chunk daemons."""

import pytest

from api.cli.disks.listing import describe_disk_state
from api.core.data.nodes import NodeState
from api.operator.admin.disks.change import find_disk
from api.operator.admin.disks.listing import describe_disks
from chunkd.protocol.messages import DiskState, NodeStatus
from cluster.config import ChunkdConfig, Config
from cluster.errors import Refused
from metaraft.protocol.model import Disk, RepairProgress, SpaceInfo

NOW_MS = 10_000_000


def disk(name: str, state: str = "active", down_since_ms: int | None = None) -> Disk:
    return Disk(name.encode(), name, "z", 7, state, down_since_ms=down_since_ms)


def responding(name: str, state: DiskState = "ok") -> NodeState:
    status = NodeStatus(name, name.encode(), b"", state, "", 1000, 600, 3, 0)
    return NodeState(name, name.encode(), "old zone", connected=True, registered=True, unused=False, status=status)


@pytest.mark.parametrize(
    ("of", "state", "left", "text"),
    [
        (disk("n"), responding("n"), {}, "up"),
        (disk("n"), responding("n", "read_only"), {}, "read-only"),
        (disk("n"), None, {}, "down"),
        (disk("n", down_since_ms=NOW_MS - 30_000), None, {}, "down for 30 seconds"),
        (disk("n", down_since_ms=NOW_MS - 7_500_000), None, {}, "down for 2 hours"),
        (disk("n", "draining"), responding("n"), {}, "draining"),
        (disk("n", "draining"), responding("n"), {b"n": 12}, "draining, 12 chunks left"),
        (disk("n", "draining"), responding("n", "full"), {b"n": 12}, "full, draining, 12 chunks left"),
        (disk("n", "draining"), None, {b"n": 0}, "down, drained: it can be removed"),
    ],
)
def test_the_state_of_a_node_says_what_to_do(
    of: Disk, state: NodeState | None, left: dict[bytes, int], text: str
) -> None:
    repair = RepairProgress(b"", "moving", 0, 0, draining=left)
    info = SpaceInfo(1, 1, 0, (disk("gone", "removed"), of), repair=repair)
    [found] = describe_disks(info, [] if state is None else [state], NOW_MS)
    assert describe_disk_state(found) == text
    assert (found.zone, found.weight) == ("z", 7)
    assert (found.chunks, found.bytes_free) == ((None, None) if state is None else (3, 600))


def test_nodes_are_listed_by_name_also_before_the_steward_has_reported() -> None:
    info = SpaceInfo(1, 1, 0, (disk("b", "draining"), disk("a")))
    found = list(describe_disks(info, [responding("b"), responding("a")], NOW_MS))
    assert [(node.name, node.chunks_left) for node in found] == [("a", None), ("b", None)]


def test_a_disk_is_found_by_the_name_of_its_node_also_if_it_was_adopted() -> None:
    node = ChunkdConfig(name="new", disk_id=b"old".hex(), listen="unix:c", directory="c")
    config = Config(format=1, cluster_id="c", chunkd=(node,))
    info = SpaceInfo(1, 1, 0, (disk("old"), disk("gone", "removed"), disk("added")))
    assert [find_disk(info, name, config).node for name in ("new", "old", "added")] == ["old", "old", "added"]
    with pytest.raises(Refused, match="named gone; the disks are: added, old"):
        find_disk(info, "gone", config)
