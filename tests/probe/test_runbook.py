"""The commands of docs/runbook.md work as written, each after the fault that it is for."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.patience import patient
from tests.polling import block_until
from tests.probe.conftest import Http
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

PAGE = Path(__file__).parents[2] / "docs" / "runbook.md"
SIZES = (5_000, 300_000, 9_000_000)


def commands(title: str) -> list[str]:
    """The commands of a section, without those that only watch."""
    section = PAGE.read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    blocks = re.findall(r"```\n(.*?)```", section, re.DOTALL)
    return [line for block in blocks for line in block.splitlines() if "--watch" not in line]


class Site(LocalCluster):
    """A cluster with some objects, whose commands are run by a shell."""

    def fill(self) -> None:
        """Store the objects."""
        self.bodies = {f"k{size}": random_bytes(size) for size in SIZES}
        for key, body in self.bodies.items():
            assert Http(self.access())("PUT", f"/objects/{key}", body).status == 201

    def run(self, line: str) -> None:
        """Run a command of the page. Its folders are those of the test."""
        tools = Path(sys.executable).parent
        environment = os.environ | {"TRILITH_DIR": str(self.folder), "PATH": f"{tools}:{os.environ['PATH']}"}
        done = subprocess.run(
            line, shell=True, check=False, env=environment, cwd=self.folder, capture_output=True, text=True
        )
        assert done.returncode == 0, (line, done.stdout, done.stderr, self.logs())

    def wait_for_nodes(self, count: int) -> None:
        """Wait until the API knows so many chunk daemons, and all are up."""
        block_until(lambda: [node["up"] for node in self.status()["chunkds"]] == [True] * count, logs=self.logs)

    def wait_ok(self) -> None:
        """Wait until the cluster is ok, and check all objects."""
        block_until(lambda: self.status()["state"] == "ok", timeout_s=240, logs=self.logs)
        for key, body in self.bodies.items():
            assert Http(self.access())("GET", f"/objects/{key}").body == body


@contextmanager
def site(folder: Path, *options: str) -> Iterator[Site]:
    with Site(folder, *options) as running:
        running.fill()
        yield running


def lose_disk(cluster: Site, name: str) -> None:
    """Replace the disk of a running node by an empty folder, and wait until its process has ended."""
    (cluster.folder / name).rename(cluster.folder / f"lost-{name}")  # at once: the node may be writing to it
    (cluster.folder / name).mkdir()
    cluster.signal(name)  # a member notices at its next start
    block_until(
        lambda: f"{name} ended with code 78" in (cluster.folder / "run" / "supervisor.log").read_text(),
        logs=cluster.logs,
    )


@pytest.mark.guarantee
def test_a_lost_disk_is_replaced(folder: Path) -> None:
    with site(patient(folder)) as cluster:
        lose_disk(cluster, "chunk-2")
        for line in commands("A disk is lost"):
            cluster.run(line)
        cluster.wait_ok()
        cluster.run("trilith check")


def test_a_lost_node_is_removed_and_another_one_added(folder: Path) -> None:
    with site(folder, "--chunkds", "4") as cluster:
        lose_disk(cluster, "chunk-2")
        for line in commands("A disk is lost, and cannot be replaced in place"):
            cluster.run(line)
        cluster.wait_ok()
        cluster.wait_for_nodes(4)


def test_a_corrupt_member_is_replaced(folder: Path) -> None:
    with site(folder) as cluster:
        lose_disk(cluster, "meta-2")
        for line in commands("A member is corrupt, or its disk is lost"):
            cluster.run(line)
        cluster.wait_ok()


def test_a_lost_quorum_is_recovered_from_the_last_member(folder: Path) -> None:
    with site(patient(folder)) as cluster:
        block_until(lambda: len({member["applied"] for member in cluster.status()["members"]}) == 1)
        for name in ("meta-1", "meta-2"):
            lose_disk(cluster, name)
        for line in commands("The quorum is lost"):
            cluster.run(f"{line} --yes")
        cluster.wait_ok()


def test_a_full_cluster_gets_another_disk(folder: Path) -> None:
    with site(folder) as cluster:
        for line in commands("A disk is full"):
            cluster.run(line)
        cluster.wait_ok()
        cluster.wait_for_nodes(4)


def test_a_slow_node_is_drained_and_removed(folder: Path) -> None:
    with site(folder, "--chunkds", "4") as cluster:
        drain, remove = commands("A node is slow")
        cluster.run(drain)
        block_until(
            lambda: 0 in [node["draining"] for node in cluster.status()["chunkds"]], timeout_s=240, logs=cluster.logs
        )
        cluster.run(remove)
        cluster.wait_ok()
        cluster.wait_for_nodes(3)


def test_clients_switch_to_the_second_site_and_back(folder: Path) -> None:
    def call(cluster: Site, method: str, key: str, body: bytes | None = None) -> bytes:
        return Http(cluster.access())(method, f"/buckets/photos/objects/{key}", body).body

    def add_target(line: str, here: Site, there: Site) -> None:
        access = there.access()
        (here.folder / "secret.txt").write_text(access.secret_key)
        here.run(re.sub(r"https://[^/]+", access.endpoint, line).replace("ACCESS_KEY", access.access_key))

    wait, target, back = commands("Switch to the second site")
    with Site(patient(folder)) as first, Site(patient(folder.parent / "b")) as second:
        for cluster in (first, second):
            cluster.run("trilith bucket add photos && trilith bucket set photos --versioning")
        add_target(target.replace("add first", "add second"), first, second)
        first.run("trilith replication add photos second")
        call(first, "PUT", "k", b"before")
        first.run(wait)
        assert call(second, "GET", "k") == b"before"
        add_target(target, second, first)

        first.run("trilith process stop steward-1")  # the first site fails before it has sent these
        for key in ("k", "other"):
            call(first, "PUT", key, b"unsent")
        first.down()
        second.run(back)
        call(second, "PUT", "k", b"during")

        first.up()
        second.run(f"trilith target set first --url s3+{first.access().endpoint}/photos")  # it has another free port
        for line in commands("Switch back to the first site"):
            second.run(line)
        first.run(wait)
        for cluster in (first, second):
            assert (call(cluster, "GET", "k"), call(cluster, "GET", "other")) == (b"during", b"unsent")
