"""Failing and full disks of members under load (short runs of `trilith chaos inject fsync` and `trilith chaos inject
disk-full`), and the report of a member with wrong rows."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from chaos.faults import disk_errors, full_disks
from chaos.faults.disk_errors import SyscallFault
from chaos.faults.harness import RunLength
from chaos.harness.local_cluster import LocalCluster
from metaraft.storage.member_folder import store_directory
from tests.long_timeouts import init_cluster
from tests.metaraft.corruption import miscount_users
from tests.polling import block_until
from tests.probe.conftest import Http

pytestmark = pytest.mark.probe


@pytest.mark.parametrize(
    ("target", "fault"),
    [
        # Most of its writes happen during the restart, which a fork would shorten.
        pytest.param("leader", SyscallFault("fdatasync", "EIO", 2, 2), marks=pytest.mark.real_starts),
        ("follower", SyscallFault("pwrite64", "EIO", 1, 1)),
        pytest.param("follower", SyscallFault("fdatasync", "EIO", 1, 1), marks=pytest.mark.long),
    ],
)
async def test_a_member_ends_after_one_disk_error_and_nothing_is_lost(
    folder: Path, target: str, fault: SyscallFault
) -> None:
    report = await disk_errors.run(init_cluster(folder), target, fault, seed=3, clients=4, say=print)
    assert (report.violations, report.lost, report.faults) == ([], 0, 1), report
    assert report.counts == {"members that ended": 1}
    assert report.acknowledged_writes > 10


@pytest.mark.parametrize("target", ["one", pytest.param("all", marks=pytest.mark.long)])
async def test_writes_are_refused_only_while_no_majority_has_free_space(folder: Path, target: str) -> None:
    report = await full_disks.run(init_cluster(folder), target, RunLength(1), seed=3, clients=4, say=print)
    assert (report.violations, report.lost, report.faults) == ([], 0, 1), report
    assert ("PUT 507" in report.outcomes) == (target == "all")
    left = [file.read_bytes() for file in (folder / "meta-3").rglob("*") if file.is_file()]
    assert any(b"full/probe" in content for content in left)  # the files of the small file system are kept


@pytest.mark.skipif(
    os.getuid() != 0 or shutil.which("mkfs.btrfs") is None,
    reason="mounting btrfs needs root and Debian's package btrfs-progs",
)
async def test_members_on_btrfs_survive_full_disks_too(folder: Path) -> None:
    try:
        report = await full_disks.run(
            init_cluster(folder), "all", RunLength(1), seed=3, clients=4, file_system="btrfs", say=print
        )
    except subprocess.CalledProcessError as error:
        if error.returncode != full_disks.MOUNT_FAILED_EXIT_CODE:
            raise
        pytest.skip("btrfs cannot be mounted here")
    assert (report.violations, report.lost, report.faults) == ([], 0, 1), report
    assert report.outcomes["PUT 507"] > 0


def test_status_names_a_member_with_wrong_rows_and_the_command_that_replaces_it(folder: Path) -> None:
    with LocalCluster(init_cluster(folder)) as cluster:
        cluster.down()
        wrong = cluster.config.member[1]
        miscount_users(store_directory(cluster.config, wrong))
        cluster.up()
        http_to = Http(cluster.access())
        block_until(lambda: http_to("PUT", "/objects/key", b"data").status < 300 and cluster.pid(wrong.name) is None)
        text = block_until(  # repeated only if the leader responds late
            lambda: cluster.run_command("status", str(folder), check=False).stdout,
            lambda text: "not running" in text and text.splitlines()[0].split()[2] == "degraded",
            logs=cluster.log_tails,
        )
        lines = [line for line in text.splitlines() if wrong.name in line]
        assert "rows of member 2 differ: at log index" in lines[0], text
        assert f"trilith member replace {wrong.name}" in lines[-1], text
        assert cluster.run_command("get", "default/key", "-", "--dir", str(folder)).stdout == "data"
