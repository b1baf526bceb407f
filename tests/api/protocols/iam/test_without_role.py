"""AssumeRole without a role gives at most the caller's permissions, and never stands in for a mistyped role."""

from urllib.parse import urlencode

import pytest

from api.core.access.principal import account_id
from cluster.config import S3Config
from tests.api.protocols.iam.local_iam import LocalIam
from tests.api.protocols.iam.sdk import document, trust
from tests.api.protocols.s3.signed_client import Client, session, two_users
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster

MADE_UP = "arn:xxx:xxx:xxx:xxxx"


async def post(client, **fields):
    return await client("POST", "/", urlencode(fields).encode(), {"content-type": "application/x-www-form-urlencoded"})


async def test_a_session_has_what_both_the_caller_and_its_policy_allow():
    async with two_users() as users:
        wide = await session(users.ann, Action="AssumeRole", Policy=document("s3:*"))
        assert [(await wide("GET", path)).status for path in ("/anns/k", "/bobs/k")] == [200, 403]
        policy = document("s3:PutObject", resource="arn:aws:s3:::default/in/*")
        narrow = await session(Client(users.cluster, ACCESS, SECRET), Action="AssumeRole", Policy=policy)
        assert [(await narrow("PUT", path)).status for path in ("/default/in/a", "/default/a")] == [200, 403]
        key = await users.cluster.apps.keyring.decrypt_session_token(narrow.access, narrow.token, deadline=float("inf"))
        assert (key.principal.kind, key.principal.caller.superuser) == ("user", False)


async def test_a_session_cannot_be_renewed_or_tagged_and_a_policy_can_deny_it():
    iam = LocalIam()
    ann, bob = await iam.user("ann"), await iam.user("bob", document("sts:AssumeRole", effect="Deny"))
    temporary = (await iam.done("AssumeRole", ann, RoleArn=MADE_UP)).signer
    assert [(await iam("AssumeRole", by, RoleArn=MADE_UP)).code for by in (temporary, bob)] == ["AccessDenied"] * 2
    assert (
        await iam("AssumeRole", ann, RoleArn=MADE_UP, Tags__member__1__Key="a", Tags__member__1__Value="b")
    ).status == 400


@pytest.mark.parametrize("like_minio", [False, True])
async def test_a_made_up_role_is_ignored_and_a_mistyped_one_fails(like_minio):
    async with running_cluster(s3=S3Config(like_minio=like_minio)) as cluster:
        iam, sts = (Client(cluster, ACCESS, SECRET, service=service) for service in ("iam", "sts"))
        number = account_id(ACCESS)
        await post(
            iam, Action="CreateRole", Version="2010-05-08", RoleName="reader", AssumeRolePolicyDocument=trust(number)
        )
        for arn, works in {
            MADE_UP: True,
            "": like_minio,
            "arn:aws:iam::123456789012:role/dummy": like_minio,
            "anything": like_minio,
            f"arn:aws:iam::{number}:role/raeder": False,
            "arn:aws:iam::123456789012:role/reader": False,
            "reader": False,
        }.items():
            response = await post(sts, Action="AssumeRole", Version="2011-06-15", RoleArn=arn, RoleSessionName="job")
            assert (response.status == 200) == works, arn
