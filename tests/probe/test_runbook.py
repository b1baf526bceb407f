"""The commands of docs/run/troubleshooting.md work as written, each after the fault that it is for."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.driver import Http, trilith
from tests.long_timeouts import init_cluster
from tests.manual import runs, steps, words
from tests.polling import block_until

pytestmark = pytest.mark.probe

FAULTS, SECOND_SITE = "docs/run/troubleshooting.md", "docs/protect/second-site.md"
BODIES = {f"/objects/{size}": Random(size).randbytes(size) for size in (5_000, 300_000, 9_000_000)}


def commands(title: str, page: str = FAULTS) -> list[str]:
    return [step.command for step in steps(page, title)]


def run(cluster: LocalCluster, line: str, replace: dict[str, object] | None = None) -> None:
    """Run a command of the page on the test's folders, and answer its question with yes."""
    program, *arguments = words(line, {"$TRILITH_DIR": cluster.folder, **(replace or {})})
    assert program == "trilith"
    trilith(*arguments, input="y\n", env={"TRILITH_DIR": str(cluster.folder)})


def wait_for_nodes(cluster: LocalCluster, count: int) -> None:
    """Wait until the API knows this many chunk daemons, and all are up."""
    block_until(lambda: [node["up"] for node in cluster.status()["chunkds"]] == [True] * count, logs=cluster.log_tails)


def wait_ok(cluster: LocalCluster) -> None:
    """Wait until the cluster is ok, and check all objects."""
    block_until(lambda: cluster.status()["state"] == "ok", timeout_s=240, logs=cluster.log_tails)
    for path, body in BODIES.items():
        assert Http(cluster.access())("GET", path).body == body


@contextmanager
def filled(folder: Path, *options: str) -> Iterator[LocalCluster]:
    with LocalCluster(folder, *options) as cluster:
        for path, body in BODIES.items():
            assert Http(cluster.access())("PUT", path, body).status == 201
        yield cluster


def lose_disk(cluster: LocalCluster, name: str) -> None:
    """Replace the disk of a running node by an empty folder, and wait until its process has ended."""
    (cluster.folder / name).rename(cluster.folder / f"lost-{name}")  # at once: the node may be writing to it
    (cluster.folder / name).mkdir()
    cluster.send_signal(name)  # a member notices at its next start
    block_until(
        lambda: f"{name} exited with code 78" in (cluster.folder / "run" / "supervisor.log").read_text(),
        logs=cluster.log_tails,
    )


@pytest.mark.guarantee
@runs(FAULTS, "A disk is lost")
def test_a_lost_disk_is_replaced(folder: Path) -> None:
    with filled(init_cluster(folder)) as cluster:
        lose_disk(cluster, "chunk-2")
        for line in commands("A disk is lost"):
            run(cluster, line)
        wait_ok(cluster)
        run(cluster, "trilith check")


@pytest.mark.simulated
@runs(FAULTS, "A disk is lost, and cannot be replaced in place")
def test_a_lost_node_is_removed_and_another_one_added(folder: Path) -> None:
    with filled(folder, "--chunkds", "4") as cluster:
        lose_disk(cluster, "chunk-2")
        for line in commands("A disk is lost, and cannot be replaced in place"):
            run(cluster, line)
        wait_ok(cluster)
        wait_for_nodes(cluster, 4)


@pytest.mark.simulated
@runs(FAULTS, "A member is corrupt, or its disk is lost")
def test_a_corrupt_member_is_replaced(folder: Path) -> None:
    with filled(folder) as cluster:
        lose_disk(cluster, "meta-2")
        for line in commands("A member is corrupt, or its disk is lost"):
            run(cluster, line)
        wait_ok(cluster)


@pytest.mark.simulated
@runs(FAULTS, "The quorum is lost")
def test_a_lost_quorum_is_recovered_from_the_last_member(folder: Path) -> None:
    with filled(init_cluster(folder)) as cluster:
        block_until(lambda: len({member["applied"] for member in cluster.status()["members"]}) == 1)
        for name in ("meta-1", "meta-2"):
            lose_disk(cluster, name)
        for line in commands("The quorum is lost"):
            run(cluster, line)
        wait_ok(cluster)


@pytest.mark.simulated
@runs(FAULTS, "A disk is full")
def test_a_full_cluster_gets_another_disk(folder: Path) -> None:
    with filled(folder) as cluster:
        for line in commands("A disk is full"):
            run(cluster, line)
        wait_ok(cluster)
        wait_for_nodes(cluster, 4)


@pytest.mark.simulated
def test_a_slow_node_is_drained_and_removed(folder: Path) -> None:
    with filled(folder, "--chunkds", "4") as cluster:
        drain, _watch, remove = commands("A node is slow")
        run(cluster, drain)
        block_until(
            lambda: 0 in [node["draining"] for node in cluster.status()["chunkds"]],
            timeout_s=240,
            logs=cluster.log_tails,
        )
        run(cluster, remove)
        wait_ok(cluster)
        wait_for_nodes(cluster, 3)


@pytest.mark.simulated
@runs(SECOND_SITE, "Switch to the second site", "Switch back to the first site")
def test_clients_switch_to_the_second_site_and_back(folder: Path) -> None:
    def call(cluster: LocalCluster, method: str, key: str, body: bytes | None = None) -> bytes:
        return Http(cluster.access())(method, f"/buckets/photos/objects/{key}", body).body

    def add_target(line: str, here: LocalCluster, there: LocalCluster) -> None:
        access = there.access()
        (secret := here.folder / "secret.txt").write_text(access.secret_key)
        replace = {"https://s3.first.example:9000": access.endpoint, "ACCESS_KEY": access.access_key}
        run(here, line, replace | {secret.name: secret})

    wait, target, back = commands("Switch to the second site", SECOND_SITE)
    with LocalCluster(init_cluster(folder)) as first, LocalCluster(init_cluster(folder.parent / "b")) as second:
        for cluster in (first, second):
            run(cluster, "trilith bucket add photos")
            run(cluster, "trilith bucket set photos --versioning")
        add_target(target.replace("add first", "add second"), first, second)
        run(first, "trilith replication add photos second")
        call(first, "PUT", "k", b"before")
        run(first, wait)
        assert call(second, "GET", "k") == b"before"
        add_target(target, second, first)

        run(first, "trilith process stop steward-1")  # the first site fails before it has sent these
        for key in ("k", "other"):
            call(first, "PUT", key, b"unsent")
        first.down()
        run(second, back)
        call(second, "PUT", "k", b"during")

        first.up()
        run(second, f"trilith target set first --url s3+{first.access().endpoint}/photos")  # it has another free port
        for line in commands("Switch back to the first site", SECOND_SITE):
            run(second, line)
        run(first, "trilith replication verify photos --repair")  # sends the version that has lost to `during`
        run(first, wait)
        for cluster in (first, second):
            assert (call(cluster, "GET", "k"), call(cluster, "GET", "other")) == (b"during", b"unsent")
