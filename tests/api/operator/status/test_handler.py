"""The state of chunk daemons in the status of the cluster."""

from pathlib import Path

import pytest

from api.core.data.nodes import NodeState
from api.operator.schema import ChunkdFacts
from api.operator.status.disks import build_chunkd_status, disk_shortage_finding
from chunkd.protocol import failure_detector
from chunkd.protocol.messages import NodeStatus
from cluster.errors import Unavailable
from metaraft.protocol.model import Disk, SpaceInfo
from tests.api.chunk_daemons import running_daemons
from tests.api.cli.status_facts import facts_of
from tests.chunkd.daemon import make_config
from tests.polling import until
from tests.seeded import random_bytes

OLD, NEW = b"o" * 16, b"n" * 16


def test_a_daemon_on_another_disk_is_not_ok_before_the_metadata_was_asked_for_it(tmp_path: Path) -> None:
    status = NodeStatus(
        name="n1", disk_id=NEW, boot=b"", state="ok", reason="", bytes_total=0, bytes_free=0, chunks=0, transfers=0
    )
    known = {"name": "n1", "zone": "z", "connected": True, "registered": True, "status": status}
    config = make_config(tmp_path)

    def state(disk_id: bytes, *, unused: bool = False) -> str:
        return build_chunkd_status(NodeState(disk_id=disk_id, unused=unused, **known), None, config, 0).state

    assert [state(OLD), state(OLD, unused=True), state(NEW)] == ["starting", "new_disk", "ok"]


def test_disks_of_a_single_zone_accept_no_writes() -> None:
    disks = [Disk(bytes([number]), f"n{number}", zone, 1) for number, zone in enumerate("aabc")]

    def blocked(*up: int):
        found = [facts_of(ChunkdFacts, up=True, disk_id=f"{n:02x}", zone=disks[n].zone, state="ok") for n in up]
        return disk_shortage_finding(found, SpaceInfo(1, 1, 0, tuple(disks)), 3)

    assert blocked(0, 1) == ("unavailable", "only disks of the zone a accept new chunks; a write needs two zones")
    assert blocked(0, 2) is None


async def test_a_daemon_with_a_failed_disk_is_up_and_keeps_its_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failure_detector, "DOWN_S", 0.5)
    async with running_daemons(tmp_path) as w:
        w.files[0].fail = w.files[1].fail = True
        with pytest.raises(Unavailable):
            await w.store(random_bytes(100_000))
        await until(
            lambda: (
                not any(
                    not (node.status and node.status.errors and node.liveness == "down")
                    for node in w.nodes.status()[:2]
                )
            )
        )
        found = [build_chunkd_status(node, None, w.config, 0) for node in w.nodes.status()]
        assert (found[0].up, found[0].state, found[0].errors) == (True, "failed", 1)
        assert "the disk is broken" in found[0].reason
        assert disk_shortage_finding(found, None, 3) == (
            "unavailable",
            "1 chunk daemon has a working disk; a write needs 2",
        )
