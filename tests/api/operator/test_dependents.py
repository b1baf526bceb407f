"""A target, a named key, a storage class or a bucket is not removed while a setting depends on it."""

import json

import pytest
from msgspec.structs import replace

from api.core.operations.dependents import check_no_setting_uses_key
from cluster.errors import Refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.backups import BackupSchedule, SetBackupSchedule, StartBackup
from tests.api.core.kms.keyed_cluster import Keyed, put
from tests.api.host.backup.site import running_site
from tests.api.operator.administrators import root_of


def assert_refused(response, code, *texts):
    assert (response.status, response.json["code"]) == (409, code)
    assert all(text in response.json["message"] for text in texts), response.json


async def send(site, method, path, body=None):
    response = await site.cluster.call(method, path, body and json.dumps(body).encode())
    assert response.status < 300, response.body


async def add_inventory(site, destination, **more):
    target = {"Bucket": f"arn:aws:s3:::{destination}", "Format": "CSV", **more}
    inventory = {"Id": "daily", "IsEnabled": True, "Schedule": {"Frequency": "Daily"}}
    inventory |= {"IncludedObjectVersions": "Current", "Destination": {"S3BucketDestination": target}}
    await send(site, "PUT", "/buckets/default/inventories/daily", inventory)


async def test_a_target_stays_while_a_backup_is_scheduled_or_running(tmp_path):
    async with running_site(tmp_path) as site:
        root = await root_of(site.cluster)
        for name in ("far", "farther"):
            target = {"name": name, "url": "s3+http://127.0.0.1:1/saved", "user": "key", "secret": "secret"}
            assert (await root.operate("POST", "/targets", target)).status == 201
        await site.commit(SetBackupSchedule("target:farther/daily", BackupSchedule(86_400)))
        for query in ("", "?force=true"):
            refusal = await root.operate("DELETE", f"/targets/farther{query}")
            assert_refused(refusal, "TargetHasBackup", "trilith backup unschedule target:farther/daily")
        assert (await root.operate("DELETE", "/targets/far")).status == 204
        await site.commit(StartBackup("target:farther/daily", "here", full=True))
        await site.commit(SetBackupSchedule("target:farther/daily", None))
        assert_refused(await root.operate("DELETE", "/targets/farther"), "TargetHasBackup", "is running")


async def test_a_key_stays_while_a_setting_encrypts_with_it(tmp_path):
    async with running_site(tmp_path) as site:
        keyed = Keyed(site.cluster)
        arn = (await keyed.add("pay"))["arn"]
        await keyed.add("other")
        await send(site, "PUT", "/buckets/default/encryption", {"mode": "SSE-KMS", "key": arn})
        await add_inventory(site, "default", Encryption={"SSEKMS": {"KeyId": "alias/pay"}})
        for query in ("", "?in_use=true"):
            refusal = await keyed.operator("DELETE", f"/kms/pay{query}")
            assert_refused(refusal, "NamedKeyInSetting", "default encryption of the bucket 'default'", "'daily'")
        assert await put(keyed.root, "k", {}) == ""
        with pytest.raises(Refused, match=r"s3\.new_bucket_encryption"):
            await check_no_setting_uses_key(
                MetaCalls(site.cluster.apps.meta, site.config.timings),
                replace(site.config.s3, new_bucket_encryption="other"),
                "other",
            )
        await keyed.done("DELETE", "/kms/other")
        for setting in ("encryption", "inventories/daily"):
            assert (await keyed.operator("DELETE", "/kms/pay?in_use=true")).status == 409
            await send(site, "DELETE", f"/buckets/default/{setting}")
        await keyed.done("DELETE", "/kms/pay?in_use=true")


async def test_a_class_stays_while_a_lifecycle_rule_moves_objects_to_it(tmp_path):
    async with running_site(tmp_path) as site:
        root = await root_of(site.cluster)
        assert (await root.operate("POST", "/classes", {"name": "GLACIER"})).status == 201
        rule = {
            "ID": "cold",
            "Status": "Enabled",
            "Filter": {},
            "Transitions": [{"Days": 9, "StorageClass": "GLACIER"}],
        }
        await send(site, "PUT", "/buckets/default/lifecycle", {"Rules": [rule]})
        assert_refused(await root.operate("DELETE", "/classes/GLACIER"), "ClassInUse", "rule 'cold'")
        assert "rule 'cold'" in (await site.command("class", "remove", "GLACIER", code=1)).stderr
        await send(site, "DELETE", "/buckets/default/lifecycle")
        await site.command("class", "remove", "GLACIER")


async def test_a_bucket_stays_while_it_receives_the_reports_of_another_bucket(tmp_path):
    async with running_site(tmp_path) as site:
        await send(site, "PUT", "/buckets/reports")
        await add_inventory(site, "reports")
        for method, path in (("GET", "/buckets/reports/removals/bucket"), ("DELETE", "/buckets/reports")):
            assert_refused(await site.cluster.call(method, path), "BucketInUse", "'daily' of the bucket 'default'")
        await add_inventory(site, "default")
        for bucket in ("reports", "default"):
            await send(site, "DELETE", f"/buckets/{bucket}")
