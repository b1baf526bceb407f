"""Lifecycle in S3's formats: the XML of a configuration, and the headers with the date of an expiry. Pure.

The elements have the names of the fields in `api.operations.lifecycle.configuration`, except those that repeat.
"""

from typing import Any
from urllib.parse import quote

import msgspec

from api.http.conditions import http_date
from api.operations.lifecycle.configuration import TRANSITIONS, Configuration, parse
from api.operations.lifecycle.rules import Ending
from api.s3.protocol import xml

ROOT = "LifecycleConfiguration"

MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size"

_LISTS = {(ROOT, "Rule"): "Rules", ("And", "Tag"): "Tags"}
"""The field for an element that may repeat, by the names of its parent and itself."""

_ITEMS = {field: name for (_, name), field in _LISTS.items()}
_GROUPS = frozenset(
    {"Rule", "Filter", "And", "Tag", "Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload"}
)
_VERBATIM = frozenset({"ID", "Prefix", "Key", "Value"})

_YEAR_10000_MS = 253_402_300_800_000


def parse_configuration(document: xml.Node, minimum_size: str | None = None) -> Configuration:
    """The configuration in a document, with the value of the header `MINIMUM_SIZE`. Raises Refused (MalformedXML, and
    as `configuration.parse`)."""
    fields = {"Rules": []} | _fields(document)
    fields.pop("ExpiryUpdatedAt", None)  # MinIO adds it to its responses, which clients then send back
    if minimum_size is not None:
        fields["TransitionDefaultMinimumObjectSize"] = minimum_size
    return parse(fields)


def _fields(node: xml.Node) -> dict[str, Any]:
    if node.text.strip():
        raise xml.malformed(f"{node.name[:80]} must contain elements, not the text {node.text.strip()[:80]!r}")
    fields: dict[str, Any] = {}
    for child in node.children:
        value: object = child.text if child.name in _VERBATIM else child.text.strip()
        if child.children or child.name in _GROUPS:
            value = _fields(child)
        if child.name in _ITEMS:
            raise xml.malformed(f"there is no element {child.name}")
        if (node.name, child.name) in _LISTS:
            fields.setdefault(_LISTS[node.name, child.name], []).append(value)
        elif child.name in fields and child.name not in TRANSITIONS:
            raise xml.malformed(f"{node.name[:80]} must have at most one {child.name[:80]}")
        else:
            fields[child.name] = value
    return fields


def write_configuration(configuration: Configuration) -> bytes:
    """The document of a configuration."""
    return xml.document(ROOT, [_element("Rules", msgspec.to_builtins(configuration.rules))])


def _element(name: str, value: Any) -> str:
    match value:
        case list() | tuple():
            return "".join(_element(_ITEMS[name], item) for item in value)
        case dict():
            fields = value | {"Value": value.get("Value", "")} if name == "Tag" else value
            return xml.group(name, *(_element(*field) for field in fields.items()))
        case bool():
            return xml.flag(name, value)
        case _:
            return xml.element(name, value)


def expiration_headers(ending: Ending | None) -> list[tuple[str, str]]:
    """The header that says when an object expires."""
    if ending is None or ending.due_ms >= _YEAR_10000_MS:
        return []
    return [("x-amz-expiration", f'expiry-date="{http_date(ending.due_ms)}", rule-id="{_quoted(ending.rule_id)}"')]


def abort_headers(ending: Ending | None) -> list[tuple[str, str]]:
    """The headers that say when an upload is aborted."""
    if ending is None or ending.due_ms >= _YEAR_10000_MS:
        return []
    return [("x-amz-abort-date", http_date(ending.due_ms)), ("x-amz-abort-rule-id", _quoted(ending.rule_id).strip())]


def _quoted(rule_id: str) -> str:
    return quote(rule_id, safe=" /:@")
