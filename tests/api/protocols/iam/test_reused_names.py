"""A user or role that gets the name of a previous one does not get what policies granted to that one."""

import json

import pytest

from api.core.access.identities import compile_stored_policy, encode_stored_policy
from api.core.access.policies.decision import Caller
from tests.api.protocols.iam.local_iam import LocalIam
from tests.api.protocols.iam.sdk import document, running_sdk, trust
from tests.api.users import operator
from tests.api.whole_cluster import running_cluster

NUMBER = "123456789012"
ARN = f"arn:aws:iam::{NUMBER}:user/ann"


def readable_by(arn: str) -> str:
    return document("s3:ListBucket", resource="arn:aws:s3:::default", Principal={"AWS": arn})


@pytest.mark.parametrize(
    ("effect", "element", "meant"),
    [
        ("Allow", "Principal", {"old"}),
        ("Deny", "Principal", {"old", "new"}),
        ("Allow", "NotPrincipal", set()),
        ("Deny", "NotPrincipal", {"new"}),
    ],
)
def test_a_name_passes_on_only_its_restrictions(effect: str, element: str, meant: set[str]) -> None:
    named = [ARN, NUMBER] if (effect, element) == ("Deny", "NotPrincipal") else [ARN]
    written = {"Effect": effect, element: {"AWS": named}, "Action": "s3:*", "Resource": "arn:aws:s3:::b"}
    (statement,) = compile_stored_policy(
        encode_stored_policy(json.dumps({"Statement": written}), ("old",)), "bucket", "b"
    ).statements
    callers = [Caller("user", "id", NUMBER, ARN, incarnation=each) for each in ("old", "new")]
    assert {caller.incarnation for caller in callers if statement.covers_principal(caller.principal_names)} == meant
    renamed = Caller("user", "id", NUMBER, f"{ARN}-married", incarnation="old")
    assert statement.covers_principal(renamed.principal_names) == (effect == "Deny")


async def test_a_new_user_has_a_grant_only_after_the_policy_is_set_again() -> None:
    async with running_cluster() as cluster:
        app = {
            "name": "app",
            "access_key": "APP",
            "secret_key": "apps-secret",
            "buckets": ["default"],
            "rights": ["read"],
        }

        async def may_list() -> bool:
            return (await cluster.get("/buckets/default/objects", authorization="Bearer APP:apps-secret")).status == 200

        policy = readable_by((await operator(cluster, "POST", "/users", app)).json["arn"]).encode()
        await cluster.call("PUT", "/buckets/default/policy", policy)
        assert (await cluster.get("/buckets/default/policy")).body == policy
        assert await may_list()
        await operator(cluster, "DELETE", "/users/app")
        await operator(cluster, "POST", "/users", app)
        assert not await may_list()
        for mode in (b"public-read", b"private"):
            await cluster.put("/buckets/default/access", b'{"access": "%s"}' % mode)
        assert not await may_list()
        await cluster.call("PUT", "/buckets/default/policy", policy)
        assert await may_list()


@pytest.mark.exhaustive
async def test_a_new_role_has_no_grant_of_the_previous_one_or_its_sessions() -> None:
    async with running_sdk() as sdk:
        iam, s3, sts = sdk.client("iam"), sdk.client("s3"), sdk.client("sts", await sdk.user("ann"))
        trusted = trust((await sts.get_caller_identity())["Arn"])
        role = (await iam.create_role(RoleName="r", AssumeRolePolicyDocument=trusted))["Role"]
        assert role["AssumeRolePolicyDocument"] == json.loads(trusted)
        session = await sts.assume_role(RoleArn=role["Arn"], RoleSessionName="work")
        for arn in (role["Arn"], session["AssumedRoleUser"]["Arn"]):
            await s3.put_bucket_policy(Bucket="default", Policy=readable_by(arn))
            await sdk.client("s3", session["Credentials"]).list_objects(Bucket="default")
            await iam.delete_role(RoleName="r")
            await iam.create_role(RoleName="r", AssumeRolePolicyDocument=trusted)
            session = await sts.assume_role(RoleArn=role["Arn"], RoleSessionName="work")
            await sdk.client("s3", session["Credentials"]).refused("AccessDenied", "list_objects", Bucket="default")


@pytest.mark.parametrize("renamed", [False, True], ids=["created", "renamed"])
async def test_a_role_does_not_trust_the_next_user_of_a_name(renamed: bool) -> None:
    iam = LocalIam()
    successor = await iam.user("older")
    trusted = trust((await iam.done("CreateUser", UserName="ann")).value("CreateUserResult", "User", "Arn"))
    role = await iam.done("CreateRole", RoleName="r", AssumeRolePolicyDocument=trusted)
    arn = role.value("CreateRoleResult", "Role", "Arn")
    await iam.done("DeleteUser", UserName="ann")
    assert (await iam("UpdateAssumeRolePolicy", RoleName="r", PolicyDocument=trusted)).code == "MalformedPolicyDocument"
    if renamed:
        await iam.done("UpdateUser", UserName="older", NewUserName="ann")
    else:
        successor = await iam.user("ann")
    assert (await iam("AssumeRole", successor, RoleArn=arn, RoleSessionName="work")).code == "AccessDenied"
    await iam.done("UpdateAssumeRolePolicy", RoleName="r", PolicyDocument=trusted)
    await iam.done("AssumeRole", successor, RoleArn=arn, RoleSessionName="work")
