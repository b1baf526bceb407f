"""Warnings name the parts of a policy that have no effect, and no others."""

import pytest

from api.core.access.policies.lint import WARNINGS_MAX, lint
from tests.api.core.access.policies.documents import policy

DENY = {"Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::photos/*"}
PROVIDERS = ("Login:8443/staff/",)


def when(operator: str, key: str) -> dict[str, object]:
    return {"Condition": {operator: {key: "x"}}}


@pytest.mark.parametrize(
    ("change", "warning"),
    [
        (
            {"Action": "s3:HeadObject"},
            "matches no action of s3, iam or sts; did you mean s3:GetObject?",
        ),
        ({"Action": ["s3:GetObject", "kms:Sign"]}, "matches 'kms:Sign' (actions of another service)"),
        ({"Action": ["s3:GetObject", "s3:ListBucket"]}, "'s3:ListBucket' never applies to Resource"),
        ({"Effect": "Allow", "Action": "s3:ListBucket"}, "'s3:ListBucket' never applies to Resource"),
        ({"Resource": "arn:aws:s3:::photos/* "}, "ends in white space"),
        ({"Resource": "arn:aws:s3::photos/*"}, "matches nothing; write arn:aws:s3:::BUCKET"),
        ({"Resource": "arn:aws:s3:us-east-1:111122223333:photos/*"}, "matches nothing"),
        (when("StringEquals", "aws:SourceVpc"), "no request to this cluster has this key, so this Deny never applies"),
        (
            when("StringNotEquals", "aws:SourceVpc"),
            "no request to this cluster has this key, so this condition always holds",
        ),
        (when("StringEquals", "aws:SorceIp"), "never applies; did you mean aws:SourceIp?"),
        (when("StringEquals", "aws:PrincpalTag/team"), "did you mean aws:PrincipalTag/...?"),
        (when("StringEquals", "kms:KeySpec"), "'kms:KeySpec': no request to this cluster has this key"),
        (when("StringEquals", "kms:EncryptionContext:team"), "no request for these actions has this key"),
        (when("StringEquals", "s3:prefix"), "no request for these actions has this key, so this Deny never applies"),
        (when("StringEquals", "login:8443/staff:sub"), "no configured issuer has this name"),
        (when("StringEquals", "login:8443/staff/:groups"), "only trust policies can use this claim"),
        ({"Resource": "arn:aws:s3:::photos/${aws:user}"}, "the variable '${aws:user}' of this Deny never has a value"),
    ],
)
def test_a_part_without_effect_is_named_with_its_statement(change: dict, warning: str) -> None:
    (found,) = lint(policy(DENY, DENY | change | {"Sid": "Second"}), "identity", PROVIDERS)
    assert found.startswith("statement 2 ('Second'): ")
    assert warning in found


@pytest.mark.parametrize(
    "change",
    [
        {"Action": "*", "Resource": "*", **when("StringEquals", "s3:prefix")},
        {"Effect": "Allow", "Action": ["s3:GetObject", "s3:ListBucket"]},
        {"Action": "s3:ListBucket", "Resource": "arn:aws:s3:::team-${aws:PrincipalTag/team}"},
        {"Resource": "arn:aws:s3:::photos/${login:8443/staff/:sub}/*"},
        {"Resource": "arn:aws:s3:*:*:photos/*"},
        when("StringEquals", "s3:ExistingObjectTag/Team"),
    ],
)
def test_a_statement_that_works_has_no_warning(change: dict) -> None:
    assert lint(policy(DENY | change), "identity", PROVIDERS) == []


def test_a_trust_policy_may_use_every_claim() -> None:
    statement = {"Action": "sts:AssumeRoleWithWebIdentity", **when("StringEquals", "login:8443/staff/:groups")}
    assert lint(policy(statement, kind="trust"), "trust", PROVIDERS) == []


def test_warnings_are_limited() -> None:
    resources = [f"arn:aws:s3:::photos/{number} " for number in range(2 * WARNINGS_MAX)]
    assert len(lint(policy(DENY | {"Resource": resources}), "identity", ())) == WARNINGS_MAX
