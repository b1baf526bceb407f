"""Whether a call failed under strace, was not reached, or cannot be known."""

import shutil
import subprocess
from collections.abc import Iterator

import pytest
import trio

from chaos.faults.disk_errors import read_tracer_pid, wait_for_member_exit


@pytest.fixture
def running() -> Iterator[subprocess.Popen[bytes]]:
    """A process that is not traced."""
    with subprocess.Popen(["sleep", "600"]) as process:
        yield process
        process.kill()


async def test_a_serving_member_without_tracer_is_an_error(running: subprocess.Popen[bytes]) -> None:
    with pytest.raises(RuntimeError, match="does not trace"):
        await wait_for_member_exit(running, is_serving=lambda: True, traced=lambda: read_tracer_pid(running.pid) != 0)


async def test_a_traced_member_that_still_serves_did_not_reach_the_call(running: subprocess.Popen[bytes]) -> None:
    assert not await wait_for_member_exit(running, is_serving=lambda: True, traced=lambda: True, reached_s=0.05)


async def test_a_member_that_ended_reached_the_call_even_if_its_tracer_is_gone(
    running: subprocess.Popen[bytes],
) -> None:
    running.kill()
    with trio.fail_after(60):
        assert await wait_for_member_exit(running, is_serving=lambda: False, traced=lambda: False)


def test_the_tracer_of_a_process_is_found() -> None:
    strace = shutil.which("strace")
    assert strace is not None, "the tests need it: apt-get install strace"
    command = [strace, "-q", "-o", "/dev/null", "grep", "TracerPid", "/proc/self/status"]
    output = subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
    assert int(output.split()[1]) > 0
