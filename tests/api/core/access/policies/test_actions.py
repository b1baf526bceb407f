"""Names of actions."""

import pytest

from api.core.access.policies.acl import ACL_ACTIONS, DELETE_ACTIONS
from api.core.access.policies.actions import ACTIONS, action_for_operation, expand_action_pattern_strictly
from api.protocols.s3.protocol.operations import OPERATIONS


def test_each_operation_of_s3_needs_an_action_on_its_resource() -> None:
    by_resource = {"service": "none", "bucket": "bucket", "object": "object"}
    others = {
        operation.name
        for operation in OPERATIONS
        if ACTIONS[action_for_operation(operation.name)] != by_resource[operation.target]
    }
    assert others == {"DeleteObjects", "PostObject"}  # requests to a bucket that name objects in their body


def test_a_version_has_actions_of_its_own() -> None:
    assert (
        action_for_operation("GetObject", version=True)
        == action_for_operation("HeadObject", version=True)
        == "s3:GetObjectVersion"
    )
    assert action_for_operation("PutObjectTagging", version=True) == "s3:PutObjectVersionTagging"
    assert action_for_operation("PutObject", version=True) == "s3:PutObject"


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("S3:getobject", {"s3:GetObject"}),
        ("s3:GetObject?cl", {"s3:GetObjectAcl"}),
        ("sts:AssumeRole*", {"sts:AssumeRole", "sts:AssumeRoleWithSAML", "sts:AssumeRoleWithWebIdentity"}),
        ("kms:*", {"kms:Decrypt", "kms:GenerateDataKey"}),
        ("sqs:*", set()),
        ("*", set(ACTIONS)),
        ("iam:*", {action for action in ACTIONS if action.startswith("iam:")}),
    ],
)
def test_a_pattern_stands_for_all_actions_that_it_matches(pattern: str, found: set[str]) -> None:
    assert expand_action_pattern_strictly(pattern) == found


def test_acls_are_about_known_actions() -> None:
    assert {*ACL_ACTIONS, *DELETE_ACTIONS} <= ACTIONS.keys()
