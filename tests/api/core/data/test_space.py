"""The view of the space: its deadlines; and which disk a chunk daemon is on, where configuration, metadata and daemon
differ."""

import pytest
import trio
from trio.testing import MockClock

from api.core.data.space import SpaceView, disks_of_node, is_disk_in_use, may_register_disk_automatically
from cluster.config import FORMAT, Config
from cluster.errors import Unavailable
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.model import Disk, SpaceInfo
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.chunks import SpaceFound
from metaraft.protocol.results import Result

CONFIG = Config(format=FORMAT, cluster_id="0" * 32)
FIRST, SECOND, THIRD, OTHER = (bytes([number]) * 16 for number in range(4))


class Leaderless:
    """Metadata without a quorum until `has_quorum` is set."""

    def __init__(self) -> None:
        self.has_quorum = False

    async def read(self, query: Query, *, deadline: float, trace_id: str = "") -> QueryResult:
        if self.has_quorum:
            return SpaceFound(SpaceInfo(0, 7, 0, ()))
        await trio.sleep_until(deadline)
        raise Unavailable("NoQuorum", "no leader answered before the deadline")

    async def commit(self, command: Command, *, deadline: float, trace_id: str = "") -> Result:
        raise AssertionError("the view writes nothing")


async def test_all_waiting_readers_are_refused_within_the_deadline_of_one(autojump_clock: MockClock) -> None:
    meta = Leaderless()
    view = SpaceView(meta, CONFIG)
    refused: list[float] = []

    async def read(after: float) -> None:
        await trio.sleep(after)
        began = trio.current_time()
        with pytest.raises(Unavailable, match="before the deadline"):
            await view.read()
        refused.append(trio.current_time() - began)

    async with trio.open_nursery() as nursery:
        for number in range(16):
            nursery.start_soon(read, number / 8)
    assert len(refused) == 16
    assert max(refused) < CONFIG.timings.metadata_deadline_s
    meta.has_quorum = True
    assert (await view.read()).revision == 7


def info(*disks: Disk) -> SpaceInfo:
    return SpaceInfo(1, 1, 0, disks)


def disk(disk_id: bytes, node: str = "n1", *, removed: bool = False) -> Disk:
    return Disk(disk_id, node, "z", 1, "removed" if removed else "active")


def test_a_node_has_the_disk_of_the_configuration_until_that_is_replaced() -> None:
    first, second = disk(FIRST), disk(SECOND)
    assert disks_of_node(info(first, disk(OTHER, "n2")), "n1", FIRST) == [first]
    assert disks_of_node(info(disk(FIRST, removed=True), second, disk(OTHER, "n2")), "n1", FIRST) == [second]
    assert disks_of_node(info(), "n1", FIRST) == []


def test_a_disk_adopted_under_another_name_stays_that_of_the_configuration() -> None:
    adopted = disk(FIRST, "old-name")
    assert disks_of_node(info(adopted, disk(OTHER, "n1")), "n1", FIRST) == [adopted]


def test_a_disk_is_registered_without_an_operator_only_if_it_replaces_none() -> None:
    assert may_register_disk_automatically(info(), "n1", FIRST, FIRST)
    assert may_register_disk_automatically(info(disk(OTHER, "n2")), "n1", FIRST, SECOND)
    assert may_register_disk_automatically(info(disk(OTHER, "n1")), "n1", FIRST, FIRST)
    assert not may_register_disk_automatically(info(disk(FIRST)), "n1", FIRST, SECOND)
    assert not may_register_disk_automatically(info(disk(FIRST, removed=True), disk(SECOND)), "n1", FIRST, THIRD)
    assert not may_register_disk_automatically(info(disk(SECOND)), "n1", FIRST, THIRD)


def test_a_disk_that_was_replaced_is_not_in_use() -> None:
    known = info(disk(FIRST, removed=True), disk(SECOND))
    assert not is_disk_in_use(known, FIRST)
    assert is_disk_in_use(known, SECOND)
    assert not is_disk_in_use(known, THIRD)
