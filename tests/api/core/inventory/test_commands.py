"""Inventories through REST and `trilith inventory`."""

import json

import pytest

from api.client import inventory as client
from api.steward import jobs
from tests.api.cli.served import commands
from tests.api.core.inventory.site import ONE, configuration, inventory_site
from tests.api.operator.administrators import root_of, statement
from tests.api.protocols.s3.permissions.users import root_of as s3_client
from tests.api.whole_cluster import refused


async def test_what_cannot_work_is_refused_at_once():
    async with inventory_site(chunkds=1) as site:
        for changes, status, code in (
            ({"Id": "other"}, 400, "InvalidArgument"),
            ({"OptionalFields": ["Colour"]}, 400, "InvalidArgument"),
            ({"Filter": {"Prefix": "\0"}}, 400, "InvalidArgument"),
            ({"Schedule": {"Frequency": "Hourly"}}, 400, "MalformedJSON"),
            ({"target": {"Format": "Parquet"}}, 501, "NotImplemented"),
            ({"target": {"Bucket": "reports"}}, 400, "InvalidArgument"),
            ({"target": {"Bucket": "arn:aws:s3:::missing"}}, 400, "InvalidArgument"),
            ({"target": {"Prefix": "a" * 900}}, 400, "InvalidArgument"),
            ({"target": {"AccountId": "1" * 12}}, 403, "AccessDenied"),
        ):
            refused(await site.send("PUT", ONE, configuration(**changes)), status, code)
        refused(await site.send("POST", f"{ONE}/reports"), 404, "NoSuchInventory")

        owners = {"ForAnyValue:StringEquals": {"s3:InventoryAccessibleOptionalFields": "ObjectOwner"}}
        deny = statement("Deny", "s3:PutInventoryConfiguration", Condition=owners)
        ann = await (await root_of(site.cluster)).add_user("ann", statement("Allow", "s3:*"), deny)
        refused(
            await site.send("PUT", ONE, configuration(OptionalFields=["ObjectOwner"]), ann.key), 403, "AccessDenied"
        )
        await site.add(ann.key, OptionalFields=["Size"])


@pytest.mark.slow
async def test_the_steward_makes_the_report_that_the_command_asks_for(monkeypatch):
    monkeypatch.setattr(client, "POLL_S", 0.02)
    monkeypatch.setattr(jobs, "POLL_S", 0.05)
    async with commands(stewards=1) as (trilith, cluster):
        await cluster.put("/buckets/reports")
        await cluster.put("/objects/a")
        await cluster.start("steward-1")
        added = await trilith("inventory", "add", "default", "reports/x", "--field", "etag")
        assert added.stdout == "default: the objects of default/, daily, to reports/x/default/default/\n"
        await trilith("inventory", "set", "default", "--frequency", "never")
        manifest = (await trilith("inventory", "run", "default")).stdout.strip()
        assert json.loads((await trilith("cat", manifest)).stdout)["fileSchema"] == "Bucket, Key, ETag"
        assert f"newest report: {manifest}, 1 object\n" in (await trilith("inventory", "list", "default")).stdout
        assert "BucketInUse" in (await trilith("bucket", "remove", "reports", "--recursive", "--force", code=1)).stderr
        assert (await trilith("cat", manifest)).stdout
        await trilith("rm", "-r", "reports")
        assert (await s3_client(cluster)("DELETE", "/reports")).status == 204
        assert "'reports' does not exist" in (await trilith("inventory", "run", "default", code=1)).stderr
        await trilith("inventory", "remove", "default")
        await trilith("inventory", "remove", "default", code=3)
