"""Chunk disks are replaced while the cluster runs, with the commands that its own messages propose."""

import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from tests.driver import Http, trilith
from tests.load import load_in_threads
from tests.polling import block_until, remove_in_use
from tests.replicas import Replica, replicas_on

pytestmark = pytest.mark.simulated

BODIES = {f"/objects/{size}": Random(size).randbytes(size) for size in (5_000, 300_000, 9_000_000)}


@pytest.fixture
def site(folder: Path) -> Iterator[LocalCluster]:
    """A cluster with the `BODIES`."""
    with LocalCluster(folder) as running:
        for path, body in BODIES.items():
            assert Http(running.access())("PUT", path, body).status == 201
        disks = [folder / node.name for node in running.config.chunkd]
        block_until(lambda: len({len(replicas_on(disk)) for disk in disks}) == 1)  # third replicas arrive late
        yield running


def check_objects(site: LocalCluster) -> None:
    for path, body in BODIES.items():
        reply = Http(site.access())("GET", path)
        assert (reply.status, reply.body == body) == (200, True)


def remove_disk(site: LocalCluster, name: str) -> str:
    """Replace the disk of a running daemon by an empty one; returns the line that the supervisor logs."""
    log = site.folder / "run" / "supervisor.log"
    before = log.stat().st_size
    remove_in_use(site.folder / name)
    (site.folder / name).mkdir()
    ends = f"{name} exited with code 78"
    return block_until(
        lambda: next((line for line in log.read_text()[before:].splitlines() if ends in line), ""), logs=site.log_tails
    )


def wait_for(site: LocalCluster, state: str) -> None:
    block_until(lambda: site.status()["state"] == state, logs=site.log_tails)


def run_proposed(message: str) -> subprocess.CompletedProcess[str]:
    """Run the first command in backquotes of a message, unchanged."""
    command = shlex.split(re.findall(r"`([^`]*)`", message)[0])
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


@contextmanager
def stopped(cluster: LocalCluster, name: str) -> Iterator[None]:
    """Stop a process while the context is open."""
    cluster.send_signal(name, signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.send_signal(name, signal.SIGCONT)


@contextmanager
def ok_only_with(site: LocalCluster, replicas: list[Replica]) -> Iterator[None]:
    """Check that the cluster does not report the state `ok` while one of the replicas is missing."""
    states: set[str] = set()

    def watch(_number: int) -> None:
        with suppress(TrilithError):
            status = site.status()
            states.add(status["state"])
            assert status["state"] != "ok" or all(replica.exists() for replica in replicas), status

    with load_in_threads(watch, pause_s=0.05):
        yield
    assert "degraded" in states


def test_replacing_all_disks_one_after_another_loses_nothing(site: LocalCluster) -> None:
    for name in ("chunk-1", "chunk-2", "chunk-3"):
        replicas = replicas_on(site.folder / name)
        assert replicas
        reason = remove_disk(site, name)
        wait_for(site, "degraded")
        with ok_only_with(site, replicas):
            done = run_proposed(reason)
            assert done.returncode == 0, done
            assert f"{name} is on disk" in done.stdout
            wait_for(site, "ok")
        checked = site.run_command("backup", "check", str(site.folder))
        assert "fewer replicas" not in checked.stderr
        trilith("status", site.folder)
        check_objects(site)


def test_a_disk_with_the_last_valid_replicas_is_not_replaced(site: LocalCluster) -> None:
    with stopped(site, "steward-1"):  # it would restore the replicas
        assert run_proposed(remove_disk(site, "chunk-1")).returncode == 0
        assert run_proposed(remove_disk(site, "chunk-2")).returncode == 0
        kept = site.folder / "kept-3"
        shutil.copytree(site.folder / "chunk-3", kept)
        reason = remove_disk(site, "chunk-3")
        refused = run_proposed(reason)
        assert refused.returncode == CommandExit.REFUSED
        assert "LastCopies: 3 objects" in refused.stderr
        assert os.listdir(site.folder / "chunk-3") == []

        assert "run this command again if chunk-3 does not start automatically" in refused.stderr
        kept.rename(site.folder / "chunk-3")
        block_until(lambda: all(one["state"] == "ok" for one in site.status()["chunkds"]), logs=site.log_tails)
        site.run_command("process", "stop", "chunk-3", "--dir", str(site.folder))
        back = run_proposed(reason)
        assert (back.returncode, "is running again on its previous disk" in back.stdout) == (0, True), back
        check_objects(site)
        assert run_proposed(refused.stderr).returncode == 0
        block_until(
            lambda: site.status()["reasons"],
            lambda reasons: [one.partition(";")[0] for one in reasons] == ["steward-1 is down"],
        )
    wait_for(site, "ok")


def test_a_returned_old_disk_is_used_only_after_the_operator_accepts_it(site: LocalCluster) -> None:
    kept = site.folder / "kept-1"
    shutil.copytree(site.folder / "chunk-1", kept)
    assert run_proposed(remove_disk(site, "chunk-1")).returncode == 0
    (site.folder / "chunk-1").rename(site.folder / "newer")
    kept.rename(site.folder / "chunk-1")
    site.send_signal("chunk-1")
    [daemon] = block_until(
        lambda: [one for one in site.status()["chunkds"] if one["state"] == "new_disk"], logs=site.log_tails
    )
    assert site.status()["state"] == "degraded"
    done = run_proposed(daemon["reason"])
    assert done.returncode == 0, done
    wait_for(site, "ok")
    checked = site.run_command("backup", "check", str(site.folder))
    assert "fewer replicas" not in checked.stderr
    check_objects(site)
