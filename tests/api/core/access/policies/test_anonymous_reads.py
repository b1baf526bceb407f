"""Which anonymous requests may read an object."""

import json

import pytest

from api.core.access.policies.anonymous_reads import AnonymousReads, Publicity
from api.core.access.policies.decision import Bucket
from api.core.access.policies.document import parse
from metaraft.protocol.iam.model import ALL_USERS, Grant, PublicAccessBlock

ALLOW = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::box/*"}
DENY = ALLOW | {"Effect": "Deny"}


def when(operator, key, value):
    return {"Condition": {operator: {key: value}}}


def reads(*statements, **rules):
    policy = parse(json.dumps({"Statement": statements}), "bucket", "box") if statements else None
    return AnonymousReads("box", Bucket("owner", "", policy, **rules))


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        ([], Publicity.NONE),
        ([ALLOW], Publicity.ALL),
        ([ALLOW | {"Resource": "arn:aws:s3:::box/other/*"}], Publicity.NONE),
        ([ALLOW | when("StringNotEquals", "aws:PrincipalType", "Anonymous")], Publicity.NONE),
        ([ALLOW | when("StringLike", "aws:Referer", "https://a.test/*")], Publicity.SOME),
        ([ALLOW | when("StringEquals", "s3:ExistingObjectTag/open", "yes")], Publicity.SOME),
        ([ALLOW, DENY], Publicity.NONE),
        ([ALLOW, DENY | when("NotIpAddress", "aws:SourceIp", "10.0.0.0/8")], Publicity.SOME),
        ([ALLOW, DENY | when("Bool", "aws:SecureTransport", "false")], Publicity.ALL),
    ],
)
def test_conditions_that_vary_between_requests_make_an_object_partly_public(statements, expected):
    assert reads(*statements).publicity("key") == expected


def test_the_block_the_acl_and_the_version_count():
    restricting, acl = PublicAccessBlock(restrict_buckets=True), (Grant(ALL_USERS, "READ"),)
    assert reads(ALLOW, block=restricting).publicity("key") == Publicity.NONE
    assert reads(ALLOW | when("IpAddress", "aws:SourceIp", "10.0.0.0/8"), block=restricting).publicity("key")
    assert reads(ALLOW).publicity("key", is_current=False) == Publicity.NONE
    assert reads(ownership="ObjectWriter").publicity("key", acl) == Publicity.NONE
    assert reads(ownership="ObjectWriter", block=PublicAccessBlock(False, False)).publicity("key", acl) == Publicity.ALL
