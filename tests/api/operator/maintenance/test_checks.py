"""The process of a requested check. A shell script takes the place of `trilith check`."""

import os

import pytest
import trio

from api.admin.schema import CheckOutcome, CheckRequest
from api.operator.maintenance import checks
from cluster.disk import lock_file
from cluster.errors import Refused
from tests.api.whole_cluster import make_config
from tests.polling import until


def with_program(monkeypatch, folder, script):
    """The configuration of a cluster whose check is this script."""
    run_process = trio.run_process
    monkeypatch.setattr(trio, "run_process", lambda _line, **options: run_process(["sh", "-c", script], **options))
    return make_config(folder)


def is_unlocked(config) -> bool:
    try:
        os.close(lock_file(config.path("run") / checks.LOCK_FILE))
    except BlockingIOError:
        return False
    return True


@pytest.mark.parametrize(("code", "state"), [(0, "ok"), (5, "incomplete"), (8, "differences"), (1, None)])
async def test_only_a_check_that_exits_with_0_is_ok(monkeypatch, tmp_path, code, state) -> None:
    config = with_program(monkeypatch, tmp_path, f"echo report; echo note >&2; exit {code}")
    if state is None:
        with pytest.raises(Refused, match="ended with code 1: note"):
            await checks.run_check(config, CheckRequest())
    else:
        assert await checks.run_check(config, CheckRequest()) == CheckOutcome(state, "report\n", ("note",))


async def test_a_cancelled_check_leaves_no_process_that_holds_the_lock(monkeypatch, tmp_path) -> None:
    config = with_program(monkeypatch, tmp_path, f"tail -f /dev/null & touch {tmp_path}/began; wait")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(checks.run_check, config, CheckRequest())
        await until((tmp_path / "began").exists)
        assert not is_unlocked(config)
        nursery.cancel_scope.cancel()
    await until(lambda: is_unlocked(config))
