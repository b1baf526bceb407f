"""What the commands say about the bucket of a target."""

from cluster.exit_codes import CommandExit
from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.served_cluster import served
from tests.api.steward.replication.sites import site
from tests.api.whole_cluster import ACCESS, SECRET


async def test_add_and_test_warn_unless_the_bucket_is_known_to_have_versioning():
    async def asks_for_versioning(line):
        return "?versioning" in line

    async with site() as near, served(near.cluster, operator=True) as operator:
        keys = {"AWS_ACCESS_KEY_ID": ACCESS, "AWS_SECRET_ACCESS_KEY": SECRET, "TRILITH_TARGET_SECRET": SECRET}
        trilith, at = Trilith(NO_KEYS | keys), ("--endpoint", operator.endpoint)

        async def warnings(name, bucket, code=0):
            added = await trilith("target", "add", name, f"s3+{near.url}/{bucket}", "--login", ACCESS, *at)
            assert added.stdout == f"arn:aws:s3:::{name}\n"
            return added.stderr, (await trilith("target", "test", name, *at, code=code)).stderr

        assert await warnings("good", "data") == ("", "")
        await near.ok("PUT", "/plain")
        for text in await warnings("plain", "plain"):
            assert "does not have versioning enabled" in text
            assert "permanently deletes its replica" in text
        assert "cannot be read" in (await warnings("missing", "missing", CommandExit.UNAVAILABLE))[0]
        near.wire.drops = asks_for_versioning
        assert all("cannot be read" in text for text in await warnings("mute", "data"))
