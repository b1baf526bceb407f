"""The steward process: it deletes unreferenced chunks from the disks, also after it was killed."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.config import FILE_NAME, dump
from cluster.exit_codes import RoleExit
from cluster.local.supervisor import role_command
from tests.driver import Http
from tests.long_timeouts import init_cluster, steward_stopped
from tests.polling import block_until
from tests.probe.conftest import status_text
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe


@pytest.fixture(scope="module")
def cluster(short_folder: Path) -> Iterator[LocalCluster]:
    """A cluster that deletes unreferenced chunks after two seconds, and keeps no trash."""
    with LocalCluster(init_cluster(short_folder, horizon_s=2, trash_s=0)) as made:
        yield made


def files(cluster: LocalCluster) -> list[Path]:
    """The chunk files and packs on the chunk disks."""
    folders = [cluster.folder / node.directory for node in cluster.config.chunkd]
    found = [Path(place, name) for folder in folders for place, _, names in os.walk(folder) for name in names]
    return [
        path for path in found if path.name not in ("format", "format.copy", "scrub") and "mirrors" not in path.parts
    ]


def put_and_delete(cluster: LocalCluster, key: str) -> None:
    """Store an object of several chunks and delete it."""
    http = Http(cluster.access())
    assert http("PUT", f"/objects/{key}", random_bytes(20_000_000)).status == 201
    assert len(files(cluster)) >= 6
    assert http("DELETE", f"/objects/{key}").status == 204


def rounds(cluster: LocalCluster) -> list[dict[str, object]]:
    """The steward's log entries of finished rounds."""
    lines = (cluster.folder / "run" / "steward-1.log").read_text().splitlines()
    return [entry for line in lines if (entry := json.loads(line))["event"] == "gc_round_done"]


@pytest.mark.guarantee
def test_chunks_of_deleted_objects_are_deleted_from_the_disks(cluster: LocalCluster) -> None:
    http = Http(cluster.access())
    kept = random_bytes(100_000)
    with steward_stopped(cluster):
        assert http("PUT", "/objects/kept", kept).status == 201
        put_and_delete(cluster, "deleted")
    block_until(lambda: len(files(cluster)) == 3, logs=cluster.log_tails)
    assert http("GET", "/objects/kept").body == kept
    assert http("DELETE", "/objects/kept").status == 204
    block_until(lambda: files(cluster) == [], logs=cluster.log_tails)
    block_until(lambda: sum(entry["references"] for entry in rounds(cluster)), lambda removed: removed == 3 + 1)
    assert "steward-1  running" in status_text(cluster)


@pytest.mark.simulated
def test_a_killed_steward_is_restarted_and_continues(cluster: LocalCluster) -> None:
    before = cluster.send_signal("steward-1")
    put_and_delete(cluster, "again")
    block_until(lambda: cluster.pid("steward-1") not in (None, before), logs=cluster.log_tails)
    block_until(lambda: files(cluster) == [], logs=cluster.log_tails)
    assert "steward-1 was killed by SIGKILL; restarting it" in (cluster.folder / "run" / "supervisor.out").read_text()


def test_a_start_without_a_steward_warns_that_nothing_frees_disk_space(cluster: LocalCluster) -> None:
    cluster.down()
    file = cluster.folder / FILE_NAME
    text = file.read_text()
    file.write_text(dump(msgspec.structs.replace(cluster.config, steward=())))
    cluster.up()
    assert cluster.status()["state"] == "ok"
    assert cluster.pid("steward-1") is None
    output = (cluster.folder / "run" / "supervisor.out").read_text()
    assert "nothing frees disk space; add a section [[steward]]" in output
    cluster.down()
    file.write_text(text)
    cluster.up()
    block_until(lambda: cluster.pid("steward-1") is not None, logs=cluster.log_tails)


@pytest.mark.parametrize(("node", "message"), [("api-1", "is not a steward"), ("steward-9", "no node is called")])
def test_only_a_configured_steward_starts(cluster: LocalCluster, node: str, message: str) -> None:
    command = role_command("api.steward", cluster.folder / FILE_NAME, node)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == RoleExit.CONFIG
    assert message in done.stderr
