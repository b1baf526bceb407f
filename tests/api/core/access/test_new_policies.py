"""Policies of users are stored as IAM stores them."""

import json

from tests.api.protocols.iam.local_iam import LocalIam
from tests.api.protocols.iam.sdk import document, trust
from tests.api.whole_cluster import running_cluster

FOREIGN = document("iam:ListUsers", "s3:HeadBucket", "ses:SendEmail")
CLAIM = {"StringEquals": {"login:8443/:sub": "ann"}}
CALLS = {
    "PutUserPolicy": {"UserName": "ann", "PolicyName": "p", "PolicyDocument": FOREIGN},
    "CreatePolicy": {"PolicyName": "new", "PolicyDocument": FOREIGN},
    "CreateRole": {"RoleName": "new", "AssumeRolePolicyDocument": trust("*", Condition=CLAIM)},
    "GetFederationToken": {"Name": "guest", "Policy": FOREIGN},
}


async def test_unknown_actions_are_stored_and_grant_nothing() -> None:
    iam = LocalIam()
    ann = await iam.user("ann")
    for action, given in CALLS.items():
        await iam.done(action, **given)
    await iam.done("ListUsers", ann)
    assert (await iam("ListRoles", ann)).code == "AccessDenied"


async def test_a_bucket_policy_can_name_an_issuer_with_a_port() -> None:
    policy = document("s3:GetObject", resource="arn:aws:s3:::default/*", effect="Deny", Principal="*", Condition=CLAIM)
    async with running_cluster() as cluster:
        assert (await cluster.call("PUT", "/buckets/default/policy", policy.encode())).status == 204


async def test_the_check_of_a_policy_has_the_warnings() -> None:
    async with running_cluster() as cluster:
        for query, text, warning in (
            ("", FOREIGN, "s3:HeadBucket"),
            ("?kind=trust", trust("*", Condition=CLAIM), "issuer"),
        ):
            answer = await cluster.call("POST", f"/access/check{query}", text.encode(), app=cluster.apps.operator)
            assert warning in json.loads(answer.body)["warnings"][0]
