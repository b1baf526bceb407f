"""`trilith chaos measure disks`, and how processes follow many daemons without polling all of them all the time."""

import json

import pytest
import trio
from click.testing import CliRunner

from api.steward.process import run_maintenance_workers
from chaos.__main__ import main
from chaos.sim.many_disks import SCHEME, ManyDisksCluster, run_on_simulated_cluster
from chunkd.protocol.failure_detector import DOWN_S, SUSPECT_S
from chunkd.protocol.poll_schedule import POLLS_MAX
from cluster.placement import rank_disks
from metaraft.protocol.commands.disks import ChangeDisk

DISKS = 4 * POLLS_MAX


@pytest.mark.exhaustive
def test_only_the_steward_polls_more_with_more_disks(tmp_path):
    options = ["--disks", "20,40", "--objects", "20", "--json", str(tmp_path / "report")]
    done = CliRunner().invoke(main, ["measure", "disks", *options])
    assert done.exit_code == 0, done.output
    few, many = ({cost["work"]: cost for cost in costs} for costs in json.loads((tmp_path / "report").read_text()))
    assert 0 < many["idle API process"]["calls"] <= POLLS_MAX
    assert many["idle API process"]["metadata_bytes"] < 1.2 * few["idle API process"]["metadata_bytes"]
    assert many["idle steward"]["calls"] > 35


def state_of(nodes, name):
    return next(state for state in nodes.status() if state.name == name)


def test_each_daemon_has_its_turn_and_counts_as_up_meanwhile():
    async def play(site: ManyDisksCluster):
        async with site.start_process("api") as (_, nodes, _):
            for daemon in site.daemons.values():
                daemon.disk.replicas[b"chunk"] = True
            await trio.sleep(DISKS / POLLS_MAX + 3)
            assert {state.status.chunks for state in nodes.status()} == {1}
            for _ in range(20):
                await trio.sleep(0.7)
                assert {(state.liveness, state.silent) for state in nodes.status()} == {("up", False)}

    run_on_simulated_cluster(DISKS, play)


def test_the_status_gets_the_present_state_of_all_daemons_even_if_one_hangs():
    async def play(site: ManyDisksCluster):
        async with site.start_process("api") as (_, nodes, _):
            for daemon in site.daemons.values():
                daemon.disk.replicas[b"chunk"] = True
            await trio.sleep(1.1)
            hung = next(state.name for state in nodes.status() if not state.status.chunks)
            site.daemons[hung].paused_until = float("inf")
            began = trio.current_time()
            await nodes.polls.poll_skipped_daemons()
            assert trio.current_time() <= began + 1
            assert [state.name for state in nodes.status() if not state.status.chunks] == [hung]
            await trio.sleep(SUSPECT_S)
            assert [state.name for state in nodes.status() if state.liveness != "up"] == [hung]

    run_on_simulated_cluster(DISKS, play)


def test_a_daemon_that_restarts_or_fails_a_request_is_polled_without_its_turn():
    async def play(site: ManyDisksCluster):
        async with site.start_process("api") as (_, nodes, _):
            for name in ("node1", "node30", "node60"):
                daemon = site.daemons[name]
                daemon.start()
                await trio.sleep(1.5)
                assert state_of(nodes, name).status.boot == daemon.seen.boot
                await trio.sleep(1)
                daemon.failed = True
                nodes.back_off_from_daemon(nodes.node(daemon.disk.disk_id))
                await trio.sleep(1.5)
                assert state_of(nodes, name).status.state == "failed"

    run_on_simulated_cluster(DISKS, play)


@pytest.mark.exhaustive
def test_a_process_learns_from_the_steward_that_a_daemon_hangs(monkeypatch):
    async def play(site: ManyDisksCluster):
        async with (
            site.start_process("api") as (_, nodes, _),
            site.start_process("steward") as (meta, watched, nursery),
        ):
            nursery.start_soon(run_maintenance_workers, site.world.config, "steward", meta, watched)
            monkeypatch.setattr("chunkd.protocol.poll_schedule.POLLS_MAX", 0)  # no turn comes
            await trio.sleep(3)
            site.daemons["node7"].paused_until = float("inf")
            await trio.sleep(DOWN_S + SUSPECT_S + 4)
            assert [state.name for state in nodes.status() if state.liveness != "up"] == ["node7"]

    run_on_simulated_cluster(DISKS, play)


def test_the_best_disks_for_a_chunk_begin_the_order_of_all_that_are_up():
    async def play(site: ManyDisksCluster):
        async with site.start_process("api") as (meta, nodes, _):
            site.daemons["node3"].stop()
            await meta.commit(
                ChangeDisk(site.daemons["node4"].disk.disk_id, weight=0), deadline=trio.current_time() + 5
            )
            space = await nodes.space.read(since=trio.current_time())
            assert [disk.node for disk in space.disks if not disk.weight] == ["node4"]
            up, lengths = [disk for disk in space.disks if disk.node != "node3"], set()
            for number in range(100):
                best = [node.name for node in nodes.candidate_daemons_for_write(bytes([number]), space, count=8)]
                assert best == [disk.node for disk in rank_disks(bytes([number]), up)][: len(best)]
                lengths.add(len(best))
            assert lengths == {8, DISKS - 2}
            for disk_id in nodes.write_targets(space).disks_across_zones(0)[:-10]:
                site.daemons[nodes.node(disk_id).name].stop()
            assert nodes.too_few_disks_error(space, SCHEME) is None

    run_on_simulated_cluster(DISKS, play)
