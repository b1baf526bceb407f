"""Nobody gives permissions beyond his own by changing policies and keys, whatever his policies are."""

import json

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from api.core.access.policies.decision import AttachedPolicy, Caller, decide
from api.core.access.policies.document import Policy, parse
from api.protocols.iam.protocol.permissions import exceeds_caller_permissions
from cluster.errors import Refused
from tests.api.protocols.iam.local_iam import LocalIam, Signer
from tests.api.protocols.iam.sdk import document, running_sdk, trust

ACTIONS = ("s3:GetObject", "s3:PutObject", "s3:ListBucket", "iam:CreateUser")
PATTERNS = ("*", "s3:*", "s3:Get*", "s3:*Object", *ACTIONS)
RESOURCES = (
    "*",
    "arn:aws:s3:::*",
    "arn:aws:s3:::b*",
    "arn:aws:s3:::b",
    "arn:aws:s3:::b/*",
    "arn:aws:s3:::b/x?z",
    "arn:aws:s3:::b/x*",
    "arn:aws:s3:::b/*z",
    "arn:aws:s3:::b/${aws:username}",
    "arn:aws:s3:*:*:b/x*",
    "arn:aws:iam::000000000001:user/*",
)
TARGETS = (
    *(
        (action, f"arn:aws:s3:::b/{key}")
        for action in ACTIONS[:2]
        for key in ("", "x", "xyz", "xyyz", "z", "ann", "bob")
    ),
    *(("s3:ListBucket", f"arn:aws:s3:::{name}") for name in ("b", "bc", "c")),
    ("iam:CreateUser", "arn:aws:iam::000000000001:user/x"),
)


@st.composite
def policies(draw: st.DrawFn) -> Policy:
    """A valid identity policy."""
    statements = []
    for _ in range(draw(st.integers(1, 3))):
        actions = draw(st.lists(st.sampled_from(PATTERNS), min_size=1, max_size=2))
        resources = draw(st.lists(st.sampled_from(RESOURCES), min_size=1, max_size=2))
        statement: dict[str, object] = {
            "Effect": draw(st.sampled_from(["Allow"] * 7 + ["Deny"])),
            draw(st.sampled_from(["Action"] * 5 + ["NotAction"])): actions,
            draw(st.sampled_from(["Resource"] * 9 + ["NotResource"])): resources,
        }
        if draw(st.integers(0, 9)) == 9:
            statement["Condition"] = {"StringEquals": {"aws:username": "ann"}}
        statements.append(statement)
    try:
        return parse(json.dumps({"Version": "2012-10-17", "Statement": statements}), "identity")
    except Refused:  # an action that never applies to the resources
        return draw(st.just(parse(document("s3:GetObject"), "identity")))


def caller(name: str, *own: Policy, limit: Policy | None = None) -> Caller:
    attached = tuple(AttachedPolicy("p", policy) for policy in own)
    return Caller(
        "user",
        "a",
        "000000000001",
        f"arn:aws:iam::000000000001:user/{name}",
        identity_policies=attached,
        key_policy=limit,
        facts={"aws:username": name},
    )


@given(policies(), policies(), st.none() | policies(), policies())
@example(
    parse(document("s3:*"), "identity"), parse(document("*"), "identity"), None, parse(document("s3:Get*"), "identity")
)
def test_what_does_not_exceed_allows_nothing_new(
    first: Policy, second: Policy, limit: Policy | None, new: Policy
) -> None:
    ann, bob = caller("ann", first, second, limit=limit), caller("bob", new)
    if not exceeds_caller_permissions(ann, [new]):
        for action, arn in TARGETS:
            assert not decide(bob, action, arn, {}).allowed or decide(ann, action, arn, {}).allowed


@pytest.mark.parametrize(
    ("own", "new"),
    [
        (document("*"), document("s3:*")),
        (document("s3:*"), document("s3:GetObject", resource="arn:aws:s3:::b/*")),
        (
            document("s3:*", resource=["arn:aws:s3:::b", "arn:aws:s3:::b/*"]),
            document("s3:*", resource=["arn:aws:s3:::b/x/*", "arn:aws:s3:::b"]),
        ),
        (document("s3:Get*", "s3:PutObject"), document("s3:GetObject", "s3:PutObject", resource="arn:aws:s3:::b/*")),
    ],
)
def test_lesser_permissions_can_be_given(own: str, new: str) -> None:
    assert not exceeds_caller_permissions(caller("ann", parse(own, "identity")), [parse(new, "identity")])


DELEGATE = document("iam:*")
"""Everything with users, and nothing with buckets."""


