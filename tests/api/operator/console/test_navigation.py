"""The console links to the buckets and folders that the policies of a session open, and to no others."""

import json

import pytest

from tests.api.operator.administrators import root_of, statement
from tests.api.operator.console.signed_in import Browser, signed_in
from tests.api.users import ANN_SECRET, BOB_SECRET, add, add_ann_and_bob
from tests.api.whole_cluster import running_cluster

ARN = "arn:aws:s3:::"


def allow(action, resource, prefixes=None, **more):
    condition = {"Condition": {"StringLike": {"s3:prefix": prefixes}}} if prefixes else {}
    return {"Effect": "Allow", "Action": action, "Resource": ARN + resource, **condition, **more}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


async def iam(root, action, **parameters):
    answer = await root.call("POST", "/iam", {"Action": action, **parameters})
    assert answer.status == 200, answer.body
    return answer.json


async def member_of_group(cluster, root, *statements):
    """Return the browser of the user `eve`, whose group has a policy with these statements."""
    for bucket in ("docs", "docs-old", "other"):
        await root.call("PUT", f"/rest/buckets/{bucket}")
    await add(cluster, "eve", access_key="EVEKEY", secret_key=ANN_SECRET, own_account=False)
    await iam(root, "CreateGroup", GroupName="team")
    await iam(root, "PutGroupPolicy", GroupName="team", PolicyName="files", PolicyDocument=policy(*statements))
    await iam(root, "AddUserToGroup", GroupName="team", UserName="eve")
    eve = Browser(cluster)
    await eve.sign_in("EVEKEY", ANN_SECRET)
    return eve


async def places(browser, query=""):
    return [f"{one['bucket']}/{one['prefix']}" for one in (await browser.call("GET", f"/places{query}")).json["places"]]


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        ([allow("s3:ListBucket", "docs", ["team/*"]), allow("s3:*", "docs/team/*")], ["docs/team/"]),
        ([allow("s3:ListBucket", "docs", ["b/*", "a/*", "a/inner/*"])], ["docs/a/", "docs/b/"]),
        ([allow("s3:ListBucket", "docs", ["home/${aws:username}/*"])], ["docs/home/eve/"]),
        ([allow("s3:ListBucket", "docs", ["", "home/eve/*"])], ["docs/", "docs/home/eve/"]),
        ([allow("s3:*", "docs*")], ["docs/", "docs-old/"]),
        ([allow("s3:PutObject", "other/inbox/*")], ["other/inbox/"]),
        ([allow("s3:*", "docs*"), allow("s3:*", "docs-old*", Effect="Deny")], ["docs/"]),
        ([allow("s3:*", "missing*")], []),
        ([allow("s3:ListAllMyBuckets", "*")], ["default/", "docs/", "docs-old/", "other/"]),
    ],
)
async def test_a_member_of_a_group_gets_the_places_of_its_policy(statements, expected):
    async with signed_in() as (cluster, root):
        eve = await member_of_group(cluster, root, *statements)
        assert await places(eve) == expected
        assert await places(eve, "?bucket=docs") == [one for one in expected if one.startswith("docs/")]
        may_create = any(one["Resource"].endswith(("docs*", "missing*")) for one in statements)
        assert (await eve.call("GET", "/places")).json["may_create"] == may_create


async def test_a_bucket_policy_gives_a_place_only_to_those_whom_it_names():
    async with signed_in() as (cluster, root):
        await add_ann_and_bob(cluster)
        ann, bob = Browser(cluster), Browser(cluster)
        arn = (await ann.sign_in("ANNKEY", ANN_SECRET)).json["arn"]
        await bob.sign_in("BOBKEY", BOB_SECRET)
        await ann.call("PUT", "/rest/buckets/anns")
        shared = allow("s3:ListBucket", "default", ["for-ann/*"], Principal={"AWS": arn})
        public = allow("s3:GetObject", "default/open/*", Principal="*")
        assert (await root.call("PUT", "/rest/buckets/default/policy", policy(shared, public).encode())).status == 204
        assert (await places(ann), await places(bob)) == (["anns/", "default/for-ann/"], [])
        assert await places(root) == ["anns/", "default/"]
        assert (await ann.call("GET", "/places")).json["may_create"]


async def test_a_user_of_a_folder_learns_its_actions_and_what_a_deletion_destroys():
    async with signed_in() as (cluster, root):
        eve = await member_of_group(
            cluster, root, allow("s3:GetObject", "docs/team/*"), allow("s3:PutObject", "docs/team/*.jpg")
        )
        for state in ("enabled", "suspended"):
            await root.call("PUT", "/rest/buckets/docs/versioning", {"versioning": state})
            offers = (await eve.call("GET", "/offers?bucket=docs&prefix=team/")).json
            assert offers == {"pages": [], "actions": ["read", "write"], "versioning": state}
        assert (await eve.call("GET", "/offers?bucket=docs&prefix=private/")).json == {"pages": [], "actions": []}
        offers = (await root.call("GET", "/offers?bucket=docs")).json
        assert offers["actions"] == ["read", "write", "delete", "delete_versions"]


async def test_a_session_learns_which_settings_of_a_bucket_it_may_change():
    async with running_cluster() as cluster:
        root = await root_of(cluster)
        tagger = await root.add_user("tagger", statement("Allow", "s3:Get*", "s3:PutBucketTagging"))
        assert (await tagger.call("GET", "/offers/settings?bucket=default")).json == {
            "actions": ["s3:PutBucketTagging"]
        }
        assert "s3:DeleteBucket" in (await root.call("GET", "/offers/settings?bucket=default")).json["actions"]
