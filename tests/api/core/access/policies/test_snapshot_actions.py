"""Which policies grant and deny the actions on a bucket's snapshots and history."""

import json

import pytest

from api.core.access.permissions import Grant, build_permissions_policy, merge_grants, parse_permissions_policy
from api.core.access.policies.actions import IMPORT_VERSIONS, PAST_ACTIONS
from api.core.access.policies.document import parse
from api.protocols.iam.entities.aws_policies import DOCUMENTS
from cluster.errors import Refused

READ, CREATE, MANAGE = (f"trilith:{verb}Snapshots" for verb in ("Read", "Create", "Manage"))


def covered(kind, effect, element, action):
    statement = {"Effect": effect, element: action, "Resource": "arn:aws:s3:::photos*"}
    statement |= {"Principal": "*"} if kind == "bucket" else {}
    policy = parse(json.dumps({"Statement": statement}), kind, "photos")
    return policy.statements[0].actions & PAST_ACTIONS


@pytest.mark.parametrize(
    ("kind", "effect", "element", "action", "expected"),
    [
        ("identity", "Allow", "Action", "s3:*", set()),
        ("identity", "Allow", "NotAction", "iam:*", set()),
        ("identity", "Allow", "Action", "*", {READ, CREATE, MANAGE, IMPORT_VERSIONS}),
        ("identity", "Allow", "Action", "trilith:*", {READ, CREATE, MANAGE, IMPORT_VERSIONS}),
        ("identity", "Allow", "Action", READ, {READ}),
        ("bucket", "Allow", "Action", ["*", "s3:*"], set()),
        ("bucket", "Allow", "NotAction", "s3:PutObject", set()),
        ("bucket", "Allow", "Action", ["*", READ.lower()], {READ}),
        ("bucket", "Deny", "Action", "*", {READ, CREATE, MANAGE, IMPORT_VERSIONS}),
        ("bucket", "Deny", "Action", "s3:*", {CREATE, MANAGE, IMPORT_VERSIONS}),
        ("identity", "Deny", "NotAction", "s3:GetObject", {READ, CREATE, MANAGE, IMPORT_VERSIONS}),
    ],
)
def test_policies_written_for_the_present_grant_nothing_in_the_past(kind, effect, element, action, expected):
    assert covered(kind, effect, element, action) == expected


@pytest.mark.parametrize("action", [CREATE, MANAGE, "trilith:*"])
def test_a_bucket_policy_cannot_grant_a_change_of_snapshots(action):
    with pytest.raises(Refused, match="not an action of s3"):
        covered("bucket", "Allow", "Action", action)


def test_of_the_named_policies_only_those_of_administrators_read_the_past():
    reading = {name for name, (_, text) in DOCUMENTS.items() if parse(text, "identity").statements_allowing(READ)}
    assert reading == {"AdministratorAccess", "ClusterAdministrator", "consoleAdmin"}


def test_the_right_past_extends_other_permissions_and_is_no_part_of_all():
    permissions = merge_grants(Grant(("photos/2026/", "logs"), ("read", "past")))
    policy = parse(build_permissions_policy(permissions), "identity")
    assert parse_permissions_policy(policy.text) == permissions
    assert all(policy.find_allow_statement(READ, f"arn:aws:s3:::{name}", {}) for name in ("photos", "logs"))
    assert not parse(
        build_permissions_policy(merge_grants(Grant(("photos",), ("all",)))), "identity"
    ).statements_allowing(READ)
    with pytest.raises(Refused, match="only extend the other permissions"):
        merge_grants(Grant(("photos",), ("past",)))
