"""Bucket policies that were written for MinIO. Pure."""

from fnmatch import fnmatchcase
from typing import Any

import msgspec

from api.access.policies.actions import actions_of
from api.access.policies.faults import PolicyFault
from api.access.policies.minio import Json, has_deny, listed, marked
from api.access.policies.minio_actions import ON_VERSIONS, OWN, PARTS
from cluster.text import decode_json

_ARN = "arn:aws:s3:::"
_NOT_IN_S3 = ("s3:ListAllMyBuckets", *(action for action in OWN if action.startswith("s3:")))
_NO_REQUEST = ("s3:PauseReplication", "s3:InitiateReplication")
"""An action on a bucket and one on objects that no request needs."""


def policy_for_s3(document: bytes, bucket: str) -> bytes | None:
    """The document to set, or None if it has no statements. What S3 accepts stays as it was sent."""
    if (policy := _decoded(document)) is None:
        return document  # the parser of policies names the fault
    if not policy["Statement"]:
        return None
    is_same = "ID" not in policy and all(statement_for_s3(one, bucket) == one for one in policy["Statement"])
    return document if is_same else marked(policy).encode()


def statement_for_s3(given: Json, bucket: str) -> Json:
    """A statement without what MinIO accepts and S3 refuses. The result allows no more than the original."""
    statement, actions, resources = dict(given), listed(given.get("Action")), listed(given.get("Resource"))
    if (own := [one for resource in resources for one in _in_bucket(resource, bucket)]) != resources:
        statement["Resource"] = own
    # The parser refuses a Deny of a part of an action, because that Deny would be lost.
    dropped = [one for one in actions if one in _NOT_IN_S3 and (given.get("Effect") == "Allow" or one not in PARTS)]
    if dropped:
        idle = _NO_REQUEST[all("/" in str(one) for one in own)]
        statement["Action"] = [one for one in actions if one not in dropped] or idle
    return statement


def imported_policy(document: bytes, bucket: str) -> bytes:
    """The document to set for a policy of MinIO, which applies to anonymous requests alone.

    A Deny must not begin to apply to users. So all statements of a policy with a Deny get a condition, because users
    would otherwise get the Allow without the Deny. Other policies give users only what they get without a signature.
    """
    if (policy := _decoded(document)) is None:
        return document
    try:
        statements = [_as_in_minio(one, bucket, only_anonymous=has_deny(policy)) for one in policy["Statement"]]
    except (PolicyFault, msgspec.ValidationError):
        return document
    if statements != policy["Statement"]:
        document = msgspec.json.encode(policy | {"Statement": statements})
    return policy_for_s3(document, bucket) or document


def _as_in_minio(given: Json, bucket: str, *, only_anonymous: bool) -> Json:
    statement, actions, resources = dict(given), listed(given.get("Action")), listed(given.get("Resource"))
    matched = set[str]().union(*(actions_of(str(one)) for one in actions))
    if given.get("Effect") == "Deny" and actions:
        statement["Action"] = actions + [new for old, new in ON_VERSIONS.items() if {old, new} & matched == {old}]
    if "s3:ListBucket" in matched and f"{_ARN}{bucket}/*" in resources and _ARN + bucket not in resources:
        statement["Resource"] = [*resources, _ARN + bucket]
    if only_anonymous:
        conditions = msgspec.convert(given.get("Condition") or {}, dict[str, dict[str, Any]])
        anonymous = conditions.get("StringEquals", {}) | {"aws:PrincipalType": ["Anonymous"]}
        statement["Condition"] = conditions | {"StringEquals": anonymous}
    return statement


def _in_bucket(resource: object, bucket: str) -> list[object]:
    """A resource with the name of the bucket in place of a pattern for that name."""
    name, slash, key = str(resource).removeprefix(_ARN).partition("/")
    if not str(resource).startswith(_ARN) or name.startswith(bucket) or not fnmatchcase(bucket, name):
        return [resource]
    if not name.endswith("*"):
        return [_ARN + bucket + slash + key]
    return [f"{_ARN}{bucket}*/{key}"] if slash else [_ARN + bucket, f"{_ARN}{bucket}/*"]


def _decoded(document: bytes) -> Json | None:
    try:
        policy = decode_json(document, dict[str, Any])
        msgspec.convert(policy.get("Statement"), list[dict[str, Any]])
    except (ValueError, msgspec.ValidationError):
        return None
    return policy
