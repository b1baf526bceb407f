"""A right holds for a folder only if it holds for every key that the folder can have."""

import json

import pytest

from api.core.access.policies.decision import AttachedPolicy, Bucket, Caller
from api.core.access.policies.document import parse
from api.core.access.policies.folders import decide_access_to_key_prefix

ARN = "arn:aws:s3:::photos/"
TAGGED = {"StringEquals": {"s3:ExistingObjectTag/keep": "yes"}}


def statement(effect, keys, element="Resource", **more):
    return {"Effect": effect, "Action": "s3:DeleteObject", element: keys if ":::" in keys else ARN + keys, **more}


def policy(kind, *statements):
    return parse(json.dumps({"Version": "2012-10-17", "Statement": statements}), kind, "photos")


def allowed(*statements, of_bucket=None):
    attached = AttachedPolicy("policy", policy("identity", *statements))
    ann = Caller("user", "id", "1" * 12, "arn:ann", identity_policies=(attached,), facts={"aws:username": "ann"})
    bucket = Bucket("id", "1" * 12, of_bucket and policy("bucket", of_bucket))
    return decide_access_to_key_prefix(
        ann, "s3:DeleteObject", f"{ARN}ann/a/", {"aws:securetransport": "true"}, bucket
    ).allowed


ALL = statement("Allow", "*")


@pytest.mark.parametrize(
    ("expected", "statements"),
    [
        (True, [statement("Allow", "${aws:username}/*")]),
        (True, [statement("Allow", "bob/*", "NotResource")]),
        (
            True,
            [ALL, statement("Deny", "ann/b/*"), statement("Deny", "ann/a"), statement("Deny", "${aws:username}/b*")],
        ),
        (True, [ALL, statement("Deny", "ann/*", "NotResource")]),
        (True, [ALL, statement("Deny", "*", Condition={"Bool": {"aws:SecureTransport": "false"}})]),
        (True, [ALL, statement("Deny", "bob/*", Condition=TAGGED)]),
        (False, [statement("Allow", "ann/a/?")]),
        (False, [statement("Allow", "ann/a/${*}")]),
        (False, [statement("Allow", "ann/a/private/*", "NotResource")]),
        (False, [ALL, statement("Deny", "ann/a/one")]),
        (False, [ALL, statement("Deny", "${aws:username}/a/private/*")]),
        (False, [ALL, statement("Deny", "*.lock")]),
        (False, [ALL, statement("Deny", "arn:*:s3:::photos/ann/a/private/*")]),
        (False, [ALL, statement("Deny", "ann/a/open/*", "NotResource")]),
        (False, [ALL, statement("Deny", "*", Condition=TAGGED)]),
    ],
)
def test_a_statement_that_excludes_a_part_refuses_the_folder(expected, statements):
    assert allowed(*statements) == expected


def test_a_bucket_policy_counts_for_the_callers_that_it_names():
    deny = statement("Deny", "ann/a/private/*")
    assert not allowed(ALL, of_bucket=deny | {"Principal": "*"})
    assert allowed(ALL, of_bucket=deny | {"Principal": {"AWS": "2" * 12}})
