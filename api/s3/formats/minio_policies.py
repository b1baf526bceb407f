"""Rewrites the bucket policies that MinIO accepts and S3 refuses. The result allows no more than the original. Pure."""

from typing import Any

import msgspec

from cluster.text import decode_json

_ARN = "arn:aws:s3:::"
_GRANTING_NOTHING = ("s3:HeadBucket", "s3:ListAllMyBuckets", "s3:ListenBucketNotification", "s3:ListenNotification")


def policy_for_s3(document: bytes, bucket: str) -> bytes | None:
    """The document to set, or None if it has no statements. What needs no change stays as it was sent."""
    try:
        policy = decode_json(document, dict[str, Any])
        statements = msgspec.convert(policy.get("Statement"), list[dict[str, Any]])
    except (ValueError, msgspec.ValidationError):
        return document  # the parser of policies names the fault
    if not statements:
        return None
    rewritten = [_statement(dict(one), bucket) for one in statements]
    return document if rewritten == statements else msgspec.json.encode(policy | {"Statement": rewritten})


def _statement(statement: dict[str, Any], bucket: str) -> dict[str, Any]:
    actions, resources = statement.get("Action"), statement.get("Resource")
    if statement.get("Effect") == "Allow" and isinstance(actions, list):
        statement["Action"] = [one for one in actions if one not in _GRANTING_NOTHING] or actions
    if f"{_ARN}*" in (resources if isinstance(resources, list) else [resources]):
        statement["Resource"] = [f"{_ARN}{bucket}", f"{_ARN}{bucket}/*"]
    return statement