async def test_who_manages_users_cannot_give_what_he_does_not_have() -> None:
    iam = LocalIam()
    ann = await iam.user("ann", DELEGATE)
    bob = await iam.user("bob", document("s3:*"), document("s3:DeleteObject", effect="Deny"))
    number = (await iam("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
    wide, allowed = document("s3:GetObject"), document("iam:GetUser")
    await iam.done("CreateGroup", GroupName="wide")
    await iam.done("PutGroupPolicy", GroupName="wide", PolicyName="p", PolicyDocument=wide)
    await iam.done("CreateRole", RoleName="wide", AssumeRolePolicyDocument=trust(number))
    await iam.done("PutRolePolicy", RoleName="wide", PolicyName="p", PolicyDocument=wide)
    arn = f"arn:aws:iam::{number}:policy/used"
    await iam.done("CreatePolicy", PolicyName="used", PolicyDocument=allowed)
    await iam.done("AttachUserPolicy", UserName="ann", PolicyArn=arn)
    await iam.done("PutUserPermissionsBoundary", UserName="bob", PermissionsBoundary=arn)
    refused = [
        ("CreateAccessKey", {"UserName": "bob"}),
        ("UpdateAccessKey", {"UserName": "bob", "AccessKeyId": bob.access_key, "Status": "Active"}),
        *(("PutUserPolicy", {"UserName": name, "PolicyName": "x", "PolicyDocument": wide}) for name in ("ann", "bob")),
        ("DeleteUserPolicy", {"UserName": "bob", "PolicyName": "p1"}),
        ("AttachUserPolicy", {"UserName": "ann", "PolicyArn": "arn:aws:iam::aws:policy/AdministratorAccess"}),
        ("CreatePolicyVersion", {"PolicyArn": arn, "PolicyDocument": wide, "SetAsDefault": "true"}),
        ("AddUserToGroup", {"GroupName": "wide", "UserName": "ann"}),
        ("UpdateAssumeRolePolicy", {"RoleName": "wide", "PolicyDocument": trust("*")}),
        ("DeleteUserPermissionsBoundary", {"UserName": "bob"}),
    ]
    before = len(iam.meta.commits)
    for action, parameters in refused:
        assert (await iam(action, ann, **parameters)).code == "AccessDenied", action
    assert len(iam.meta.commits) == before
    await iam.done("CreateUser", ann, UserName="carl")
    await iam.done("PutUserPolicy", ann, UserName="carl", PolicyName="p", PolicyDocument=allowed)
    carl = (await iam.done("CreateAccessKey", ann, UserName="carl")).signer
    await iam.done("GetUser", carl)
    for action, parameters in refused:
        await iam.done(action, **parameters)  # the account itself may


async def test_a_limited_session_or_key_makes_no_better_key() -> None:
    iam = LocalIam()
    ann = await iam.user("ann", document("*"))
    number = (await iam("GetCallerIdentity")).value("GetCallerIdentityResult", "Account")
    await iam.done("CreateRole", RoleName="admin", AssumeRolePolicyDocument=trust(number))
    await iam.done("PutRolePolicy", RoleName="admin", PolicyName="p", PolicyDocument=document("*"))
    role = {"RoleArn": f"arn:aws:iam::{number}:role/admin", "RoleSessionName": "work"}

    async def session(*limit: str) -> Signer:
        given = {"Policy": limit[0]} if limit else {}
        return (await iam.done("AssumeRole", ann, **role, **given)).signer

    limited = await session(document("iam:*"))
    for name in ("ann", "new"):
        if name == "new":
            await iam.done("CreateUser", limited, UserName="new")
            await iam.done("CreateAccessKey", limited, UserName="new")
        else:
            assert (await iam("CreateAccessKey", limited, UserName=name)).code == "AccessDenied"
    wide = {"UserName": "new", "PolicyName": "p", "PolicyDocument": document("s3:GetObject")}
    assert (await iam("PutUserPolicy", limited, **wide)).code == "AccessDenied"
    await iam.done("PutUserPolicy", await session(), **wide)


async def test_who_may_not_manage_keys_learns_neither_which_users_nor_which_keys_exist() -> None:
    async with running_sdk() as sdk:
        own = sdk.client("iam", await sdk.user("ann"))
        bob, key = (await sdk.user("bob"))["AccessKeyId"], "AKIA" + "A" * 16
        for user in ("bob", "nobody"):
            await own.refused("AccessDenied", "create_access_key", 403, UserName=user)
            await own.refused("AccessDenied", "list_access_keys", 403, UserName=user)
            for known in (bob, key):
                await own.refused("AccessDenied", "delete_access_key", 403, UserName=user, AccessKeyId=known)
        root = sdk.client("iam")
        await root.refused("NoSuchEntity", "create_access_key", 404, UserName="nobody")
        await root.refused("NoSuchEntity", "list_access_keys", 404, UserName="nobody")
        await root.refused("NoSuchEntity", "delete_access_key", 404, UserName="nobody", AccessKeyId=bob)
        await root.refused("NoSuchEntity", "delete_access_key", 404, UserName="ann", AccessKeyId=bob)
        assert len((await root.list_access_keys(UserName="bob"))["AccessKeyMetadata"]) == 1
