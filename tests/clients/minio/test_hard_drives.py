"""`trilith chaos measure hard-drives` models a drive's timing, measures both stores, and leaves nothing behind."""

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.bench.hard_drives import drives, rows
from cluster.exit_codes import CommandExit
from cluster.limits import GIB, MIB
from tests.polling import block_until

pytestmark = pytest.mark.clients
needs_drives = pytest.mark.skipif(os.geteuid() != 0 or not Path("/dev/fuse").exists(), reason="needs root and FUSE")


def start(folder, *arguments):
    folder.mkdir()
    line = [sys.executable, "-P", "-m", "chaos", "measure", "hard-drives", "--drives=1", f"--folder={folder}"]
    return subprocess.Popen([*line, *arguments], process_group=0, stdout=subprocess.PIPE, text=True)


def assert_nothing_is_left(folder, process):
    assert not [*folder.iterdir()]
    assert str(folder) not in subprocess.check_output(["ps", "-eww", "-o", "args"], text=True)
    assert str(folder) not in subprocess.check_output(["losetup", "--list"], text=True)
    assert not [*Path("/sys/fs/cgroup").rglob(f"trilith-{process.pid}-*")]


@needs_drives
def test_a_random_read_costs_a_mean_seek_and_half_a_rotation(tmp_path):
    def read_at_random():
        emulator = drives.prepare_emulator(tmp_path)
        with drives.emulated_drive(emulator, tmp_path / "drive", "xfs") as drive, drive.device.open("rb") as device:
            drive.sync()
            before = drive.work()
            for offset in Random(1).sample(range(0, 32 * GIB, MIB), 100):
                os.pread(device.fileno(), 4096, offset)
            return drive.work() - before

    with ThreadPoolExecutor(1) as thread:  # the mount namespace ends with this thread
        work = thread.submit(read_at_random).result()
    assert work.seeks == pytest.approx(100, abs=5)
    assert work.busy_s / 100 == pytest.approx(0.0085 + 30 / 7200, rel=0.15)


@needs_drives
def test_a_run_measures_both_stores_while_ctrl_c_ends_a_parallel_run(tmp_path):
    file = tmp_path / "results.json"
    with start(tmp_path / "complete", "put64k_c1", "get16M_c1", "--seconds=0.5", f"--json={file}") as complete:
        with start(tmp_path / "interrupted", "stall30") as interrupted:
            try:
                block_until(lambda: any(tmp_path.glob("interrupted/*/*/servers.log")))
            finally:
                os.killpg(interrupted.pid, signal.SIGINT)
        table = complete.communicate()[0]
    assert (complete.returncode, interrupted.returncode) == (0, CommandExit.INTERRUPTED)
    assert "| put64k_c1 |" in table
    for store in ("Trilith", "MinIO"):
        put, get = json.loads(file.read_text())["1"][store].values()
        assert put["work"]["flushes"] >= put["outcome"]["operations"] > 0
        assert get["work"]["read_bytes"] >= get["outcome"]["operations"] * rows.ROWS["get16M_c1"].stock.size > 0
    assert_nothing_is_left(tmp_path / "complete", complete)
    assert_nothing_is_left(tmp_path / "interrupted", interrupted)


@pytest.mark.parametrize(
    ("user", "device", "message"), [(1000, ".", "as root"), (0, "absent", "modprobe fuse"), (0, ".", "libfuse3-dev")]
)
def test_a_missing_requirement_is_named(user, device, message, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: user)
    monkeypatch.setattr(drives, "_FUSE", tmp_path / device)
    monkeypatch.setattr(drives, "_LOOP_CONTROL", tmp_path)
    done = CliRunner().invoke(main, ["measure", "hard-drives", f"--folder={tmp_path}"])
    assert (done.exit_code, message in done.output) == (CommandExit.REFUSED, True), done.output
