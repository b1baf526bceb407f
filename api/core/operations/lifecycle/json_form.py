"""Parses a lifecycle configuration in JSON, as written by the AWS CLI, boto3 and `mc ilm export`. Does no I/O.

Anything ambiguous is refused, because a rule that loses a condition would delete more than intended.
"""

import json
from typing import Any

from api.core.operations.lifecycle.configuration import Configuration, parse
from api.runtime.http.timestamps import iso_time
from cluster.errors import Refused, translate_refusal
from cluster.text import decode_text, reject_repeated_fields

_WRAPPERS = ("LifecycleConfiguration", "config")
"""The fields that wrap the configuration in the input of `aws --cli-input-json` and in the output of `mc --json`."""

_IGNORED = ("ResponseMetadata", "ExpiryUpdatedAt")
"""The fields that boto3 and MinIO add next to the rules, and that the parser ignores."""

_RESTRICTING_FIELDS = (
    *("Prefix", "Key", "Value", "ObjectSizeGreaterThan", "ObjectSizeLessThan"),
    *("NoncurrentDays", "NewerNoncurrentVersions"),
)
"""The scalar fields that restrict what a rule deletes."""

_GROUPS = ("Filter", "And", "Tag", "Tags")
"""The fields that group the conditions of a rule. Tools write an empty group if the group is not set."""

_NOT_SET = (("Date", "0001-01-01T00:00:00Z"), ("DeleteMarker", False), ("NewerNoncurrentVersions", 0))
"""The placeholder values that `mc` writes for fields that are not set."""


def parse_json(raw: bytes) -> Configuration:
    """Parse a JSON document that holds a lifecycle configuration, a list of rules, or a single rule.

    Raises Refused (MalformedJSON), and the errors of `configuration.parse`.
    """
    try:
        found = _drop_unset_fields(json.loads(decode_text(raw), object_pairs_hook=reject_repeated_fields))
    except (ValueError, RecursionError) as error:
        raise Refused("MalformedJSON", f"The lifecycle rules are not valid JSON: {str(error)[:300]}") from None
    if isinstance(found, dict):
        found = next((found[name] for name in _WRAPPERS if name in found), found)
    if not isinstance(found, dict) or found.keys() & {"ID", "Status"}:
        found = {"Rules": found if isinstance(found, list) else [found]}
    document = {name: value for name, value in found.items() if name not in _IGNORED}
    if isinstance(document.get("Rules"), list):
        document["Rules"] = [_normalize_rule(rule) if isinstance(rule, dict) else rule for rule in document["Rules"]]
    with translate_refusal("MalformedXML", "MalformedJSON"):
        return parse(document)


def _drop_unset_fields(value: Any) -> Any:
    """Return a JSON value without the empty or placeholder fields that tools write for unset options."""
    if isinstance(value, list):
        return [_drop_unset_fields(item) for item in value]
    if not isinstance(value, dict):
        return value
    for name, item in value.items():
        if (name in _RESTRICTING_FIELDS and item in (None, {}, [])) or (name in _GROUPS and item is None):
            raise ValueError(f"{name} is {json.dumps(item)}; give it a value, or leave it out")
    fields = {name: _drop_unset_fields(item) for name, item in value.items() if (name, item) not in _NOT_SET}
    return {name: item for name, item in fields.items() if item not in (None, {}, []) or name == "Rules"}


def _normalize_rule(rule: dict[str, Any]) -> dict[str, Any]:
    """Convert the variants that client tools write into the standard form of a rule.

    `mc` omits an empty filter, writes a single transition instead of a list, and until 2022 used a shorter name for the
    expiry of delete markers. The AWS CLI accepts a date in seconds since the epoch.
    """
    expiration, markers = rule.get("Expiration"), "ExpiredObjectDeleteMarker"
    if isinstance(expiration, dict) and "DeleteMarker" in expiration and markers not in expiration:
        expiration[markers] = expiration.pop("DeleteMarker")
    for name in ("Transition", "NoncurrentVersionTransition"):
        if name in rule and f"{name}s" not in rule:
            rule[f"{name}s"] = [rule.pop(name)]
    transitions = rule.get("Transitions")
    for action in (expiration, *(transitions if isinstance(transitions, list) else ())):
        if isinstance(action, dict) and isinstance(date := action.get("Date"), int | float):
            # A smaller number is probably not a Unix timestamp, but a year or a date such as 20300131. Read as epoch
            # seconds, it would be a date in the past.
            action["Date"] = iso_time(int(date * 1000)) if 1e9 <= date < 1e11 else f"the number {date}"
    return rule if "Prefix" in rule else {"Filter": {}} | rule
