"""Policies of users are stored as IAM stores them."""

import json

import pytest

from api.core.access.identities import compile_stored_policy
from tests.api.protocols.iam.local_iam import LocalIam
from tests.api.protocols.iam.sdk import document, trust
from tests.api.users import operator
from tests.api.whole_cluster import refused, running_cluster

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


@pytest.mark.parametrize(
    ("statement", "cause"),
    [
        ({"Action": "s3:DeleteObjects"}, "did you mean s3:DeleteObject?"),
        ({"Effect": "Allow", "NotAction": "s3:DeleteObjects"}, "did you mean s3:DeleteObject?"),
        ({"Action": "s3:*", "Condition": {"Bool": {"aws:SecureTransprt": "false"}}}, "aws:SecureTransport?"),
        ({"Action": "s3:*", "Resource": "arn:aws:s3:::b/${aws:usrname}/*"}, "aws:username?"),
        ({"Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::b"}, "actions on objects need BUCKET/KEY"),
    ],
)
async def test_a_restriction_that_a_typo_voids_is_refused_on_every_route(statement, cause) -> None:
    text = json.dumps({"Version": "2012-10-17", "Statement": {"Effect": "Deny", "Resource": "*"} | statement})
    await (iam := LocalIam()).user("ann")
    for action, given in CALLS.items():
        if name := next(iter(given.keys() & {"PolicyDocument", "Policy"}), None):
            assert (await iam(action, **given | {name: text})).code == "MalformedPolicyDocument"
    async with running_cluster() as cluster:
        await operator(cluster, "POST", "/users", {"name": "ann"})
        for path, body in (("/access/check", text.encode()), ("/users/ann/keys", {"policy": json.loads(text)})):
            assert cause in refused(await operator(cluster, "POST", path, body), 400, "MalformedPolicy")["message"]


def test_callers_share_their_compiled_policies_beyond_the_size_of_the_cache() -> None:
    texts = [document("s3:GetObject", resource=f"arn:aws:s3:::b{n}/*") for n in range(1100)]
    first, second = ([compile_stored_policy(text, "identity") for text in texts] for _ in range(2))
    assert all(one is other for one, other in zip(first, second, strict=True))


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
