"""Chunk disks are replaced while the cluster runs, with the commands that its own messages propose."""

import hashlib
import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.errors import TrilithError
from cluster.exit_codes import CommandExit
from tests.load import load_in_threads
from tests.polling import block_until, remove_in_use
from tests.probe.conftest import Http
from tests.replicas import Replica, replicas_on
from tests.seeded import random_bytes

pytestmark = pytest.mark.simulated

SIZES = (5_000, 300_000, 9_000_000)


class Site(LocalCluster):
    """A cluster with some objects, whose disks can be removed."""

    def fill(self) -> None:
        """Store the objects."""
        self.digests: dict[str, str] = {}
        for size in SIZES:
            data = random_bytes(size)
            assert Http(self.access())("PUT", f"/objects/{size}", data).status == 201
            self.digests[f"{size}"] = hashlib.sha256(data).hexdigest()
        disks = [self.disk(node.name) for node in self.config.chunkd]
        block_until(lambda: len({len(replicas_on(disk)) for disk in disks}) == 1)  # third replicas arrive late

    def check(self) -> None:
        """Check that all objects have the same bytes."""
        for name, digest in self.digests.items():
            reply = Http(self.access())("GET", f"/objects/{name}")
            assert (reply.status, hashlib.sha256(reply.body).hexdigest()) == (200, digest)

    def disk(self, name: str) -> Path:
        """The folder of a chunk daemon's disk."""
        return self.folder / name

    def remove_disk(self, name: str) -> str:
        """Replace the disk of a running daemon by an empty one; returns the line that the supervisor logs."""
        log = self.folder / "run" / "supervisor.log"
        before = log.stat().st_size
        remove_in_use(self.disk(name))
        self.disk(name).mkdir()
        ends = f"{name} ended with code 78"
        return block_until(
            lambda: next((line for line in log.read_text()[before:].splitlines() if ends in line), ""), logs=self.logs
        )

    def print_status(self) -> tuple[int, str]:
        """Exit code and output of `trilith status`."""
        done = self.command("status", str(self.folder), check=False)
        return done.returncode, done.stdout

    def wait_for(self, state: str) -> dict[str, Any]:
        """Wait until the cluster is in a state; returns its status."""
        return block_until(lambda: facts if (facts := self.status())["state"] == state else {}, logs=self.logs)


@pytest.fixture
def site(folder: Path) -> Iterator[Site]:
    """A cluster for each test, because a failed one leaves it without some disks."""
    with Site(folder) as running:
        running.fill()
        yield running


def run_proposed(message: str) -> subprocess.CompletedProcess[str]:
    """Run the first command in backquotes of a message, unchanged."""
    command = shlex.split(re.findall(r"`([^`]*)`", message)[0])
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


@contextmanager
def stopped(cluster: LocalCluster, name: str) -> Iterator[None]:
    """Stop a process while the context is open."""
    cluster.signal(name, signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.signal(name, signal.SIGCONT)


@contextmanager
def ok_only_with(site: Site, replicas: list[Replica]) -> Iterator[None]:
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


def test_replacing_all_disks_one_after_another_loses_nothing(site: Site) -> None:
    for name in ("chunk-1", "chunk-2", "chunk-3"):
        replicas = replicas_on(site.disk(name))
        assert replicas
        reason = site.remove_disk(name)
        site.wait_for("degraded")
        with ok_only_with(site, replicas):
            done = run_proposed(reason)
            assert done.returncode == 0, done
            assert f"{name} is on disk" in done.stdout
            site.wait_for("ok")
        checked = site.command("snapshot", "check", str(site.folder))
        assert "fewer replicas" not in checked.stderr
        assert site.print_status()[0] == 0
        site.check()


def test_a_disk_with_the_last_valid_replicas_is_not_replaced(site: Site) -> None:
    with stopped(site, "steward-1"):  # it would restore the replicas
        assert run_proposed(site.remove_disk("chunk-1")).returncode == 0
        assert run_proposed(site.remove_disk("chunk-2")).returncode == 0
        kept = site.folder / "kept-3"
        shutil.copytree(site.disk("chunk-3"), kept)
        reason = site.remove_disk("chunk-3")
        refused = run_proposed(reason)
        assert refused.returncode == CommandExit.REFUSED
        assert "LastCopies: 3 objects" in refused.stderr
        assert os.listdir(site.disk("chunk-3")) == []

        assert "run this again if chunk-3 does not start by itself" in refused.stderr
        kept.rename(site.disk("chunk-3"))
        block_until(lambda: all(one["state"] == "ok" for one in site.status()["chunkds"]), logs=site.logs)
        site.command("process", "stop", "chunk-3", "--dir", str(site.folder))
        back = run_proposed(reason)
        assert (back.returncode, "runs again, on the disk that it had" in back.stdout) == (0, True), back
        site.check()
        assert run_proposed(refused.stderr).returncode == 0
        block_until(
            lambda: site.status()["reasons"],
            lambda reasons: [one.partition(";")[0] for one in reasons] == ["steward-1 is down"],
        )
    site.wait_for("ok")


def test_a_returned_old_disk_is_used_only_after_the_operator_accepts_it(site: Site) -> None:
    kept = site.folder / "kept-1"
    shutil.copytree(site.disk("chunk-1"), kept)
    assert run_proposed(site.remove_disk("chunk-1")).returncode == 0
    site.disk("chunk-1").rename(site.folder / "newer")
    kept.rename(site.disk("chunk-1"))
    site.signal("chunk-1")
    [daemon] = block_until(
        lambda: [one for one in site.status()["chunkds"] if one["state"] == "new_disk"], logs=site.logs
    )
    assert site.status()["state"] == "degraded"
    done = run_proposed(daemon["reason"])
    assert done.returncode == 0, done
    site.wait_for("ok")
    checked = site.command("snapshot", "check", str(site.folder))
    assert "fewer replicas" not in checked.stderr
    site.check()
