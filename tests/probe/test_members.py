"""`trilith member` on a whole cluster over TCP under load: a lost member is replaced at another port, and leadership is
transferred to it."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.local.create import ClusterOptions
from cluster.ports import free_loopback_ports
from tests.driver import Http
from tests.load import load_in_threads
from tests.long_timeouts import init_cluster
from tests.polling import block_until
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe


@contextmanager
def storing(access: ConnectionSettings) -> Iterator[list[str]]:
    """Store objects while the context is open; yields the keys of those that were acknowledged."""
    stored: list[str] = []
    http = Http(access)

    def store(number: int) -> None:
        if http("PUT", f"/objects/{number}", b"%d" % number).status in (200, 201):
            stored.append(str(number))

    with load_in_threads(store, pause_s=0.05):
        yield stored


@pytest.mark.guarantee
def test_a_lost_member_is_replaced_at_another_port_while_objects_are_stored(tmp_path: Path) -> None:
    with LocalCluster(init_cluster(tmp_path / "c", ClusterOptions(transport="tcp"))) as cluster:
        folder = ["--dir", str(cluster.folder)]
        config = cluster.config
        with storing(cluster.access()) as stored:
            config.path(config.member[1].directory).rename(tmp_path / "lost")  # at once: the member is writing to it
            assert cluster.send_signal("meta-2")
            [port] = free_loopback_ports(1)
            moved = f"tcp:127.0.0.1:{port}"
            cluster.run_command("member", "replace", "meta-2", "--socket", moved, "--yes", *folder)
            cluster.run_command("member", "move-leader", "meta-2", *folder)
            block_until(lambda: len(stored) > 10, logs=cluster.log_tails)
        block_until(cluster.are_all_nodes_up, logs=cluster.log_tails)
        members = block_until(  # a member that responds late counts as unreachable
            lambda: json.loads(cluster.run_command("member", "list", *folder, "--json").stdout),
            lambda found: all(one["role"] != "unreachable" and one["state"] != "unknown" for one in found),
        )
        assert [member["state"] for member in members] == ["voter"] * 3
        assert (members[1]["role"], members[1]["address"]) == ("leader", moved)
        http = Http(cluster.access())
        for key in stored:
            assert http("GET", f"/objects/{key}").body == key.encode()
        refused = cluster.run_command("member", "replace", "chunk-1", "--yes", *folder, check=False)
        assert "WrongRole" in refused.stderr


@pytest.mark.simulated
def test_one_member_grows_to_three_and_shrinks_again_while_objects_are_stored(tmp_path: Path) -> None:
    with LocalCluster(init_cluster(tmp_path / "c", ClusterOptions(members=1))) as cluster:
        folder = ["--dir", str(cluster.folder)]

        def states() -> dict[str, str]:
            members = json.loads(cluster.run_command("member", "list", *folder, "--json").stdout)
            return {member["name"]: member["state"] for member in members}

        with storing(cluster.access()) as stored:
            cluster.run_command("member", "add", *folder)
            assert states() == {"meta-1": "voter", "meta-2": "joining"}
            assert (
                "meta-2 will vote together with the next" in cluster.run_command("status", *folder, check=False).stdout
            )
            assert "3 members vote, of which 1 may fail" in cluster.run_command("member", "add", *folder).stderr
            cluster.run_command("member", "remove", "meta-1", "--yes", *folder)
            assert (
                "2 members vote, which tolerates no more" in cluster.run_command("status", *folder, check=False).stdout
            )
            cluster.run_command("member", "remove", "meta-2", "--yes", *folder)
            before = len(stored)
            block_until(lambda: len(stored) > before + 10, logs=cluster.log_tails)
        assert "LastMember" in cluster.run_command("member", "remove", "meta-3", "--yes", *folder, check=False).stderr
    with LocalCluster(cluster.folder) as cluster:
        assert states() == {"meta-3": "voter"}
        http = Http(cluster.access())
        for key in stored:
            assert http("GET", f"/objects/{key}").body == key.encode()
