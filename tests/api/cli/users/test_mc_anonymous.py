"""`mc anonymous set none` succeeds only if the policy leaves nothing below the prefix public."""

from functools import partial

import trio
from click.testing import CliRunner

from api.cli.minio_server.mc import mc
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster


async def test_set_none_closes_its_prefix_and_fails_while_a_subfolder_is_public():
    async with running_cluster(chunkds=1) as cluster, served(cluster) as access:
        variables = {"MC_HOST_own": access.endpoint.replace("//", f"//{ACCESS}:{SECRET}@")}

        async def set_mode(mode, prefix):
            words = ["anonymous", "set", mode, f"own/default/{prefix}"]
            return await trio.to_thread.run_sync(lambda: CliRunner().invoke(mc, words, env=variables).exception)

        await cluster.put("/objects/site/a", b"a")
        for mode, prefix in (("download", "site/pictures/"), ("upload", "inbox"), ("download", "site/")):
            assert await set_mode(mode, prefix) is None
        assert (await cluster.call("GET", "/objects/site/a", key=None)).status == 200

        assert "the public folder default/site/pictures/" in (await set_mode("none", "site/")).message
        assert (await cluster.call("GET", "/objects/site/a", key=None)).status == 401
        assert await set_mode("none", "site/pictures/") is None
        assert await set_mode("none", "site/") is None
        assert (await set_mode("private", "")).code == "StillPublic"
        assert await set_mode("none", "inbox") is None
        assert await set_mode("private", "") is None


async def test_a_mode_is_also_a_command_as_in_the_oldest_mc():
    async with running_cluster(chunkds=1) as cluster, served(cluster) as access:
        variables = {"MC_HOST_own": access.endpoint.replace("//", f"//{ACCESS}:{SECRET}@")}
        await cluster.put("/objects/a", b"a")
        for mode, status in (("download", 200), ("none", 401)):
            run = partial(CliRunner().invoke, mc, ["policy", mode, "own/default"], env=variables)
            assert (await trio.to_thread.run_sync(run)).exception is None
            assert (await cluster.call("GET", "/objects/a", key=None)).status == status
