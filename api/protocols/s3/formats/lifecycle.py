"""Lifecycle in S3's formats: the XML of a configuration, and headers with the dates of expiries and restores. Pure.

The elements have the names of the fields in `api.core.operations.lifecycle.configuration`, except those that repeat.
"""

from urllib.parse import quote

import msgspec

from api.core.operations.lifecycle.configuration import Configuration, parse
from api.core.operations.lifecycle.rules import Ending
from api.protocols.s3.formats.structured import Shape
from api.protocols.s3.protocol import xml
from api.runtime.http.conditions import http_date

ROOT = "LifecycleConfiguration"

MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size"

_TRANSITIONS = ("Transition", "NoncurrentVersionTransition")

_SHAPE = Shape(
    {(ROOT, "Rule"): "Rules", ("And", "Tag"): "Tags"} | {("Rule", name): f"{name}s" for name in _TRANSITIONS},
    {"Rule", "Filter", "And", "Tag", "Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload"},
)

_YEAR_10000_MS = 253_402_300_800_000


def parse_configuration(document: xml.Node, minimum_size: str | None = None) -> Configuration:
    """The configuration in a document, with the value of the header `MINIMUM_SIZE`. Raises Refused (MalformedXML, and
    as `configuration.parse`)."""
    fields = {"Rules": []} | _SHAPE.fields(document)
    fields.pop("ExpiryUpdatedAt", None)  # MinIO adds it to its responses, which clients then send back
    if minimum_size is not None:
        fields["TransitionDefaultMinimumObjectSize"] = minimum_size
    return parse(fields)


def write_configuration(configuration: Configuration) -> bytes:
    """The document of a configuration."""
    return xml.document(ROOT, [_SHAPE.element("Rules", msgspec.to_builtins(configuration.rules))])


def expiration_headers(ending: Ending | None) -> list[tuple[str, str]]:
    """The header that says when an object expires."""
    if ending is None or ending.due_ms >= _YEAR_10000_MS:
        return []
    return [("x-amz-expiration", f'expiry-date="{http_date(ending.due_ms)}", rule-id="{_quoted(ending.rule_id)}"')]


def restore_headers(until_ms: int) -> list[tuple[str, str]]:
    """The header that says how long an object in an archive is readable."""
    return [("x-amz-restore", f'ongoing-request="false", expiry-date="{http_date(until_ms)}"')]


def abort_headers(ending: Ending | None) -> list[tuple[str, str]]:
    """The headers that say when an upload is aborted."""
    if ending is None or ending.due_ms >= _YEAR_10000_MS:
        return []
    return [("x-amz-abort-date", http_date(ending.due_ms)), ("x-amz-abort-rule-id", _quoted(ending.rule_id).strip())]


def _quoted(rule_id: str) -> str:
    return quote(rule_id, safe=" /:@")
