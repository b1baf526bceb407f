"""Backups that are started, scheduled and listed through the operator API."""

import pytest

from api.host.backup.requested import handle_backup_request
from api.operator.admin.schema import BackupOptions
from cluster.errors import Refused
from tests.api.host.backup.site import blocking, running_site
from tests.api.operator.administrators import root_of, statement
from tests.polling import until

MANAGER = statement("Allow", "trilith:ManageBackups")


async def test_only_the_root_key_chooses_a_folder_and_only_a_recorded_backup_is_scheduled_or_listed(tmp_path):
    async with running_site(tmp_path) as site:
        root, daily = await root_of(site.cluster), {"destination": str(tmp_path), "every_s": 86400, "keep": 3}
        ann, reader = await root.add_user("ann", MANAGER), await root.add_user("reader", "ClusterReadOnly")
        assert (await ann.operate("POST", "/backups/add", daily)).status == 403
        for person, path, destination in (
            (ann, "schedules", str(tmp_path)),
            (ann, "runs", str(tmp_path)),
            (root, "add", "relative"),
            (root, "add", "https://store.example/bucket"),
        ):
            body = {"destination": destination} | ({} if path == "runs" else {"every_s": 60})
            assert (await person.operate("POST", f"/backups/{path}", body)).json["code"] == "BadDestination"
        assert list(tmp_path.iterdir()) == []
        await site.add()
        for path in ("add", "schedules"):
            assert (await reader.operate("POST", f"/backups/{path}", daily)).status == 403


async def test_a_new_folder_must_exist_outside_the_cluster_and_have_no_backup_of_another_cluster(tmp_path):
    (foreign := tmp_path / "foreign").mkdir()
    async with running_site(foreign, cluster_id="other") as other:
        await other.add()
    async with running_site(tmp_path) as site:
        (tmp_path / "link").symlink_to(site.base / "chunk-1")
        for folder, message in (
            (tmp_path / "missing", "the server has no folder"),
            (f"{tmp_path}/foreign/..", "write the destination as"),
            (site.base, "belongs to the cluster"),
            (tmp_path / "link", "belongs to the cluster"),
            (foreign, "the backup of another cluster"),
            ("target:mistyped", "there is no S3 target"),
        ):
            with pytest.raises(Refused, match=message):
                await blocking(handle_backup_request, site.config, BackupOptions(str(folder)), "")
        with pytest.raises(Refused, match="use the console of far"):
            await blocking(handle_backup_request, site.config, BackupOptions(str(tmp_path)), "far")
        assert (await site.cluster.apps.status.read()).backups == []


@pytest.mark.exhaustive
async def test_a_requested_backup_runs_in_its_own_process_and_is_listed_and_unscheduled(tmp_path):
    async with running_site(tmp_path, stewards=1) as site:
        await site.put("a")
        root, body = await root_of(site.cluster), {"destination": str(tmp_path)}
        assert (await root.operate("POST", "/backups/add", body | {"every_s": 3600, "keep": 2})).status == 200
        await until((site.base / "run/requested-backup.code").exists)
        [run] = (await root.operate("POST", "/backups/runs", body)).json["runs"]
        outcome = (await root.operate("GET", "/backups/add")).json["outcome"]
        assert (run["name"], run["whole"], run["content_bytes"], outcome["problems"]) == (
            outcome["run"],
            True,
            10_000,
            [],
        )
        refusal = await root.operate("POST", "/backups/schedules", body | {"every_s": 3600, "keep": 1})
        assert "would delete 1 of them" in refusal.json["message"]
        assert (await site.record()).schedule.keep == 2
        ann = await root.add_user("ann", MANAGER)
        assert (await ann.operate("POST", "/backups/schedules", body)).status == 204
        assert (await site.record()).schedule is None
