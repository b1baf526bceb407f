"""`trilith lock`, and what the other commands say about locks."""

import json

from tests.api.cli.served import commands
from tests.api.protocols.s3.permissions.users import allow, user


async def test_a_bucket_gets_object_lock_only_after_a_confirmation() -> None:
    async with commands() as (trilith, _):
        assert "can never be turned off" in (await trilith("lock", "enable", "default", code=1)).stderr
        assert (await trilith("lock", "clear", "default")).stdout == "object lock is off\n"
        await trilith("lock", "enable", "default", "--days", "30", "--yes")
        await trilith("lock", "enable", "default")
        await trilith("lock", "enable", "default", "--years", "1", "--compliance", code=1)
        line = "object lock is on; new versions get governance retention for 30 days\n"
        assert (await trilith("lock", "show", "default")).stdout == line
        assert line in (await trilith("bucket", "show", "default")).stdout
        assert "has object lock" in (await trilith("bucket", "set", "default", "--no-versioning", code=1)).stderr
        assert "the key is missing" in (await trilith("lock", "clear", "default/", code=2)).stderr
        assert "without a default retention" in (await trilith("lock", "clear", "default")).stdout


async def test_commands_name_the_locked_versions_and_go_on_with_the_others() -> None:
    async with commands() as (trilith, cluster):
        await trilith("mb", "box")
        await trilith("lock", "enable", "box", "--yes")
        for key in ("case/a", "case/a", "free", "gov", "kept"):
            await cluster.put(f"/buckets/box/objects/{key}", b"x")
        assert (await trilith("lock", "hold", "-r", "box/case/")).stdout == "set a legal hold on 2 versions\n"
        await trilith("lock", "set", "box/gov", "--days", "1")
        await trilith("lock", "set", "box/kept", "--until", "2100-01-01", "--compliance", code=1)
        await trilith("lock", "set", "box/kept", "--until", "2100-01-01T00:00Z", "--compliance", "--yes")
        assert "in that mode" in (await trilith("lock", "set", "box/kept", "--until", "2200-01-01", code=1)).stderr
        shown = (await trilith("lock", "show", "box/kept")).stdout
        assert shown == "compliance retention until 2100-01-01T00:00:00.000Z\nno legal hold\n"
        assert "COMPLIANCE until 2100-01-01" in (await trilith("stat", "box/kept")).stdout
        cleared = json.loads((await trilith("lock", "clear", "-r", "box", "--json", code=8)).stdout)
        assert (cleared["changed"], len(cleared["failed"])) == (3, 2)

        await trilith("rm", "box/kept")
        refused = await trilith("rb", "-r", "box", code=8)
        assert refused.stdout == "removed 1 version\n"
        assert "4 could not be deleted because of a lock" in refused.stderr
        assert "compliance retention until 2100-01-01T00:00:00Z" in refused.stderr
        await trilith("lock", "release", "-r", "box/case/")
        left = json.loads((await trilith("rb", "-r", "box", "--bypass", "--json", code=8)).stdout)
        assert (left["objects_removed"], [one["name"].split()[0] for one in left["failed"]]) == (3, ["box/kept"])
        assert (await trilith("ls", "box")).stdout == ""  # the delete marker stays with its version


async def test_a_key_that_may_not_read_a_lock_is_not_told_that_there_is_none() -> None:
    async with commands() as (trilith, cluster):
        await trilith("lock", "enable", "default", "--days", "30", "--yes")
        await cluster.put("/buckets/default/objects/key", b"x")
        ann = await user(cluster, "ann", allow("GetObject", "default/*"))
        key = {"AWS_ACCESS_KEY_ID": ann.access, "AWS_SECRET_ACCESS_KEY": ann.secret}
        refused = await trilith("lock", "show", "default/key", code=4, **key)
        assert "s3:GetObjectRetention" in refused.stderr
