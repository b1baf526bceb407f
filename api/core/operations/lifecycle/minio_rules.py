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

_UNSET_IF_EMPTY = frozenset(
    {"And", "Tag", "Tags", "Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload"}
    | {"Days", "Date", "ExpiredObjectDeleteMarker", "DaysAfterInitiation"}
)
_EMPTY: tuple[object, ...] = ("", {}, [])
_DISABLED_VALUES: tuple[object, ...] = ("false", False, "", {})


def to_s3_rule(rule: dict[str, Any]) -> dict[str, Any]:
    """Convert the fields of a MinIO rule into the fields of the equivalent S3 rule, without validating them.

    Raises Refused (NotImplemented) for an action that only MinIO has.
    """
    rule = _drop_empty_parts(_drop_minio_actions(rule))
    if isinstance(expiration := rule.get("Expiration"), dict):
        rule["Expiration"] = _drop_minio_actions(expiration)
    noncurrent, newer = rule.get("NoncurrentVersionExpiration"), "NewerNoncurrentVersions"
    if isinstance(noncurrent, dict) and "NoncurrentDays" in noncurrent and noncurrent.get(newer) in (0, "0"):
        rule["NoncurrentVersionExpiration"] = {name: value for name, value in noncurrent.items() if name != newer}
    conditions = rule.get("Filter")
    if isinstance(conditions, dict) and conditions.get("And") == {"Prefix": ""} and len(conditions) > 1:
        del conditions["And"]
    if isinstance(conditions, dict) and len(conditions) > 1 and conditions.get("Prefix") == "":
        del conditions["Prefix"]
    if "Prefix" not in rule:
        rule.setdefault("Filter", {"Prefix": ""})  # MinIO's SDK for Python cannot read an empty filter
    elif conditions in ({}, {"Prefix": ""}):
        del rule["Filter"]
    elif conditions and rule["Prefix"] == "":
        del rule["Prefix"]
    return rule


def _drop_empty_parts(fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields without the empty groups and actions that tools write for the parts that are not set.

    An empty value that would restrict the rule, such as the key of a tag, stays and is refused later. It may come from
    an unset variable, and the rule would delete more without it.
    """
    found = {}
    for name, given in fields.items():
        value = _drop_empty_parts(given) if isinstance(given, dict) else given
        if isinstance(value, list):
            items = (_drop_empty_parts(item) if isinstance(item, dict) else item for item in value)
            value = [item for item in items if item not in _EMPTY]
        if name not in _UNSET_IF_EMPTY or value not in _EMPTY:
            found[name] = value
    return found


def _drop_minio_actions(fields: dict[str, Any]) -> dict[str, Any]:
    for name, instead in _ALTERNATIVES.items():
        if fields.get(name, False) not in _DISABLED_VALUES:
            raise Refused("NotImplemented", f"MinIO's lifecycle action {name} is not implemented; use {instead}")
    return {name: value for name, value in fields.items() if name not in _ALTERNATIVES}
