"""The chunk daemons as an API process sees them: registration, states, and the order in which they are used."""

from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
import trio.testing

from chunkd.protocol import slow_detector
from chunkd.protocol.latency import LatencyEstimate
from cluster.config import parse_address
from cluster.errors import Unavailable
from metaraft.protocol.model import Disk, Replicated
from tests.api.chunk_daemons import ChunkDaemons, all_returned, replace_put, running_daemons
from tests.api.whole_cluster import running_cluster
from tests.polling import TIMEOUT_S, until
from tests.seeded import random_bytes


async def all_polled(w: ChunkDaemons) -> None:
    """Wait for the status of every node that is up."""
    await until(lambda: not any(state.connected and state.status is None for state in w.nodes.status()))


async def test_disks_of_the_configuration_are_registered_up_or_not(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[]) as w:
        assert [disk.node for disk in sorted(w.meta.disks.values(), key=lambda d: d.node)] == ["n1", "n2", "n3"]
        assert w.nodes.up() == []
        assert {state.status for state in w.nodes.status()} == {None}


async def test_disks_are_registered_with_their_addresses() -> None:
    """Else a process that starts while `trilith disk add` runs would remove the address, by which others find it."""
    async with running_cluster(chunkds=2) as cluster:
        info = await cluster.apps.nodes.space.read(since=trio.current_time())
        listening = {str(parse_address(node.listen, cluster.config.base)) for node in cluster.config.chunkd}
        assert {disk.address for disk in info.disks} == listening


