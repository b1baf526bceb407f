"""A program that `tests/forks.py` starts is a child like an executed one."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests import forks
from tests.long_timeouts import init_cluster
from tests.probe.conftest import folder  # noqa: F401 - a fixture

pytestmark = pytest.mark.probe

COMMAND = [sys.executable, "-P", "-m", "api.cli.main"]


def is_fork(pid):
    """The kernel marks a process that has not called exec since its fork (proc(5), PF_FORKNOEXEC)."""
    return bool(int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[6]) & 0x40)


@pytest.mark.parametrize("line", [COMMAND, [Path(sys.executable).with_name("trilith")]], ids=["module", "script"])
@pytest.mark.parametrize("words", [["--help"], ["status", "nowhere"], ["no-such-command"]], ids=" ".join)
def test_a_fork_has_the_output_and_the_exit_code_of_an_executed_command(line, words, tmp_path):
    def outcome(**variables):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen([*line, *words], cwd=tmp_path, env=os.environ | variables, **pipes) as process:
            return is_fork(process.pid), process.communicate(), process.returncode

    forked, executed = outcome(), outcome(PYTHONFAULTHANDLER="1")
    assert (forked[0], executed[0], forked[1:]) == (True, False, executed[1:])


def test_a_fork_forks_the_programs_that_it_starts(folder):  # noqa: F811
    with LocalCluster(init_cluster(folder)) as cluster:
        killed = cluster.send_signal("chunk-1", signal.SIGKILL)
        restarted = cluster.wait_until(lambda: (pid := cluster.pid("chunk-1")) != killed and pid)
        cluster.wait_until(cluster.are_all_nodes_up)
        assert all(map(is_fork, (cluster.pid("supervisor"), restarted)))


def test_a_fork_has_its_own_start_time_so_it_restarts_only_once_for_a_setting(folder):  # noqa: F811
    with LocalCluster(init_cluster(folder)) as cluster:
        done = cluster.run_command("settings", "set", "s3.region=eu-west-1", "--dir", str(folder))
    assert done.stdout == "changed s3.region\n"


def test_a_guarantee_executes_the_commands_that_serve_and_forks_the_other_commands(folder, request):  # noqa: F811
    request.applymarker(pytest.mark.guarantee)
    forks.pytest_runtest_setup(request.node)
    with LocalCluster(init_cluster(folder)) as cluster, subprocess.Popen([*COMMAND, "status", folder]) as command:
        assert (is_fork(cluster.pid("supervisor")), is_fork(command.pid)) == (False, True)


@pytest.mark.real_starts
def test_the_marker_brings_real_starts_back():
    with subprocess.Popen([*COMMAND, "--help"], stdout=subprocess.DEVNULL) as process:
        assert not is_fork(process.pid)
