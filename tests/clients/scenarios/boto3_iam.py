"""boto3 with access control: users, roles, bucket policies, ACLs and the public access block."""

import json
from typing import Any

import boto3
from botocore import UNSIGNED

from tests.clients.scenarios.aws import AT, bucket, client, refused
from tests.clients.scenarios.steps import new_name, run

s3, iam, sts = client(), boto3.client("iam", **AT), boto3.client("sts", **AT)


def policy(*actions: str, **more: Any) -> str:
    """A policy of one statement."""
    statement = {"Effect": "Allow", "Action": list(actions), **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def by(service: str, keys: dict[str, Any]) -> Any:
    """A client with other credentials than root's."""
    given = {"aws_access_key_id": keys["AccessKeyId"], "aws_secret_access_key": keys["SecretAccessKey"]}
    return boto3.client(service, aws_session_token=keys.get("SessionToken"), **given, **AT)


def a_user_and_a_role() -> None:
    """The user may read one prefix; the role, which it assumes, may write there."""
    with bucket(s3, "iam") as name:
        s3.put_object(Bucket=name, Key="public/a", Body=b"1")
        s3.put_object(Bucket=name, Key="private/a", Body=b"2")
        below, user, role = f"arn:aws:s3:::{name}/public/*", new_name("user"), new_name("role")
        arn = iam.create_user(UserName=user)["User"]["Arn"]
        iam.put_user_policy(UserName=user, PolicyName="read", PolicyDocument=policy("s3:GetObject", Resource=below))
        key = iam.create_access_key(UserName=user)["AccessKey"]
        own = by("s3", key)
        assert own.get_object(Bucket=name, Key="public/a")["Body"].read() == b"1"
        refused("AccessDenied", own.get_object, Bucket=name, Key="private/a")
        refused("AccessDenied", own.put_object, Bucket=name, Key="public/a", Body=b"3")
        refused("AccessDenied", own.list_objects_v2, Bucket=name)
        refused("AccessDenied", by("iam", key).list_users)

        trust = policy("sts:AssumeRole", Principal={"AWS": arn})
        made = iam.create_role(RoleName=role, AssumeRolePolicyDocument=trust)["Role"]
        iam.put_role_policy(RoleName=role, PolicyName="write", PolicyDocument=policy("s3:PutObject", Resource=below))
        wanted = {"RoleArn": made["Arn"], "RoleSessionName": "work"}
        session = by("s3", by("sts", key).assume_role(**wanted)["Credentials"])
        session.put_object(Bucket=name, Key="public/a", Body=b"3")
        refused("AccessDenied", session.get_object, Bucket=name, Key="public/a")
        refused("AccessDenied", session.put_object, Bucket=name, Key="private/a", Body=b"3")
        refused("AccessDenied", sts.assume_role, **wanted)
        assert own.get_object(Bucket=name, Key="public/a")["Body"].read() == b"3"

        iam.delete_role_policy(RoleName=role, PolicyName="write")
        refused("AccessDenied", session.put_object, Bucket=name, Key="public/a", Body=b"4")
        iam.delete_role(RoleName=role)
        iam.delete_access_key(UserName=user, AccessKeyId=key["AccessKeyId"])
        iam.delete_user_policy(UserName=user, PolicyName="read")
        iam.delete_user(UserName=user)


def policies_acls_and_the_public_access_block() -> None:
    """A policy and ACLs open a bucket to anonymous requests, until that is blocked."""
    anybody = client(signature_version=UNSIGNED)
    with bucket(s3, "public") as name:
        at = {"Bucket": name, "Key": "a"}
        s3.put_object(**at, Body=b"1")
        public = policy("s3:GetObject", Principal="*", Resource=f"arn:aws:s3:::{name}/*")
        s3.put_bucket_policy(Bucket=name, Policy=public)
        assert s3.get_bucket_policy(Bucket=name)["Policy"] == public
        assert s3.get_bucket_policy_status(Bucket=name)["PolicyStatus"] == {"IsPublic": True}
        assert anybody.get_object(**at)["Body"].read() == b"1"
        s3.delete_bucket_policy(Bucket=name)
        refused("AccessDenied", anybody.get_object, **at)

        s3.put_bucket_ownership_controls(
            Bucket=name, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
        )
        refused("AccessDenied", s3.put_object_acl, **at, ACL="public-read")
        s3.delete_public_access_block(Bucket=name)
        s3.put_object_acl(**at, ACL="public-read")
        s3.put_bucket_acl(Bucket=name, ACL="public-read")
        for acl in (s3.get_object_acl(**at), s3.get_bucket_acl(Bucket=name)):
            assert {grant["Permission"] for grant in acl["Grants"]} == {"READ", "FULL_CONTROL"}
        assert anybody.get_object(**at)["Body"].read() == b"1"
        assert anybody.list_objects_v2(Bucket=name)["KeyCount"] == 1

        block = dict.fromkeys(
            ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"), True
        )
        s3.put_public_access_block(Bucket=name, PublicAccessBlockConfiguration=block)
        assert s3.get_public_access_block(Bucket=name)["PublicAccessBlockConfiguration"] == block
        refused("AccessDenied", anybody.get_object, **at)
        refused("AccessDenied", anybody.list_objects_v2, Bucket=name)
        refused("AccessDenied", s3.put_bucket_policy, Bucket=name, Policy=public)


run([a_user_and_a_role, policies_acls_and_the_public_access_block])
