"""Converts a lifecycle rule from a MinIO client into the equivalent S3 rule. Does no I/O."""

from typing import Any

from cluster.errors import Refused

_ALTERNATIVES = {
    **dict.fromkeys(
        ("ExpiredObjectAllVersions", "AllVersionsExpiration", "DelMarkerExpiration"), "NoncurrentVersionExpiration"
    ),
    **dict.fromkeys(("Compression", "NoncurrentVersionCompression"), "`trilith bucket set --compress`"),
}
"""The recommended alternative for each lifecycle action that only MinIO has."""

_DISABLED_VALUES: tuple[object, ...] = ("false", False, "", {})


def to_s3_rule(rule: dict[str, Any]) -> dict[str, Any]:
    """Convert the fields of a MinIO rule into the fields of the equivalent S3 rule, without validating them.

    Raises Refused (NotImplemented) for an action that only MinIO has.
    """
    rule = _drop_minio_actions(rule)
    if isinstance(expiration := rule.get("Expiration"), dict):
        rule["Expiration"] = _drop_minio_actions(expiration)
    noncurrent, newer = rule.get("NoncurrentVersionExpiration"), "NewerNoncurrentVersions"
    if isinstance(noncurrent, dict) and "NoncurrentDays" in noncurrent and noncurrent.get(newer) in (0, "0"):
        rule["NoncurrentVersionExpiration"] = {name: value for name, value in noncurrent.items() if name != newer}
    if "Prefix" not in rule:
        rule.setdefault("Filter", {"Prefix": ""})  # MinIO's SDK for Python cannot read an empty filter
    elif rule.get("Filter") in ({}, {"Prefix": ""}):
        del rule["Filter"]
    return rule


def _drop_minio_actions(fields: dict[str, Any]) -> dict[str, Any]:
    for name, instead in _ALTERNATIVES.items():
        if fields.get(name, False) not in _DISABLED_VALUES:
            raise Refused("NotImplemented", f"MinIO's lifecycle action {name} is not implemented; use {instead}")
    return {name: value for name, value in fields.items() if name not in _ALTERNATIVES}
