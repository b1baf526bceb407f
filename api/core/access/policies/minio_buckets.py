"""Bucket policies that were written for MinIO. Pure."""

from fnmatch import fnmatchcase
from typing import Any

import msgspec

from api.core.access.policies.minio import Json, listed, marked
from api.core.access.policies.minio_actions import OWN, PARTS
from cluster.text import decode_json

_ARN = "arn:aws:s3:::"
_NOT_IN_S3 = ("s3:ListAllMyBuckets", *(action for action in OWN if action.startswith("s3:")))
_NO_REQUEST = ("s3:PauseReplication", "s3:InitiateReplication")
"""An action on a bucket and one on objects that no request needs."""


def policy_for_s3(document: bytes, bucket: str) -> bytes | None:
    """The document to set, or None if it has no statements. What S3 accepts stays as it was sent."""
    if (policy := decoded_policy(document)) is None:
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


def _in_bucket(resource: object, bucket: str) -> list[object]:
    """A resource with the name of the bucket in place of a pattern for that name."""
    name, slash, key = str(resource).removeprefix(_ARN).partition("/")
    if not str(resource).startswith(_ARN) or name.startswith(bucket) or not fnmatchcase(bucket, name):
        return [resource]
    if not name.endswith("*"):
        return [_ARN + bucket + slash + key]
    return [f"{_ARN}{bucket}*/{key}"] if slash else [_ARN + bucket, f"{_ARN}{bucket}/*"]


def decoded_policy(document: bytes) -> Json | None:
    """A policy with a list of statements; None for any other document."""
    try:
        policy = decode_json(document, dict[str, Any])
        msgspec.convert(policy.get("Statement"), list[dict[str, Any]])
    except (ValueError, msgspec.ValidationError):
        return None
    return policy
