"""The S3 formats for lifecycle rules: the XML configuration, and the response headers with expiration and restore
dates. Does no I/O.

Elements are named like the fields in `api.core.operations.lifecycle.configuration`, except for repeated elements.
"""

from typing import Any
from urllib.parse import quote

import msgspec

from api.core.operations.lifecycle.configuration import Configuration, parse
from api.protocols.s3.formats.structured import DocumentShape
from api.protocols.s3.protocol import xml
from api.runtime.http.conditions import http_date
lazy from api.core.operations.lifecycle.rules import ScheduledAction

ROOT = "LifecycleConfiguration"

MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size"

_TRANSITIONS = ("Transition", "NoncurrentVersionTransition")

_SHAPE = DocumentShape(
    {(ROOT, "Rule"): "Rules", ("And", "Tag"): "Tags"} | {("Rule", name): f"{name}s" for name in _TRANSITIONS},
    {"Rule", "Filter", "And", "Tag", "Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload"},
)

_YEAR_10000_MS = 253_402_300_800_000


def parse_configuration(document: xml.Node, minimum_size: str | None = None) -> Configuration:
    """Parse a `LifecycleConfiguration` document. `minimum_size` is the value of the `MINIMUM_SIZE` header.

    Raises Refused: MalformedXML, and the errors of `configuration.parse`.
    """
    fields: dict[str, Any] = {"Rules": []} | _SHAPE.to_dict(document)
    fields.pop("ExpiryUpdatedAt", None)  # MinIO adds this element to its responses, and clients send it back
    if minimum_size is not None:
        fields["TransitionDefaultMinimumObjectSize"] = minimum_size
    return parse(fields)


def write_configuration(configuration: Configuration) -> bytes:
    """Return the `LifecycleConfiguration` XML document for a configuration."""
    return xml.document(ROOT, [_SHAPE.to_xml("Rules", msgspec.to_builtins(configuration.rules))])


def expiration_headers(ending: ScheduledAction | None) -> list[tuple[str, str]]:
    """Return the x-amz-expiration header with the object's expiry date and rule, or no header if the object does not
    expire."""
    if ending is None or ending.due_ms >= _YEAR_10000_MS:
        return []
    return [
        ("x-amz-expiration", f'expiry-date="{http_date(ending.due_ms)}", rule-id="{_quote_rule_id(ending.rule_id)}"')
    ]


def restore_expiry_headers(until_ms: int) -> list[tuple[str, str]]:
    """Return the x-amz-restore header, which states until when an archived object is readable."""
    return [("x-amz-restore", f'ongoing-request="false", expiry-date="{http_date(until_ms)}"')]


def upload_abort_date_headers(ending: ScheduledAction | None) -> list[tuple[str, str]]:
    """Return the headers that state when a lifecycle rule will abort a multipart upload, and which rule."""
    if ending is None or ending.due_ms >= _YEAR_10000_MS:
        return []
    return [
        ("x-amz-abort-date", http_date(ending.due_ms)),
        ("x-amz-abort-rule-id", _quote_rule_id(ending.rule_id).strip()),
    ]


def _quote_rule_id(rule_id: str) -> str:
    return quote(rule_id, safe=" /:@")
