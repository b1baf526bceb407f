"""Names in an account, and the keys of a user's or role's tags, ignore letter case."""

import pytest

from cluster.feature_level import LEVEL
from metaraft.check.iam import find_iam_errors
from metaraft.protocol.commands.steward import RaiseLevel
from tests.api.protocols.iam.local_iam import LocalIam
from tests.api.protocols.iam.sdk import document, trust

MORE = {
    "User": {},
    "Group": {},
    "Role": {"AssumeRolePolicyDocument": trust("ec2.amazonaws.com", kind="Service")},
    "Policy": {"PolicyDocument": document("s3:GetObject")},
    "InstanceProfile": {},
}


async def create(iam, kind, name):
    return await iam(f"Create{kind}", **{f"{kind}Name": name}, **MORE[kind])


def texts(answer, name):
    """The texts of all elements of that name."""

    def walk(node):
        return [node.text] if node.name == name else [text for child in node.children for text in walk(child)]

    return walk(answer.tree)


async def listed(iam, action, element, **given):
    """A list, read one item at a time."""
    found, marker = [], [""]
    while marker:
        page = await iam.done(action, MaxItems="1", Marker=marker[0], **given)
        found += texts(page, element)
        marker = texts(page, "Marker")
    return found


@pytest.mark.parametrize("kind", MORE)
async def test_a_name_is_unique_and_sorted_whatever_its_case(kind):
    iam = LocalIam()
    for name in ("Cat", "bee", "Ant", "dog"):
        assert (await create(iam, kind, name)).status == 200
    assert (await create(iam, kind, "cAT")).code == "EntityAlreadyExists"
    action, given = ("ListPolicies", {"Scope": "Local"}) if kind == "Policy" else (f"List{kind}s", {})
    assert await listed(iam, action, f"{kind}Name", **given) == ["Ant", "bee", "Cat", "dog"]
    if kind != "Policy":
        assert texts(await iam.done(f"Get{kind}", **{f"{kind}Name": "CAT"}), f"{kind}Name") == ["Cat"]
        await iam.done(f"Delete{kind}", **{f"{kind}Name": "cat"})
        assert (await create(iam, kind, "cAT")).status == 200


async def test_another_spelling_means_the_same_user_and_inline_policy():
    iam = LocalIam()
    await iam.user("Ann", document("s3:GetObject"))
    await iam.user("bob")
    assert texts(await iam.done("CreateAccessKey", UserName="ANN"), "UserName") == ["Ann"]
    for name in ("P0", "Q", "a"):
        await iam.done("PutUserPolicy", UserName="ann", PolicyName=name, PolicyDocument=document("s3:PutObject"))
    assert await listed(iam, "ListUserPolicies", "member", UserName="ann") == ["a", "p0", "Q"]
    assert "PutObject" in texts(await iam.done("GetUserPolicy", UserName="ann", PolicyName="P0"), "PolicyDocument")[0]
    await iam.done("DeleteUserPolicy", UserName="ann", PolicyName="q")
    assert (await iam("UpdateUser", UserName="ann", NewUserName="BOB")).code == "EntityAlreadyExists"
    await iam.done("UpdateUser", UserName="ann", NewUserName="ANN")
    assert await listed(iam, "ListAccessKeys", "UserName", UserName="ann") == ["ANN", "ANN"]
    assert list(find_iam_errors(iam.meta.state.rows)) == []


async def test_another_spelling_does_not_get_past_a_deny():
    iam = LocalIam()
    await iam.user("boss")
    await iam.done("CreateUser", UserName="bob", Tags__member__1__Key="Team", Tags__member__1__Value="blue")
    arn = texts(await create(iam, "Policy", "Admin"), "Arn")[0]
    ann = await iam.user(
        "ann",
        document("*"),
        document("iam:*", effect="Deny", resource=["arn:aws:iam::*:user/boss", "arn:aws:iam::*:user/top/bob"]),
        document("iam:*", effect="Deny", Condition={"ForAnyValue:StringEquals": {"aws:TagKeys": "Team"}}),
    )
    for action, given in (
        ("GetUser", {"UserName": "BOSS"}),
        ("ListAccessKeys", {"UserName": "BOSS"}),
        ("UpdateUser", {"UserName": "BOB", "NewPath": "/top/"}),
        ("UntagUser", {"UserName": "bob", "TagKeys__member__1": "team"}),
        ("TagUser", {"UserName": "bob", "Tags__member__1__Key": "team", "Tags__member__1__Value": "red"}),
    ):
        assert (await iam(action, ann, **given)).code == "AccessDenied", action
    await iam.done("UntagUser", ann, UserName="BOB", TagKeys__member__1="other")
    assert (await iam("AttachUserPolicy", UserName="bob", PolicyArn=arn.lower())).code == "NoSuchEntity"


@pytest.mark.parametrize(("kind", "left"), [("User", ["TEAM"]), ("Role", ["TEAM"]), ("InstanceProfile", None)])
async def test_only_users_and_roles_ignore_the_case_of_tag_keys(kind, left):
    iam, name = LocalIam(), {f"{kind}Name": "one"}
    await create(iam, kind, "one")

    async def tag(*keys):
        given = {f"Tags__member__{n}__{part}": key for n, key in enumerate(keys, 1) for part in ("Key", "Value")}
        return await iam(f"Tag{kind}", **name, **given)

    await tag("team", "cost")
    await tag("TEAM")
    await iam.done(f"Untag{kind}", **name, TagKeys__member__1="Cost")
    assert await listed(iam, f"List{kind}Tags", "Value", **name) == (left or ["cost", "TEAM", "team"])
    assert (await tag("a", "A")).code == ("InvalidInput" if left else "")


async def test_names_of_level_2_that_differ_only_in_case_keep_working():
    iam = LocalIam(level=2)
    keys = {name: await iam.user(name) for name in ("ann", "Ann", "Bob")}
    for key in ("team", "Team"):
        await iam.done("TagUser", UserName="Bob", Tags__member__1__Key=key, Tags__member__1__Value="")
    for level in range(3, LEVEL + 1):
        iam.meta.state.do(RaiseLevel(level))
    assert await listed(iam, "ListUsers", "UserName") == ["Ann", "ann", "Bob"]
    for name, key in keys.items():
        assert await listed(iam, "ListAccessKeys", "AccessKeyId", UserName=name) == [key.access_key]
    assert (await iam("GetUser", UserName="ANN")).code == "NoSuchEntity"
    assert (await create(iam, "User", "ANN")).code == "EntityAlreadyExists"
    await iam.done("UpdateUser", UserName="ann", NewPath="/staff/")
    await iam.done("UntagUser", UserName="bob", TagKeys__member__1="team")
    assert await listed(iam, "ListUserTags", "Key", UserName="bob") == ["Team"]