async def test_the_metadata_wins_over_the_configuration_of_a_disk(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        client = w.clients[1]
        draining = Disk(client.disk_id, "n2", "elsewhere", 7, "draining")
        w.meta.disks[client.disk_id] = draining
        await w.stop(1)
        await w.start(1)
        info = await w.nodes.space.read(since=trio.current_time())
        order = w.nodes.candidate_daemons_for_write(bytes(32), info)
        assert {node.name for node in order} == {"n1", "n3"}
        assert w.nodes.too_few_disks_error(info, Replicated(3)) is None
        assert w.nodes.too_few_disks_error(info, Replicated(5)) is not None
        assert w.meta.disks[client.disk_id] == draining


async def test_a_daemon_that_has_started_gets_the_present_revision(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        await all_polled(w)
        found = await w.store(random_bytes(100_000))
        for _ in range(2):
            w.meta.revision += 10
            await w.stop(0)
            await w.start(0)
            with trio.fail_after(60):
                kept = None
                while kept is None:  # refused until it has the revision, and kept then: that stands for its `seen`
                    with suppress(Unavailable):
                        deadline = trio.current_time() + 5
                        kept = await w.clients[0].delete(list(found.holders), w.meta.revision, deadline=deadline)
            assert kept == [False]


async def test_the_status_has_the_last_one_of_each_daemon(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[0]) as w:
        await all_polled(w)
        first, second, _ = w.nodes.status()
        assert first.connected
        assert first.registered
        assert first.status is not None
        assert (first.status.name, first.status.state, first.status.chunks) == ("n1", "ok", 0)
        assert (second.connected, second.registered, second.status) == (False, True, None)


async def test_a_node_that_failed_comes_last_for_a_while(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        info = await w.nodes.space.read()
        names = [bytes([number]) * 32 for number in range(20)]
        firsts = {w.nodes.candidate_daemons_for_write(name, info)[0].name for name in names}
        assert firsts == {"n1", "n2", "n3"}
        w.nodes.back_off_from_daemon(w.clients[0])
        assert {w.nodes.candidate_daemons_for_write(name, info)[-1].name for name in names} == {"n1"}
        assert all(len(w.nodes.candidate_daemons_for_write(name, info)) == 3 for name in names)


async def test_a_node_whose_puts_are_slow_comes_last(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slow_detector, "SLOW_EXTRA_S_MIN", 0.0)
    async with running_daemons(tmp_path) as w:
        put = w.clients[0].put

        async def put_slowly(*arguments: Any, **options: Any) -> None:
            began = trio.current_time()
            await put(*arguments, **options)
            await trio.sleep(min(3.0, 10 * (trio.current_time() - began)))

        replace_put(monkeypatch, w.clients[0], put_slowly)
        info = await w.nodes.space.read()
        with trio.fail_after(TIMEOUT_S):
            while {
                w.nodes.candidate_daemons_for_write(bytes([number]) * 32, info)[-1].name for number in range(20)
            } != {"n1"}:
                await w.store(random_bytes(300_000))
                await all_returned(w)


async def test_reads_go_to_fast_idle_nodes_first_and_to_those_that_are_down_last(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[0, 1]) as w:
        holders = [client.disk_id for client in w.clients]
        assert {w.nodes.candidate_daemons_for_read(holders)[2].name for _ in range(20)} == {"n3"}
        assert {w.nodes.candidate_daemons_for_read(holders)[0].name for _ in range(50)} == {"n1", "n2"}
        with w.nodes.track_read(w.clients[0]):
            assert {w.nodes.candidate_daemons_for_read(holders)[0].name for _ in range(20)} == {"n2"}
        for _ in range(10):
            with w.nodes.track_read(w.clients[1]) as latency:
                latency.add(0.5)
        assert {w.nodes.candidate_daemons_for_read(holders)[0].name for _ in range(20)} == {"n1"}
        assert w.nodes.candidate_daemons_for_read([b"unknown", holders[1]]) == [w.clients[1]]
        w.nodes.back_off_from_daemon(w.clients[0])
        assert {w.nodes.candidate_daemons_for_read(holders)[0].name for _ in range(20)} == {"n2"}


async def test_reads_prefer_the_cached_replica_unless_its_node_is_slow_or_down(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[0, 1]) as w:
        holders = [client.disk_id for client in w.clients]
        with w.nodes.track_read(w.clients[0]) as latency:
            assert w.nodes.candidate_daemons_for_read(holders, holders[0])[0].name == "n1"
            latency.add(2.0)
        assert w.nodes.candidate_daemons_for_read(holders, holders[0])[0].name == "n2"
        assert w.nodes.candidate_daemons_for_read(holders, holders[2])[-1].name == "n3"


async def test_a_latency_estimate_decays(autojump_clock: trio.testing.MockClock) -> None:
    slow, idle = LatencyEstimate(32), LatencyEstimate(32)
    slow.add(1.0)
    assert slow.expected_wait_s(trio.current_time()) > 100 * idle.expected_wait_s(trio.current_time())
    autojump_clock.jump(100.0)
    assert slow.expected_wait_s(trio.current_time()) == idle.expected_wait_s(trio.current_time())


async def test_concurrent_readers_of_the_space_share_one_query(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, up=[], space_age_s=60.0) as w:
        before = w.meta.space_reads
        now = trio.current_time()

        async def read() -> None:
            assert (await w.nodes.space.read(since=now)).revision == w.meta.revision

        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(read)
        assert w.meta.space_reads - before == 1


async def test_a_replacement_disk_is_used_once_it_is_registered(tmp_path: Path) -> None:
    async with running_daemons(tmp_path) as w:
        old, new = w.clients[0].disk_id, b"an empty disk..."
        await w.stop(0)
        w.replace_disk(0, new)
        await w.start(0)
        await until(lambda: (status := w.nodes.status()[0].status) is not None and status.disk_id == new)
        info = await w.nodes.space.read(since=trio.current_time())
        assert {node.name for node in w.nodes.candidate_daemons_for_write(bytes(32), info)} == {"n2", "n3"}
        assert w.nodes.status()[0].disk_id == old
        assert new not in w.meta.disks

        w.meta.disks[old] = msgspec.structs.replace(w.meta.disks[old], state="removed")
        w.meta.disks[new] = Disk(new, "n1", "z", 1)
        await until(lambda: w.nodes.status()[0].disk_id == new and w.nodes.status()[0].connected)
        found = await w.store(random_bytes(100_000))
        await until(lambda: new in next(iter(w.meta.chunks.values())).holders)
        assert all(old not in holders for holders in found.holders.values())


async def test_daemons_that_are_not_configured_are_found_by_their_disks_and_dropped_when_removed(
    tmp_path: Path,
) -> None:
    async with running_daemons(tmp_path, nodes=4, configured=3, space_age_s=0.0) as w:
        assert [state.name for state in w.nodes.status()] == ["n1", "n2", "n3"]
        added = w.config.chunkd[3]
        disk = Disk(w.clients[3].disk_id, added.name, "far", 100, address=added.listen)
        w.meta.disks[b"unreachable"] = Disk(b"unreachable", "n9", "far", 1, address="nowhere")
        w.meta.disks[disk.disk_id] = msgspec.structs.replace(disk, address=f"{added.listen}-old")
        await until(lambda: w.nodes.node(disk.disk_id))
        w.meta.disks[disk.disk_id] = disk  # it has moved
        await until(lambda: len(w.nodes.up()) >= 4)
        state = w.nodes.status()[3]
        assert (state.name, state.zone, state.registered) == ("n4", "far", True)
        info = await w.nodes.space.read(since=trio.current_time())
        assert "n4" in {node.name for node in w.nodes.candidate_daemons_for_write(bytes(32), info)}

        w.meta.disks[disk.disk_id] = msgspec.structs.replace(disk, state="removed")
        await until(lambda: len(w.nodes.status()) <= 3)
        assert w.nodes.node(disk.disk_id) is None


async def test_a_configured_daemon_is_dropped_when_its_disk_is_removed_and_returns_with_it(tmp_path: Path) -> None:
    async with running_daemons(tmp_path, space_age_s=0.0) as w:
        disk = w.meta.disks[w.clients[2].disk_id]
        for _ in range(2):
            w.meta.disks[disk.disk_id] = msgspec.structs.replace(disk, state="removed")
            await until(lambda: len(w.nodes.status()) <= 2)
            w.meta.disks[disk.disk_id] = disk
            await until(lambda: len(w.nodes.up()) >= 3)
            assert w.nodes.status()[2].name == "n3"
