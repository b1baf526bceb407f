"""Converts policies that were written for MinIO to IAM policies with the same meaning. Pure."""

import json
import re
from collections.abc import Mapping
from typing import Any

from api.access.policies.actions import matching_actions
from api.access.policies.document import parse
from api.access.policies.faults import PolicyFault

_ON_VERSIONS = {
    "s3:DeleteObject": "s3:DeleteObjectVersion",
    "s3:DeleteObjectTagging": "s3:DeleteObjectVersionTagging",
    "s3:GetObject": "s3:GetObjectVersion",
    "s3:GetObjectTagging": "s3:GetObjectVersionTagging",
    "s3:ListBucket": "s3:ListBucketVersions",
    "s3:PutObjectTagging": "s3:PutObjectVersionTagging",
}
"""Maps each action that also covers versions in MinIO to the separate action that IAM has for versions."""

_ALL_OBJECTS = re.compile(r"(arn:aws:s3:::[^/]+)/\*+")
"""MinIO matches a request for a bucket as `BUCKET/`, so this resource also covers the bucket."""


def convert_policy(document: Mapping[str, Any]) -> tuple[str, tuple[str, ...]]:
    """Convert a MinIO policy to an IAM policy with the same meaning.

    Returns the policy and the dropped actions, which only MinIO has (`admin:*`). The policy is an empty string if no
    statement remains. Raises Refused (MalformedPolicy) if a part of it would have no effect here, such as a condition
    key that only MinIO has: IAM would store it, and a Deny would be lost unnoticed.
    """
    statements: list[dict[str, Any]] = []
    dropped = []
    for statement in _listed(document.get("Statement")):
        kept = {name: value for name, value in statement.items() if value}
        sid = re.sub(r"[^A-Za-z0-9]", "", str(kept.pop("Sid", "")))
        if sid and all(sid != each.get("Sid") for each in statements):
            kept = {"Sid": sid, **kept}
        for element in ("Action", "NotAction"):
            if element in kept:
                actions = _listed(kept[element])
                kept[element] = _with_versions([action for action in actions if _is_known(action)])
                dropped += [action for action in actions if action not in kept[element]]
        for element in ("Resource", "NotResource"):
            if element in kept:
                grants = (kept.get("Effect") == "Allow") == (element == "Resource")
                kept[element] = _with_buckets(_listed(kept[element]), grants=grants)
        if kept.get("Action") or "NotAction" in kept:
            statements.append(kept)
    version = document.get("Version") or "2012-10-17"
    text = json.dumps({"Version": version, "Statement": statements}) if statements else ""
    if text:
        parse(text, "identity", level=2)  # the rules of that level refuse such parts
    return text, tuple(dict.fromkeys(dropped))


def has_deny(document: Mapping[str, Any]) -> bool:
    """Whether the policy has a Deny statement. A user who loses such a policy may gain rights."""
    return any(statement.get("Effect") == "Deny" for statement in _listed(document.get("Statement")))


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value] if value else []


def _with_versions(actions: list[str]) -> list[str]:
    matched = frozenset[str]().union(*map(matching_actions, actions))
    return actions + [added for action, added in _ON_VERSIONS.items() if action in matched and added not in matched]


def _with_buckets(resources: list[str], *, grants: bool) -> list[str]:
    buckets = [found[1] for resource in resources if (found := _ALL_OBJECTS.fullmatch(str(resource)))]
    if grants:  # `*-logs` would also match the object `other/x-logs`
        buckets = [bucket for bucket in buckets if not re.search(r"[*?]", bucket.rstrip("*"))]
    return resources + [bucket for bucket in buckets if bucket not in resources]


def _is_known(action: object) -> bool:
    if not isinstance(action, str) or action.startswith(("admin:", "kms:")):
        return False
    try:
        matching_actions(action)
    except PolicyFault:
        return False
    return True
