"""Permissions in a few words: what their policy allows, and how it is recognized again."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.access.permissions import (
    BucketPermission,
    Grant,
    Permissions,
    build_permissions_policy,
    merge_grants,
    parse_permissions_policy,
)
from api.core.access.policies.decision import AttachedPolicy, Bucket, Caller, decide
from api.core.access.policies.document import parse
from cluster.errors import Refused

PERMISSIONS: tuple[BucketPermission, ...] = ("read", "write", "delete", "list", "all")

NEEDED = {
    "s3:GetObject": {"read"},
    "s3:GetObjectVersion": {"read"},
    "s3:PutObject": {"write"},
    "s3:PutObjectTagging": {"write"},
    "s3:PutObjectAcl": set[str](),
    "s3:AbortMultipartUpload": {"write"},
    "s3:DeleteObject": {"delete"},
    "s3:DeleteObjectVersion": set[str](),
    "s3:ListBucket": {"list"},
    "s3:ListBucketVersions": {"list"},
    "s3:GetBucketLocation": {"read", "write", "delete", "list"},
    "s3:PutBucketPolicy": set[str](),
    "s3:DeleteBucket": set[str](),
}
"""The permissions that allow an action; `all` allows each."""


def permissions_on(places, permissions) -> Permissions:
    return merge_grants(Grant(tuple(places), tuple(permissions)))


def may(document: str, action: str, resource: str, **context: str) -> bool:
    """Whether a user with this policy may do it in a bucket of its account."""
    policies = (AttachedPolicy("rights", parse(document, "identity")),)
    caller = Caller("user", "ann", "000000000001", "arn:aws:iam::000000000001:user/app", identity_policies=policies)
    facts = {f"s3:{name}": value for name, value in context.items()}
    return decide(caller, action, f"arn:aws:s3:::{resource}", facts, Bucket("ann", "000000000001")).allowed


@pytest.mark.parametrize("right", PERMISSIONS)
def test_a_right_allows_its_actions_in_its_bucket_and_nothing_else(right: BucketPermission) -> None:
    document = build_permissions_policy(permissions_on(["photos"], [right]))
    for action, permissions in NEEDED.items():
        on_object = "Object" in action or "Upload" in action
        for bucket in ("photos", "photos2"):
            resource = f"{bucket}/cat.jpg" if on_object else bucket
            allowed = bucket == "photos" and (right == "all" or right in permissions)
            assert may(document, action, resource) == allowed, (action, resource)


def test_a_prefix_limits_keys_and_listings() -> None:
    document = build_permissions_policy(permissions_on(["photos/2026/", "music"], ["all"]))
    assert may(document, "s3:DeleteObjectVersion", "photos/2026/cat.jpg")
    assert not may(document, "s3:GetObject", "photos/2025/cat.jpg")
    assert may(document, "s3:ListBucket", "photos", prefix="2026/may/")
    assert not may(document, "s3:ListBucket", "photos", prefix="20")
    assert not may(document, "s3:ListBucket", "photos")
    assert not may(document, "s3:PutBucketPolicy", "photos")
    assert may(document, "s3:PutBucketPolicy", "music")
    assert may(document, "s3:ListBucket", "music")


def test_special_characters_in_a_prefix_mean_themselves() -> None:
    document = build_permissions_policy(permissions_on(["photos/a*b?${x}"], ["read"]))
    assert may(document, "s3:GetObject", "photos/a*b?${x}/cat.jpg")
    assert not may(document, "s3:GetObject", "photos/axbc${x}/cat.jpg")


PLACES = st.lists(st.from_regex(r"[a-z]{3}(/[ -~ü\n]{0,9})?", fullmatch=True), min_size=1, max_size=4).map(tuple)
GRANTS = st.builds(Grant, PLACES, st.lists(st.sampled_from(PERMISSIONS), min_size=1).map(tuple))


@pytest.mark.slow
@given(st.lists(GRANTS, min_size=1, max_size=3))
def test_the_permissions_in_a_policy_are_recognized(grants: list[Grant]) -> None:
    granted = merge_grants(*grants)
    assert parse_permissions_policy(build_permissions_policy(granted)) == granted


def test_each_place_has_the_permissions_of_its_own_grant() -> None:
    granted = merge_grants(Grant(("in",), ("read",)), Grant(("out",), ("write",)), Grant(("more/",), ("read",)))
    assert str(granted) == "read on in, more; write on out"
    allowed = {
        (action, bucket)
        for action in ("s3:GetObject", "s3:PutObject")
        for bucket in ("in", "out")
        if may(build_permissions_policy(granted), action, f"{bucket}/key")
    }
    assert allowed == {("s3:GetObject", "in"), ("s3:PutObject", "out")}


def test_a_changed_policy_is_not_described_as_permissions() -> None:
    document = build_permissions_policy(permissions_on(["photos"], ["read"]))
    assert str(parse_permissions_policy(document)) == "read on photos"
    for other in ("", "[]", "{}", '{"Statement": [1]}', document.replace("GetObject*", "*"), document + " "):
        assert parse_permissions_policy(other) is None, other


def test_permissions_need_a_bucket_and_a_right() -> None:
    for places, permissions in (([], ["read"]), (["photos"], [])):
        with pytest.raises(Refused):
            permissions_on(places, permissions)  # type: ignore[arg-type]
