"""Scheduled backups: the real commands, two stewards, and the processes that they start."""

import json

import pytest
import trio
from click.testing import CliRunner

from api.cli.main import main
from api.steward import backups
from cluster.config import FILE_NAME, dump
from cluster.host_files import BACKUP_FOLDER
from cluster.identity import Credentials, write_cluster_keys, write_credentials
from cluster.sealing import ClusterKeys
from metaraft.protocol.commands.backups import BackupRecord, BackupRun
from tests.api.operator.status.watched import watched
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET
from tests.polling import until


def test_a_host_leaves_a_run_to_others_if_it_lacks_the_folder_or_has_failed(tmp_path):
    assert backups.backup_start_delay_s(BackupRecord(str(tmp_path)), "here") == backups.DELAY_WITHOUT_FOLDER_S
    had_it = BackupRecord(str(tmp_path), good=BackupRun(1, "here", True, 0, 0))
    assert backups.backup_start_delay_s(had_it, "here") == backups.DELAY_AFTER_FAILURE_S
    (tmp_path / BACKUP_FOLDER).mkdir()
    for destination in (str(tmp_path), "target:far"):
        for host, delay_s in (("another host", 0), ("here", backups.DELAY_AFTER_FAILURE_S)):
            assert (
                backups.backup_start_delay_s(BackupRecord(destination, failed=BackupRun(1, host, True, 0, 0)), "here")
                == delay_s
            )


@pytest.mark.exhaustive
async def test_a_schedule_keeps_its_runs_moves_on_and_writes_into_no_mount_point(tmp_path, monkeypatch):
    async def backup(*words, code=0):
        line = ["backup", *map(str, words), "--dir", config.base]
        done = await trio.to_thread.run_sync(CliRunner().invoke, main, line)
        assert done.exit_code == code, done.output
        return done.stdout

    def runs():
        return {file.name for file in mount.glob(f"{BACKUP_FOLDER}/runs/*")}

    for name in ("POLL_S", "DELAY_AFTER_FAILURE_S", "DELAY_WITHOUT_FOLDER_S"):
        monkeypatch.setattr(backups, name, 0.2)
    mount, drive = tmp_path / "mount", tmp_path / "drive"
    async with watched(1, members=1, stewards=2) as w:
        config = w.cluster.config
        config.path(FILE_NAME).write_text(dump(config))
        write_cluster_keys(config.path(config.identity.cluster_key), ClusterKeys(CLUSTER_KEY))
        write_credentials(config.path(config.identity.credentials), Credentials(ACCESS, SECRET))
        await backup("add", tmp_path / "file", "--metadata-only")
        assert "backup: only metadata" in (await w.status())[1]
        await backup("add", mount, "--every", "1s", "--keep", "1")
        first = runs()

        mount.rename(drive)
        mount.mkdir()
        await w.cluster.start("steward-1")
        await w.shows("degraded", 0, "may not be mounted")
        assert [*mount.iterdir()] == []
        [listed] = json.loads(await backup("schedules", "--json"))["schedules"]
        assert (listed["destination"], listed["keep"], listed["state"]) == (str(mount), 1, "failed")

        await w.cluster.stop("steward-1")
        drive.rename(mount)
        await backup("unschedule", tmp_path, code=1)
        await w.cluster.start("steward-2")
        await until(runs, lambda found: found and not found & first)
        assert str(mount) in await backup("schedules")
        await backup("unschedule", mount)
        assert await backup("schedules") == ""
        await until(w.facts, lambda facts: all(one["progress"] is None for one in facts["backups"]))
