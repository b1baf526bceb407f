"""A right holds for a folder only if it holds for every key that the folder can have."""

import json
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.access.policies.decision import AttachedPolicy, Bucket, Caller, decide
from api.core.access.policies.document import parse
from api.core.access.policies.folders import decide_access_to_key_prefix, decide_for_all_keys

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
        (True, [statement("Allow", "a??/*")]),
        (False, [statement("Allow", "ann/a/?")]),
        (False, [statement("Allow", "ann/a/"), statement("Allow", "ann/a/??*")]),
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


ELEMENTS = ("Resource", "Resource", "NotResource")
PATTERNS = st.sampled_from(("*", "**", "?*", "??*", "a", "a*", "a/*", "*a", "", "${aws:username}/*"))
RESOURCES = PATTERNS | st.sampled_from(
    [f"arn:aws:s3:::{one}" for one in ("*", "pho*", "photos*", "ph?tos/*", "photos", "videos/*", "photos2/*", "*/a")]
)


@st.composite
def statements_of_user(draw):
    more = draw(st.sampled_from(({}, {}, {}, {}, {"Condition": TAGGED}, {"Action": "s3:GetObject"})))
    effect, element = draw(st.sampled_from(("Allow", "Allow", "Deny"))), draw(st.sampled_from(ELEMENTS))
    resources = [one if ":::" in one else ARN + one for one in draw(st.lists(RESOURCES, min_size=1, max_size=2))]
    return {"Effect": effect, "Action": "s3:DeleteObject", element: resources} | more


@given(st.lists(statements_of_user(), min_size=1, max_size=3), st.none() | PATTERNS, st.sampled_from(("Allow", "Deny")))
def test_a_decision_for_all_keys_is_that_for_each_key_and_names_the_same_statement(own, keys, effect):
    attached = AttachedPolicy("policy", policy("identity", *own))
    ann = Caller("user", "id", "1" * 12, "arn:ann", identity_policies=(attached,), facts={"aws:username": "ann"})
    bucket = Bucket("id", "1" * 12, policy("bucket", statement(effect, keys, Principal="*")) if keys else None)
    if (for_all := decide_for_all_keys(ann, "s3:DeleteObject", "photos", bucket)) is not None:
        for key, context in product(("a", "b", "ab", "ba", "a/b", "ann/a"), ({}, {"s3:existingobjecttag/keep": "yes"})):
            assert decide(ann, "s3:DeleteObject", ARN + key, context, bucket) == for_all


def test_statements_about_other_buckets_and_actions_leave_one_decision_for_all_keys():
    others = statement("Deny", "arn:aws:s3:::videos/a*"), statement("Deny", "a*", Action="s3:PutObject")
    attached = AttachedPolicy("policy", policy("identity", *others, ALL))
    ann = Caller("user", "id", "1" * 12, "arn:ann", identity_policies=(attached,))
    assert decide_for_all_keys(ann, "s3:DeleteObject", "photos", Bucket("id", "1" * 12)).statement == 3
    assert decide_for_all_keys(ann, "s3:PutObject", "photos", Bucket("id", "1" * 12)) is None
