"""Users, access keys, groups, roles and policies by an SDK: what it writes it reads again, and permissions take
effect."""

import pytest
import trio
from botocore.exceptions import ClientError

from tests.api.protocols.iam.sdk import document, running_sdk, trust


async def test_a_user_has_exactly_the_permissions_of_its_policies() -> None:
    async with running_sdk() as sdk:
        iam, s3 = sdk.client("iam"), sdk.client("s3")
        await s3.create_bucket(Bucket="photos")
        await s3.put_object(Bucket="photos", Key="a", Body=b"1")
        made = (await iam.create_user(UserName="ann", Path="/staff/", Tags=[{"Key": "team", "Value": "a b"}]))["User"]
        number = (await sdk.client("sts").get_caller_identity())["Account"]
        assert made["Arn"] == f"arn:aws:iam::{number}:user/staff/ann"
        assert made["UserId"].startswith("AIDA")
        assert (await iam.get_user(UserName="ann"))["User"] == made
        key = (await iam.create_access_key(UserName="ann"))["AccessKey"]
        ann = sdk.client("s3", key)
        await ann.refused("AccessDenied", "get_object", Bucket="photos", Key="a")
        read = document("s3:GetObject", resource="arn:aws:s3:::photos/*")
        await iam.put_user_policy(UserName="ann", PolicyName="read", PolicyDocument=read)
        assert (await ann.get_object(Bucket="photos", Key="a"))["ContentLength"] == 1
        await ann.refused("AccessDenied", "put_object", 403, Bucket="photos", Key="a", Body=b"2")
        await ann.refused("AccessDenied", "list_objects_v2", Bucket="photos")
        identity = await sdk.client("sts", key).get_caller_identity()
        assert (identity["Arn"], identity["UserId"]) == (made["Arn"], made["UserId"])
        own = sdk.client("iam", key)
        message = await own.refused("AccessDenied", "list_users", 403)
        assert message.startswith(f"User: {made['Arn']} is not authorized to perform: iam:ListUsers on resource: *")
        await iam.update_access_key(UserName="ann", AccessKeyId=key["AccessKeyId"], Status="Inactive")
        # The code of the first refusal depends on whether the key is still cached.
        with pytest.raises(ClientError, match=r"\((AccessDenied|InvalidAccessKeyId)\)"):
            await ann.get_object(Bucket="photos", Key="a")
        await ann.refused("InvalidAccessKeyId", "get_object", 403, Bucket="photos", Key="a")
        await own.refused("InvalidClientTokenId", "get_user", 403)
        await iam.refused("DeleteConflict", "delete_user", 409, UserName="ann")
        await iam.delete_access_key(UserName="ann", AccessKeyId=key["AccessKeyId"])
        await iam.delete_user_policy(UserName="ann", PolicyName="read")
        await iam.delete_user(UserName="ann")
        await iam.refused("NoSuchEntity", "get_user", 404, UserName="ann")


@pytest.mark.exhaustive
async def test_groups_and_managed_policies_give_permissions() -> None:
    async with running_sdk() as sdk:
        iam, s3 = sdk.client("iam"), sdk.client("s3")
        await s3.create_bucket(Bucket="photos")
        key = await sdk.user("ann")
        ann = sdk.client("s3", key)
        await iam.create_group(GroupName="readers")
        await iam.add_user_to_group(GroupName="readers", UserName="ann")
        assert [user["UserName"] for user in (await iam.get_group(GroupName="readers"))["Users"]] == ["ann"]
        assert [one["GroupName"] for one in (await iam.list_groups_for_user(UserName="ann"))["Groups"]] == ["readers"]
        of_aws = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"
        assert (await iam.get_policy(PolicyArn=of_aws))["Policy"]["DefaultVersionId"] == "v1"
        assert (await iam.list_entities_for_policy(PolicyArn=of_aws))["PolicyGroups"] == []
        await ann.refused("AccessDenied", "list_objects_v2", Bucket="photos")
        await iam.attach_group_policy(GroupName="readers", PolicyArn=of_aws)
        await ann.list_objects_v2(Bucket="photos")
        listed = (await iam.list_attached_group_policies(GroupName="readers"))["AttachedPolicies"]
        assert listed == [{"PolicyName": "AmazonS3ReadOnlyAccess", "PolicyArn": of_aws}]
        users = await iam.list_entities_for_policy(PolicyArn=of_aws)
        assert [one["GroupName"] for one in users["PolicyGroups"]] == ["readers"]
        await iam.refused("AccessDenied", "delete_policy", PolicyArn=of_aws)
        made = (await iam.create_policy(PolicyName="write", PolicyDocument=document("s3:GetObject")))["Policy"]
        arn = made["Arn"]
        await iam.attach_user_policy(UserName="ann", PolicyArn=arn)
        await ann.refused("AccessDenied", "put_object", Bucket="photos", Key="a", Body=b"2")
        wider = document("s3:PutObject")
        version = await iam.create_policy_version(PolicyArn=arn, PolicyDocument=wider, SetAsDefault=True)
        assert version["PolicyVersion"]["VersionId"] == "v2"
        await ann.put_object(Bucket="photos", Key="a", Body=b"2")
        shown = (await iam.get_policy_version(PolicyArn=arn, VersionId="v2"))["PolicyVersion"]["Document"]
        assert shown["Statement"][0]["Action"] == ["s3:PutObject"]
        await iam.refused("DeleteConflict", "delete_policy_version", PolicyArn=arn, VersionId="v2")
        await iam.set_default_policy_version(PolicyArn=arn, VersionId="v1")
        await ann.refused("AccessDenied", "put_object", Bucket="photos", Key="a", Body=b"2")
        assert [one["VersionId"] for one in (await iam.list_policy_versions(PolicyArn=arn))["Versions"]] == ["v2", "v1"]
        limit = (await iam.create_policy(PolicyName="limit", PolicyDocument=document("s3:PutObject")))["Policy"]["Arn"]
        await iam.put_user_permissions_boundary(UserName="ann", PermissionsBoundary=limit)
        await ann.refused("AccessDenied", "list_objects_v2", Bucket="photos")
        boundary = (await iam.get_user(UserName="ann"))["User"]["PermissionsBoundary"]
        assert boundary["PermissionsBoundaryArn"] == limit
        await iam.delete_user_permissions_boundary(UserName="ann")
        await ann.list_objects_v2(Bucket="photos")
        names = [one["PolicyName"] for one in (await iam.list_policies(Scope="Local"))["Policies"]]
        assert names == ["limit", "write"]
        both = iam.blocking.get_paginator("list_policies").paginate(PaginationConfig={"PageSize": 3})
        pages = await trio.to_thread.run_sync(lambda: list(both))
        found = [one["PolicyName"] for page in pages for one in page["Policies"]]
        assert found[:2] == names
        assert {"AdministratorAccess", "ReadOnlyAccess"} < set(found)
        assert len(set(found)) == len(found) > 8
        await iam.remove_user_from_group(GroupName="readers", UserName="ann")
        await ann.refused("AccessDenied", "list_objects_v2", Bucket="photos")


