"""`trilith chaos measure minio` measures both stores, reports what fails, and leaves nothing behind."""

import os
import signal
import subprocess
import sys
from dataclasses import replace

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.bench.minio.workloads import WORKLOADS
from chaos.harness.namespaces import run_ip_command
from cluster.exit_codes import CommandExit
from tests.clients.environments import PROGRAMS
from tests.driver import NEEDED
from tests.polling import block_until

pytestmark = pytest.mark.clients


def compare(folder, *arguments):
    return CliRunner().invoke(
        main, ["measure", "minio", *arguments, "--rounds=1", "--seconds=0.1", f"--folder={folder}"]
    )


def assert_nothing_is_left(folder):
    assert not [*folder.iterdir()]
    assert str(folder) not in subprocess.check_output(["ps", "-eww", "-o", "args"], text=True)


@pytest.mark.bench
@pytest.mark.parametrize(
    ("table", "rows", "columns"),
    [
        pytest.param("hosts", 19, 11, marks=NEEDED),
        ("machine", 17, 11),
        ("server", 17, 11),
        ("operations", 38, 11),
        ("keys", 4, 11),
        ("drives", 17, 11),
        ("others", 13, 14),
    ],
)
def test_each_workload_gets_a_row(table, rows, columns, tmp_path, monkeypatch):
    for name, workload in WORKLOADS.items():
        small = replace(workload, clients=1, stored=min(workload.stored, 1), size=min(workload.size, 20 * 2**20))
        monkeypatch.setitem(WORKLOADS, name, small)
    done = compare(tmp_path, f"--table={table}")
    assert done.exit_code == 0, done.output
    assert [line.count("|") for line in done.output.splitlines() if line.startswith("|")] == [columns + 1] * (2 + rows)
    assert_nothing_is_left(tmp_path)


def test_a_failed_operation_fails_the_command(tmp_path, monkeypatch):
    monkeypatch.setitem(WORKLOADS, "head", replace(WORKLOADS["head"], stored=0))
    done = compare(tmp_path, "head", "--table=machine")
    assert done.exit_code == CommandExit.UNAVAILABLE
    assert "HEAD failed on Trilith: The specified key does not exist" in done.output
    assert_nothing_is_left(tmp_path)


@pytest.mark.parametrize(("user", "message"), [(1000, "need root"), (0, "needs the program `go`")])
def test_a_missing_requirement_is_named(user, message, tmp_path, monkeypatch):
    (tmp_path / "minio").symlink_to(PROGRAMS / "minio")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: user)
    done = compare(tmp_path)
    assert (done.exit_code, message in done.output) == (CommandExit.REFUSED, True), done.output


@pytest.mark.bench
@pytest.mark.parametrize(
    ("table", "file"),
    [pytest.param("hosts", "host-1/run/supervisor.out", marks=NEEDED), ("machine", "minio-1/load")],
    ids=["while a host starts", "under load"],
)
def test_ctrl_c_leaves_nothing_behind(table, file, tmp_path):
    line = [
        sys.executable,
        "-P",
        "-m",
        "chaos",
        "measure",
        "minio",
        f"--table={table}",
        "--seconds=1",
        f"--folder={tmp_path}",
    ]
    with subprocess.Popen(line, process_group=0) as process:
        try:
            block_until(lambda: any(tmp_path.glob(f"*/*/{file}")))
        finally:
            os.killpg(process.pid, signal.SIGINT)
    assert process.returncode == CommandExit.INTERRUPTED
    assert_nothing_is_left(tmp_path)
    assert f"trilith-{process.pid}-" not in run_ip_command("netns", "list")
