"""Canned ACLs, ownership of new objects, what is public, and the flags of the public access block."""

import pytest

from api.core.access.policies.acl import (
    CANNED_ACLS,
    canned_acl,
    owner_of_new_object,
    ownership_allows_acl,
    public_grants,
)
from api.core.access.policies.public_access import blocks_acl, blocks_policy, effective_acl, is_public
from metaraft.protocol.iam.model import ALL_USERS, AUTHENTICATED_USERS, LOG_DELIVERY, Grant, PublicAccessBlock
from tests.api.core.access.policies.documents import policy

FULL = Grant("writer", "FULL_CONTROL")


@pytest.mark.parametrize(
    ("name", "others"),
    [
        ("private", ()),
        ("public-read", (Grant(ALL_USERS, "READ"),)),
        ("public-read-write", (Grant(ALL_USERS, "READ"), Grant(ALL_USERS, "WRITE"))),
        ("authenticated-read", (Grant(AUTHENTICATED_USERS, "READ"),)),
        ("aws-exec-read", ()),
        ("log-delivery-write", (Grant(LOG_DELIVERY, "WRITE"), Grant(LOG_DELIVERY, "READ_ACP"))),
        ("bucket-owner-read", (Grant("home", "READ"),)),
        ("bucket-owner-full-control", (Grant("home", "FULL_CONTROL"),)),
    ],
)
def test_a_canned_acl_gives_the_owner_full_control_and_others_what_its_name_says(name: str, others: tuple) -> None:
    assert canned_acl(name, "writer", "home") == (FULL, *others)
    assert canned_acl(name, "writer") == (FULL, *(() if name.startswith("bucket-owner") else others))
    assert canned_acl(name, "writer", "writer") == canned_acl(name, "writer")


def test_the_ownership_setting_decides_who_owns_a_new_object() -> None:
    given = canned_acl("bucket-owner-full-control", "writer", "home")
    owners = {
        setting: [owner_of_new_object(setting, "home", "writer", acl) for acl in ((), given)]
        for setting in ("BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter")
    }
    assert owners == {
        "BucketOwnerEnforced": ["home", "home"],
        "BucketOwnerPreferred": ["writer", "home"],
        "ObjectWriter": ["writer", "writer"],
    }


def test_bucket_owner_enforced_accepts_only_full_control_of_the_owner() -> None:
    accepted = {
        name
        for name in CANNED_ACLS
        if ownership_allows_acl("BucketOwnerEnforced", "home", canned_acl(name, "home", "home"))
    }
    assert accepted == {"private", "aws-exec-read", "bucket-owner-read", "bucket-owner-full-control"}
    assert ownership_allows_acl("BucketOwnerEnforced", "home", ())
    assert not ownership_allows_acl("BucketOwnerEnforced", "home", (FULL,))
    assert ownership_allows_acl("ObjectWriter", "home", canned_acl("public-read", "home"))


@pytest.mark.parametrize(
    ("principal", "condition", "public"),
    [
        ("*", {}, True),
        ({"AWS": "*"}, {}, True),
        ({"AWS": ["123456789012", "*"]}, {}, True),
        ({"Federated": "graph.example.com"}, {}, True),
        ({"AWS": "123456789012"}, {}, False),
        ({"CanonicalUser": "abc"}, {}, False),
        ({"Service": "logging.s3.amazonaws.com"}, {}, False),
        ("*", {"StringEquals": {"aws:SourceVpc": "vpc-91237329"}}, False),
        ("*", {"StringLike": {"aws:SourceVpc": "vpc-*"}}, True),
        ("*", {"StringEquals": {"aws:SourceVpc": ["vpc-1", "${aws:userid}"]}}, True),
        ("*", {"StringNotEquals": {"aws:SourceVpc": "vpc-1"}}, True),
        ("*", {"StringEqualsIfExists": {"aws:SourceVpc": "vpc-1"}}, True),
        ("*", {"ForAllValues:StringEquals": {"aws:SourceVpc": "vpc-1"}}, True),
        ("*", {"Null": {"aws:SourceVpc": False}}, True),
        ("*", {"StringEquals": {"s3:prefix": "a"}}, True),
        ("*", {"StringEquals": {"s3:prefix": "a"}, "ArnEquals": {"aws:PrincipalArn": "arn:aws:iam::1:root"}}, False),
        ("*", {"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:root"}}, True),
        ("*", {"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "2001:db8::/32"]}}, False),
        ("*", {"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "0.0.0.0/1"]}}, True),
        ("*", {"IpAddress": {"aws:SourceIp": "2001::/16"}}, True),
        ("*", {"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}, True),
        ("*", {"StringLike": {"s3:DataAccessPointArn": "arn:aws:s3:eu-west-1:123456789012:accesspoint/*"}}, False),
        ("*", {"StringLike": {"s3:DataAccessPointArn": "arn:aws:s3:eu-west-1:*:accesspoint/x"}}, True),
        ("*", {"StringLike": {"s3:DataAccessPointArn": "*"}}, True),
    ],
)
def test_a_policy_is_public_unless_it_allows_fixed_principals_or_networks_alone(
    principal: object, condition: dict, public: bool
) -> None:
    statement = {"Action": "s3:GetObject", "Principal": principal, "Condition": condition}
    assert is_public(policy(statement, kind="bucket")) is public
    assert not is_public(policy(statement | {"Effect": "Deny"}, kind="bucket"))


def test_not_principal_allows_the_public() -> None:
    assert is_public(policy({"Action": "s3:GetObject", "NotPrincipal": {"AWS": "123456789012"}}, kind="bucket"))


def test_each_flag_blocks_one_thing() -> None:
    public = canned_acl("public-read", "writer")
    shared = policy({"Action": "s3:GetObject"}, kind="bucket")
    none = PublicAccessBlock(block_acls=False, ignore_acls=False)
    assert public_grants(public) == (Grant(ALL_USERS, "READ"),)
    assert (blocks_acl(none, public), effective_acl(none, public), blocks_policy(none, shared)) == (
        False,
        public,
        False,
    )
    assert blocks_acl(PublicAccessBlock(), public)
    assert not blocks_acl(PublicAccessBlock(), canned_acl("private", "writer"))
    assert effective_acl(PublicAccessBlock(), public) == (FULL,)
    assert blocks_policy(PublicAccessBlock(block_policy=True), shared)
    assert not blocks_policy(
        PublicAccessBlock(block_policy=True), policy({"Effect": "Deny", "Action": "*"}, kind="bucket")
    )