async def test_invalid_requests_get_the_documented_errors() -> None:
    async with running_sdk() as sdk:
        iam = sdk.client("iam")
        await iam.create_user(UserName="ann")
        await iam.refused("EntityAlreadyExists", "create_user", 409, UserName="ann")
        await iam.refused(
            "NoSuchEntity", "put_user_policy", 404, UserName="x", PolicyName="p", PolicyDocument=document("*")
        )
        for text in ("{", document("Nothing"), trust("*")):
            await iam.refused(
                "MalformedPolicyDocument", "put_user_policy", 400, UserName="ann", PolicyName="p", PolicyDocument=text
            )
        await iam.refused("ValidationError", "create_user", 400, UserName="a b")
        await iam.refused("ValidationError", "create_user", 400, UserName="b", Path="x")
        await iam.refused(
            "NoSuchEntity", "create_user", UserName="b", PermissionsBoundary="arn:aws:iam::aws:policy/None"
        )
        await iam.refused("NoSuchEntity", "get_user", UserName="b")
        await iam.refused(
            "LimitExceeded",
            "put_user_policy",
            409,
            UserName="ann",
            PolicyName="p",
            PolicyDocument=document(
                "s3:GetObject", resource=["arn:aws:s3:::" + "b" * 60 + str(n) + "/*" for n in range(40)]
            ),
        )
        await iam.refused("InvalidAction", "create_login_profile", 400, UserName="ann", Password="p")
        summary = (await iam.get_account_summary())["SummaryMap"]
        assert (summary["Users"], summary["Roles"], summary["GroupsPerUserQuota"]) == (1, 0, 1000)
        assert (await iam.list_account_aliases())["AccountAliases"] == []


async def test_tags_and_roles_can_be_changed() -> None:
    async with running_sdk() as sdk:
        iam = sdk.client("iam")
        number = (await sdk.client("sts").get_caller_identity())["Account"]
        made = await iam.create_role(
            RoleName="r", AssumeRolePolicyDocument=trust(number), Description="old", Tags=[{"Key": "a", "Value": "1"}]
        )
        assert made["Role"]["AssumeRolePolicyDocument"]["Statement"][0]["Principal"] == {"AWS": [number]}
        await iam.update_role(RoleName="r", Description="new", MaxSessionDuration=7200)
        await iam.tag_role(RoleName="r", Tags=[{"Key": "b", "Value": "2"}])
        await iam.untag_role(RoleName="r", TagKeys=["a"])
        role = (await iam.get_role(RoleName="r"))["Role"]
        assert (role["Description"], role["MaxSessionDuration"], role["Tags"]) == (
            "new",
            7200,
            [{"Key": "b", "Value": "2"}],
        )
        assert (await iam.list_role_tags(RoleName="r"))["Tags"] == role["Tags"]
        await iam.put_role_policy(RoleName="r", PolicyName="p", PolicyDocument=document("s3:*"))
        assert (await iam.list_role_policies(RoleName="r"))["PolicyNames"] == ["p"]
        await iam.refused("DeleteConflict", "delete_role", RoleName="r")
        await iam.delete_role_policy(RoleName="r", PolicyName="p")
        assert (await iam.list_instance_profiles_for_role(RoleName="r"))["InstanceProfiles"] == []
        await iam.delete_role(RoleName="r")
        assert (await iam.list_roles())["Roles"] == []
        for number_ in range(5):
            await iam.create_user(UserName=f"u{number_}")
        await iam.update_user(UserName="u0", NewUserName="v0", NewPath="/a/")
        first = await iam.list_users(MaxItems=3)
        assert first["IsTruncated"]
        rest = await iam.list_users(Marker=first["Marker"])
        assert [one["UserName"] for one in first["Users"] + rest["Users"]] == ["u1", "u2", "u3", "u4", "v0"]
        assert [one["Arn"] for one in (await iam.list_users(PathPrefix="/a/"))["Users"]] == [
            f"arn:aws:iam::{number}:user/a/v0"
        ]
