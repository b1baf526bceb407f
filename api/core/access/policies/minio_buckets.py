"""Adapts bucket policies that were written for MinIO to the stricter rules of S3. Does no I/O."""

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Any

import msgspec

from api.core.access.policies.minio_actions import MINIO_ONLY_ACTIONS, PARTIAL_ACTIONS
from api.core.access.policies.statements import ELEMENTS
from cluster.text import decode_json, reject_repeated_fields
lazy from api.core.access.policies.minio import Json, as_list, mark_as_minio_policy

_ARN = "arn:aws:s3:::"
_NOT_IN_S3 = ("s3:ListAllMyBuckets", *(action for action in MINIO_ONLY_ACTIONS if action.startswith("s3:")))
_PLACEHOLDER_ACTIONS = ("s3:PauseReplication", "s3:InitiateReplication")
"""A bucket action and an object action that no request needs permission for. They are placeholders in a policy
statement that would otherwise have no action."""


def adapt_minio_policy_to_s3(document: bytes, bucket: str) -> bytes | None:
    """Return the document to store for a MinIO bucket policy, or None if it has no statements. A document that S3 would
    accept is returned unchanged."""
    if (policy := maybe_decode_policy(document)) is None:
        return document  # the policy parser will report what is wrong
    if not policy["Statement"]:
        return None
    is_same = policy == decode_json(document, dict[str, Any]) and all(
        adapt_minio_statement_to_s3(one, bucket) == one for one in policy["Statement"]
    )
    return document if is_same else mark_as_minio_policy(policy).encode()


def adapt_minio_statement_to_s3(given: Json, bucket: str) -> Json:
    """Return a statement without the parts that MinIO accepts and S3 refuses. The result allows no more than the
    original."""
    statement, actions, resources = dict(given), as_list(given.get("Action")), as_list(given.get("Resource"))
    if given.get("NotResource") and not resources:  # MinIO adds an empty Resource to such a statement
        statement.pop("Resource", None)
    if (own := [one for resource in resources for one in _restrict_resource_to_bucket(resource, bucket)]) != resources:
        statement["Resource"] = own
    # Keep a Deny of an action in `PARTIAL_ACTIONS` (MinIO actions that cover only some requests of an S3 action), so
    # that the policy parser refuses it. Dropping the action would silently lose the Deny.
    dropped = [
        one for one in actions if one in _NOT_IN_S3 and (given.get("Effect") == "Allow" or one not in PARTIAL_ACTIONS)
    ]
    if dropped:
        idle = _PLACEHOLDER_ACTIONS[all("/" in str(one) for one in own)]
        statement["Action"] = [one for one in actions if one not in dropped] or idle
    return statement


def _restrict_resource_to_bucket(resource: object, bucket: str) -> list[object]:
    """If the bucket part of a resource is a pattern that matches `bucket`, replace the pattern with the bucket's name.
    Return the resulting resources."""
    name, slash, key = str(resource).removeprefix(_ARN).partition("/")
    if not str(resource).startswith(_ARN) or name.startswith(bucket) or not fnmatchcase(bucket, name):
        return [resource]
    if not name.endswith("*"):
        return [_ARN + bucket + slash + key]
    return [f"{_ARN}{bucket}*/{key}"] if slash else [_ARN + bucket, f"{_ARN}{bucket}/*"]


def maybe_decode_policy(document: bytes) -> Json | None:
    """Decode a policy that has a list of statements, or return None for any other document.

    As in MinIO, the names of elements may have any letter case, and an element that is null is not set.
    """
    try:
        policy = _with_standard_names(decode_json(document, dict[str, Any]), ("Version", "Id", "Statement"))
        statements = msgspec.convert(policy.get("Statement"), list[dict[str, Any]])
        policy["Statement"] = [_with_standard_names(one, ELEMENTS) for one in statements]
        for one in policy["Statement"]:
            if isinstance(one.get("Principal"), dict):
                one["Principal"] = _with_standard_names(one["Principal"], ("AWS",))
    except ValueError, msgspec.ValidationError:
        return None
    return policy


def _with_standard_names(given: Json, known: Iterable[str]) -> Json:
    """Raises ValueError if two names differ only in their letter case."""
    names = {name.lower(): name for name in known}
    found = reject_repeated_fields([(names.get(name.lower(), name), value) for name, value in given.items()])
    return {name: value for name, value in found.items() if value is not None}
