"""The process of a requested restore. A shell script takes the place of `api.host.backup.requested`."""

from types import SimpleNamespace

import pytest
import trio

from api.host.run import _stop_background_checks_and_restores
from api.operator.admin import requested_work
from api.operator.admin.schema import BackupGet, Extracted
from api.operator.maintenance import backups
from api.operator.maintenance.backups import latest_restore, run_restore
from cluster.config import FILE_NAME, dump
from cluster.errors import Refused
from tests.api.whole_cluster import make_config
from tests.polling import until

REQUEST = BackupGet("/saved", bucket="photos")


@pytest.fixture
async def admin(monkeypatch, tmp_path):
    """A host with a restore whose request was cancelled. The restore ends when the file `gate` exists."""
    script = """echo >>starts; until [ -e gate ]; do sleep 0.01; done; echo '{"run": "r", "restored": 1}'"""

    async def command(*_):
        return ["sh", "-c", f"cd {tmp_path}; {script}"]

    monkeypatch.setattr(backups, "_backup_command", command)
    monkeypatch.setattr(requested_work, "POLL_S", 0.01)
    admin = SimpleNamespace(config=make_config(tmp_path))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_restore, admin, REQUEST, "a")
        await until((tmp_path / "starts").exists)
        nursery.cancel_scope.cancel()
    yield admin
    (tmp_path / "gate").touch()


async def test_a_restore_outlives_its_request_and_a_repetition_waits_for_it(admin, monkeypatch, tmp_path):
    assert latest_restore(admin.config).running
    with pytest.raises(Refused, match="another restore is already running"):
        await run_restore(admin, BackupGet("/saved", bucket="other"), "b")
    wait = requested_work.BackgroundProcess.wait
    monkeypatch.setattr(
        requested_work.BackgroundProcess, "wait", lambda *given: (tmp_path / "gate").touch() or wait(*given)
    )
    assert await run_restore(admin, REQUEST, "c") == latest_restore(admin.config).outcome == Extracted("r", 1)
    assert (tmp_path / "starts").read_text() == "\n"
    await run_restore(admin, REQUEST, "d")  # never the result of an earlier restore
    assert (tmp_path / "starts").read_text() == "\n\n"


async def test_a_restore_ends_with_its_host_and_says_so(admin, tmp_path):
    (tmp_path / FILE_NAME).write_text(dump(admin.config))
    _stop_background_checks_and_restores(tmp_path)
    await until(lambda: not latest_restore(admin.config).running)
    assert "stopped before it finished" in latest_restore(admin.config).error
