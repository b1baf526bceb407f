"""Commands that delete many objects."""

from unittest.mock import patch

from tests.api.cli.served import commands
from tests.api.protocols.s3.permissions.users import allow, user
from trilith._client import objects


async def test_objects_are_deleted_in_batches() -> None:
    async with commands() as (trilith, cluster):
        await trilith("mb", "box")
        await trilith("bucket", "set", "box", "--versioning")
        for key in "aabcde":
            await cluster.put(f"/buckets/box/objects/{key}", b"x")
        with (
            patch("api.client.removal.OPERATIONS_MAX", 3),
            patch.object(objects, "remove", wraps=objects.remove) as one,
        ):
            assert (await trilith("rm", "-r", "box")).stderr == "removed 5 objects\n"
            assert (await trilith("ls", "box")).stdout == ""
            assert '"objects_removed": 6' in (await trilith("bucket", "remove", "-r", "box", "--json")).stdout
        assert one.call_count == 0
        await trilith("stat", "box", code=3)


async def test_the_keys_before_one_that_is_refused_are_deleted() -> None:
    async with commands() as (trilith, cluster):
        for key in ("a1", "a2", "b"):
            await cluster.put(f"/buckets/default/objects/{key}", b"x")
        ann = await user(cluster, "ann", allow("ListBucket", "default"), allow("DeleteObject", "default/a*"))
        await trilith("rm", "-r", "default", code=8, AWS_ACCESS_KEY_ID=ann.access, AWS_SECRET_ACCESS_KEY=ann.secret)
        assert [entry["key"] for entry in (await cluster.get("/buckets/default/objects")).json["objects"]] == ["b"]
