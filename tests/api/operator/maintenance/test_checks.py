"""The process of a requested check. A shell script takes the place of `trilith check`."""

import os
from functools import partial

import pytest
import trio

from api.cli.check import command as check_command
from api.operator.admin import requested_checks as checks
from api.operator.admin import requested_work
from api.operator.admin.requested_work import CHECK, BackgroundProcess
from api.operator.admin.schema import CheckOutcome, CheckRequest
from api.operator.maintenance import slow_work
from cluster.disk import lock_file
from cluster.errors import Refused, Unavailable
from tests.api.cli.served import commands
from tests.api.served_cluster import served
from tests.api.whole_cluster import make_config
from tests.polling import until


def with_program(monkeypatch, folder, script):
    """The configuration of a cluster whose check is this script."""
    monkeypatch.setattr(checks, "_check_command", lambda *_: ["sh", "-c", script])
    monkeypatch.setattr(requested_work, "POLL_S", 0.01)
    return make_config(folder)


def is_unlocked(config) -> bool:
    try:
        os.close(lock_file(BackgroundProcess(config, CHECK).state_file(".lock")))
    except BlockingIOError:
        return False
    return True


@pytest.mark.parametrize(("code", "state"), [(0, "ok"), (5, "incomplete"), (8, "differences"), (1, None)])
async def test_only_a_check_that_exits_with_0_is_ok(monkeypatch, tmp_path, code, state) -> None:
    config = with_program(monkeypatch, tmp_path, f"echo report; echo note >&2; exit {code}")
    if state is None:
        with pytest.raises(Refused, match="exited with code 1: note"):
            await checks.run_check(config, CheckRequest(), "a")
    else:
        assert await checks.run_check(config, CheckRequest(), "a") == CheckOutcome(state, "report\n", ("note",))


async def test_a_stopped_check_leaves_no_process_that_holds_the_lock(monkeypatch, tmp_path) -> None:
    config = with_program(monkeypatch, tmp_path, f"tail -f /dev/null & touch {tmp_path}/began; wait")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(checks.run_check, config, CheckRequest(), "a")
        await until((tmp_path / "began").exists)
        assert not is_unlocked(config)
        nursery.cancel_scope.cancel()
    BackgroundProcess(config, CHECK).stop()
    await until(lambda: is_unlocked(config))
    assert checks.latest_check(config).error == "the check was stopped before it finished"


async def test_a_check_outlives_its_connection_and_the_command_gets_its_result(monkeypatch, tmp_path) -> None:
    starts, gate, pieces = tmp_path / "starts", tmp_path / "gate", slow_work._RunningSlowRequest.stream_body
    with_program(monkeypatch, tmp_path, f"echo >>{starts}; until [ -e {gate} ]; do sleep 0.02; done; echo lost; exit 8")

    async def cut_once(_run):
        monkeypatch.setattr(slow_work._RunningSlowRequest, "stream_body", lambda run: gate.touch() or pieces(run))
        yield b" "
        await until(starts.exists)
        raise Unavailable("ConnectionLost", "cut")

    monkeypatch.setattr(slow_work._RunningSlowRequest, "stream_body", cut_once)
    monkeypatch.setattr(check_command, "POLL_S", 0)
    async with commands() as (trilith, cluster), served(cluster, operator=True) as port:
        check = partial(trilith, "check", "--endpoint", port.endpoint)
        assert "has no check result" in (await check("--latest", code=1)).stderr
        assert (await check(code=8)).stdout == (await check("--latest", code=8)).stdout == "lost\n"
        assert starts.read_text() == "\n"
        await check(code=8)  # never the result of an earlier check
        assert starts.read_text() == "\n\n"
