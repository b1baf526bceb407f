"""Checks what a tool has provisioned: a bucket, a user and a role of one name."""

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

TAGS = ({"team": "blue", "old": "a", "older": "b"}, {"team": "red", "new key": "c/d"})
"""The tags at first, and after a change."""


def client(store, service, *key):
    """A client with an access key, its secret and perhaps a session token; by default with the root key."""
    key = key or (store.access.access_key, store.access.secret_key)
    names = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
    return botocore.session.get_session().create_client(
        service,
        "us-east-1",
        endpoint_url=store.access.endpoint,
        config=Config(proxies={}),
        **dict(zip(names, key, strict=False)),
    )


def check_present(store, name, tags, key):
    """All three have the tags. The user's key may read the bucket's objects, and list them only in the role."""
    s3, iam = client(store, "s3"), client(store, "iam")
    role, user = iam.get_role(RoleName=name)["Role"], iam.get_user(UserName=name)["User"]
    for found in (s3.get_bucket_tagging(Bucket=name)["TagSet"], role["Tags"], user["Tags"]):
        assert {tag["Key"]: tag["Value"] for tag in found} == tags
    s3.put_object(Bucket=name, Key="dog.jpg", Body=b"a dog")
    assert client(store, "s3", *key).get_object(Bucket=name, Key="dog.jpg")["Body"].read() == b"a dog"
    with pytest.raises(ClientError, match="AccessDenied"):
        client(store, "s3", *key).list_objects_v2(Bucket=name)
    session = client(store, "sts", *key).assume_role(RoleArn=role["Arn"], RoleSessionName="test")["Credentials"]
    in_role = client(store, "s3", session["AccessKeyId"], session["SecretAccessKey"], session["SessionToken"])
    assert in_role.list_objects_v2(Bucket=name, Prefix="dog")["KeyCount"] == 1


def check_absent(store, name):
    """None of the three exists."""
    with pytest.raises(ClientError, match="NoSuchBucket"):
        client(store, "s3").list_objects_v2(Bucket=name)
    with pytest.raises(ClientError, match="NoSuchEntity"):
        client(store, "iam").get_user(UserName=name)
    with pytest.raises(ClientError, match="NoSuchEntity"):
        client(store, "iam").get_role(RoleName=name)
