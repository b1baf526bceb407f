"""`trilith find` by tags, metadata and type, also during an upgrade."""

import json

from cluster.exit_codes import CommandExit
from tests.api.cli.served import commands
from tests.api.operator.administrators import root_of, statement
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET


async def fill(cluster):
    s3 = Client(cluster, ACCESS, SECRET)
    await s3("PUT", "/default/a", b"1", {"x-amz-tagging": "sum=1%2B1%3D2", "content-type": "image/png"})
    await s3("PUT", "/default/b", b"22", {"x-amz-tagging": "sum=", "x-amz-meta-by": "ann & bob"})


async def test_objects_are_found_and_an_incomplete_search_fails():
    async with commands() as (trilith, cluster):
        await fill(cluster)
        for words, expected in (
            (("--tag", "sum=1+1=2"), "a"),
            (("--tag", "sum="), "b"),
            (("--tag", "sum"), "ab"),
            (("--tag", "sum", "--meta", "By=ann & bob"), "b"),
            (("--type", "image/*"), "a"),
            (("--match", ""), ""),
        ):
            assert (await trilith("find", "default", *words)).stdout.split() == [f"default/{key}" for key in expected]
        await trilith("find", "default", "--tag", "a=1", "--tag", "a=2", code=2)

        deny = statement("Deny", "s3:GetObjectTagging", Resource="arn:aws:s3:::default/a")
        ann = await (await root_of(cluster)).add_user("ann", statement("Allow", "s3:*"), deny)
        access, _, secret = ann.key["authorization"].removeprefix("Bearer ").partition(":")
        keys = {"AWS_ACCESS_KEY_ID": access, "AWS_SECRET_ACCESS_KEY": secret}
        done = await trilith("find", "default", "--tag", "sum", "--json", code=CommandExit.INCOMPLETE, **keys)
        assert [one["key"] for one in json.loads(done.stdout)["objects"]] == ["b"]
        assert "left out 1 object whose tags" in done.stderr
