"""A backup deletes no runs unasked, and a restore creates no bucket that cannot be used."""

from urllib.parse import quote

import pytest

from api.host.backup.requested import handle_backup_request
from api.operator.admin.schema import BackupGet, BackupOptions
from cluster.errors import Refused
from metaraft.protocol.commands.backups import (
    BackupProgress,
    BackupRecord,
    BackupSchedule,
    ReportBackup,
    SetBackupSchedule,
    StartBackup,
)
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import Replicated
from tests.api.core.kms.keyed_cluster import Keyed
from tests.api.host.backup.site import blocking, running_site
from tests.api.operator.administrators import root_of, statement
from tests.api.whole_cluster import ACCESS

BAD_NAMES = ("photos/restored", "My Photos", "ab")


async def test_a_lower_number_of_runs_than_the_schedule_keeps_needs_a_confirmation(tmp_path):
    async with running_site(tmp_path) as site:
        for _ in range(2):
            await site.add()
        await site.commit(SetBackupSchedule(str(tmp_path), BackupSchedule(86_400, 30)))
        root = await root_of(site.cluster)
        refusal = await root.operate("POST", "/backups/add", {"destination": str(tmp_path), "new": True})
        assert refusal.json["code"] == "BackupExists"
        plan = "has a backup with 2 runs, and its schedule keeps 30. A new run that keeps 1 would delete 2 of them"
        with pytest.raises(Refused, match=plan):
            await blocking(handle_backup_request, site.config, BackupOptions(str(tmp_path), keep=1), "here")
        assert plan in (await site.command("backup", "add", tmp_path, "--keep=1", code=1)).stderr
        assert (len(site.files("runs")), (await site.record()).failed) == (2, None)
        await site.command("backup", "add", tmp_path, "--keep=2", "--yes")
        assert len(site.files("runs")) == 2
        confirmed = BackupOptions(str(tmp_path), keep=1, delete_runs=True)
        await blocking(handle_backup_request, site.config, confirmed, "here")
        assert len(site.files("runs")) == 1


async def test_a_first_backup_that_was_stopped_can_be_forgotten(tmp_path):
    async with running_site(tmp_path) as site:
        run = await site.commit(StartBackup(str(tmp_path), "here", full=True))
        root = await root_of(site.cluster)
        refusal = await root.operate("POST", "/backups/forget", {"destination": str(tmp_path)})
        assert refusal.json["code"] == "BackupRunning"
        await site.commit(ReportBackup(str(tmp_path), run.revision, BackupProgress(), ended=True, code="Interrupted"))
        await site.command("backup", "unschedule", tmp_path, "--forget")
        assert await site.record() == BackupRecord(str(tmp_path))


async def test_a_restore_refuses_a_name_that_no_new_bucket_may_have(tmp_path):
    async with running_site(tmp_path) as site:
        await site.put("a")
        await site.add()
        for name in BAD_NAMES:
            with pytest.raises(Refused, match="is not allowed") as refusal:
                await blocking(
                    handle_backup_request, site.config, BackupGet(str(tmp_path), bucket="default", into=name), ""
                )
            assert refusal.value.code == "InvalidBucketName"
        refusal = await site.command("backup", "get", tmp_path, "default", "--into", "My Photos", code=1)
        assert "InvalidBucketName" in refusal.stderr
        assert [one["name"] for one in (await site.cluster.call("GET", "/buckets")).json["buckets"]] == ["default"]


async def test_only_the_root_key_reaches_a_bucket_with_such_a_name_and_can_delete_it(tmp_path):
    async with running_site(tmp_path) as site:
        keyed = Keyed(site.cluster)
        ann = await (await root_of(site.cluster)).add_user("ann", statement("Allow", "s3:*"))
        for name in (*BAD_NAMES, "..", "a-s3alias"):
            path = f"/buckets/{quote(name, safe='')}"
            await site.cluster.commit(CreateBucket(name, ACCESS, Replicated(3)))
            await site.cluster.put(f"{path}/objects/a", b"content")
            if name in BAD_NAMES:
                assert (await site.cluster.call("GET", f"{path}/objects/a", key=ann.key)).status == 404
            removal = await keyed.trilith("bucket", "remove", "-r", name)
            assert removal.exit_code == 0, removal.output
        await site.cluster.commit(CreateBucket("My Photos", ACCESS, Replicated(3)))
        assert (await keyed.root("DELETE", "/My%20Photos")).status == 204
        assert [one["name"] for one in (await site.cluster.call("GET", "/buckets")).json["buckets"]] == ["default"]
