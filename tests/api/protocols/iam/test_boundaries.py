"""An administrator delegates the management of users, within a permissions boundary that the delegate cannot lift."""

import json

import pytest

from tests.api.protocols.iam.local_iam import LocalIam, Signer
from tests.api.protocols.iam.sdk import document

READING = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
WITHIN = ["iam:CreateUser", "iam:*UserPolicy", "iam:*UserPermissionsBoundary"]


async def delegate(operator: str = "StringEquals", pattern: str = "ARN") -> tuple[LocalIam, Signer, str]:
    """A user without permissions in S3, whose own boundary names that of the users it may manage; and that ARN."""
    iam = LocalIam()
    made = await iam.done("CreatePolicy", PolicyName="staff", Path="/limits/", PolicyDocument=document("s3:*"))
    staff = made.value("CreatePolicyResult", "Policy", "Arn")
    condition = {operator: {"iam:PermissionsBoundary": pattern.replace("ARN", staff)}}
    statements = [
        {"Effect": "Allow", "Action": WITHIN, "Resource": "*", "Condition": condition},
        {"Effect": "Allow", "Action": ["iam:*AccessKey*", "iam:CreatePolicy*", "sts:*"], "Resource": "*"},
    ]
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    own = (await iam.done("CreatePolicy", PolicyName="own", PolicyDocument=text)).value(
        "CreatePolicyResult", "Policy", "Arn"
    )
    admin = await iam.user("admin", document("iam:*", "sts:*"))
    await iam.done("PutUserPermissionsBoundary", UserName="admin", PermissionsBoundary=own)
    await iam.user("free", document("s3:*"))
    return iam, admin, staff


async def test_the_delegate_gives_permissions_that_it_lacks_to_users_with_the_boundary() -> None:
    iam, admin, staff = await delegate()
    assert (await iam("CreateUser", admin, UserName="new")).code == "AccessDenied"
    await iam.done("CreateUser", admin, UserName="new", PermissionsBoundary=staff)
    for name, code in (("new", ""), ("free", "AccessDenied"), ("admin", "AccessDenied")):
        assert (await iam("AttachUserPolicy", admin, UserName=name, PolicyArn=READING)).code == code
        assert (
            await iam("PutUserPolicy", admin, UserName=name, PolicyName="x", PolicyDocument=document("*"))
        ).code == code
    await iam.done("CreateAccessKey", admin, UserName="new")
    assert (await iam("CreateAccessKey", admin, UserName="free")).code == "AccessDenied"


async def test_the_delegate_cannot_lift_the_boundary() -> None:
    iam, admin, staff = await delegate()
    await iam.done("CreateUser", admin, UserName="new", PermissionsBoundary=staff)
    wider = "arn:aws:iam::aws:policy/AdministratorAccess"
    for action, given in (
        ("DeleteUserPermissionsBoundary", {"UserName": "new"}),
        ("PutUserPermissionsBoundary", {"UserName": "new", "PermissionsBoundary": wider}),
        ("CreatePolicyVersion", {"PolicyArn": staff, "PolicyDocument": document("*"), "SetAsDefault": "true"}),
    ):
        assert (await iam(action, admin, **given)).code == "AccessDenied", action


@pytest.mark.parametrize("pattern", ["*", "ARN*", "*staff"])
async def test_a_condition_that_a_new_policy_could_meet_delegates_nothing(pattern: str) -> None:
    iam, admin, staff = await delegate("StringLike", pattern)
    await iam.done("CreateUser", admin, UserName="new", PermissionsBoundary=staff)
    assert (await iam("AttachUserPolicy", admin, UserName="new", PolicyArn=READING)).code == "AccessDenied"


async def test_a_deny_on_a_policy_holds_whatever_path_the_request_writes() -> None:
    iam = LocalIam()
    denied = document("iam:Attach*", effect="Deny", Condition={"ArnEquals": {"iam:PolicyARN": READING}})
    admin = await iam.user("admin", document("*"), denied)
    answer = await iam("AttachUserPolicy", admin, UserName="admin", PolicyArn=READING.replace("policy/", "policy/x/"))
    assert (answer.code, b"denied by statement 1" in answer.body) == ("AccessDenied", True)
