"""Parses and writes the headers and XML documents of S3 Object Lock. Does no I/O.

Source: S3 API reference, 'PutObjectLockConfiguration', 'PutObjectRetention' and 'PutObjectLegalHold'. Event holds are
not supported, and are refused.
"""

from collections.abc import Mapping
from typing import cast, get_args

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import invalid_argument
from api.protocols.s3.protocol.unsupported_headers import not_implemented_error
from api.runtime.http.timestamps import iso_time, parse_iso_ms
from cluster.errors import Refused
from metaraft.protocol.locks import BucketLock, DefaultRetention, Lock, Retention, RetentionMode

MODE = "x-amz-object-lock-mode"
UNTIL = "x-amz-object-lock-retain-until-date"
HOLD = "x-amz-object-lock-legal-hold"
BYPASS = "x-amz-bypass-governance-retention"
ENABLED = "x-amz-bucket-object-lock-enabled"

_MODES = get_args(RetentionMode.__value__)
_STATUS = {"ON": True, "OFF": False}

# ---- headers


def parse_boolean_header(headers: Mapping[str, str], name: str) -> bool:
    """Parse a boolean header such as `BYPASS`. A missing header is false. Raises Refused (InvalidArgument) for other
    values."""
    text = headers.get(name, "false")
    if text.lower() not in ("true", "false"):
        raise invalid_argument(name, text, f"{name} must be true or false")
    return text.lower() == "true"


def parse_lock_headers(headers: Mapping[str, str], now: float) -> Lock | None:
    """Return the object lock that the headers of a write request, or None. `now` is in Unix seconds.

    Raises Refused (InvalidArgument) if the headers are invalid or incomplete.
    """
    mode, until, hold = headers.get(MODE), headers.get(UNTIL), headers.get(HOLD)
    if hold is not None and hold.upper() not in _STATUS:
        raise invalid_argument(HOLD, hold, "Legal Hold must be either of 'ON' or 'OFF'")
    status = None if hold is None else _STATUS[hold.upper()]
    if mode is None and until is None:
        return None if status is None else Lock(None, status)
    if mode is None or until is None:
        raise invalid_argument(MODE if mode is None else UNTIL, "", f"{UNTIL} and {MODE} must both be supplied")
    if mode not in _MODES:
        raise invalid_argument(MODE, mode, "Unknown wormMode directive: it must be GOVERNANCE or COMPLIANCE")
    until_ms = parse_iso_ms(until)
    if until_ms is None:
        raise invalid_argument(UNTIL, until, "The retain until date must be provided in ISO 8601 format")
    return Lock(build_future_retention(cast(RetentionMode, mode), until_ms, now, UNTIL), status)


def build_future_retention(mode: RetentionMode, until_ms: int, now: float, name: str) -> Retention:
    """Return a Retention after checking that its date is in the future. Raises Refused (InvalidArgument) for the
    argument `name` otherwise."""
    if until_ms <= now * 1000:
        raise invalid_argument(name, iso_time(until_ms), "The retain until date must be in the future!")
    return Retention(mode, until_ms)


def lock_headers(lock: Lock | None) -> list[tuple[str, str]]:
    """Return the response headers for a version's retention and legal hold."""
    headers = []
    if lock is not None and lock.retention is not None:
        headers += [(MODE, lock.retention.mode), (UNTIL, iso_time(lock.retention.until_ms))]
    if lock is not None and lock.hold is not None:
        headers.append((HOLD, "ON" if lock.hold else "OFF"))
    return headers


# ---- documents


def parse_configuration(document: xml.Node) -> BucketLock:
    """Parse an `ObjectLockConfiguration` document.

    Raises Refused: MalformedXML or InvalidRetentionPeriod if it is invalid, NotImplemented for an event hold.
    """
    xml.check_child_names(document, "ObjectLockEnabled", "Rule")
    if xml.required_child(document, "ObjectLockEnabled").text.strip() != "Enabled":
        raise xml.malformed_error("ObjectLockEnabled must be Enabled; object lock cannot be turned off")
    rule = xml.optional_child(document, "Rule")
    if rule is None:
        return BucketLock()
    xml.check_child_names(rule, "DefaultRetention")
    node = xml.required_child(rule, "DefaultRetention")
    if node.find("DefaultEventHold") is not None:
        raise not_implemented_error("an Object Lock event hold")
    xml.check_child_names(node, "Mode", "Days", "Years")
    periods = [child for child in node.children if child.name != "Mode"]
    if len(periods) != 1:
        raise xml.malformed_error("DefaultRetention must have either Days or Years")
    text = periods[0].text.strip()
    if not (text.isascii() and text.removeprefix("-").isdigit() and len(text) <= 10):
        raise xml.malformed_error(f"{periods[0].name} {text[:40]!r} is not a number")
    default = DefaultRetention(_parse_retention_mode(node), **{periods[0].name.lower(): int(text)})
    if (reason := default.invalid()) is not None:
        raise Refused("InvalidRetentionPeriod", reason)
    return BucketLock(default)


def write_configuration(lock: BucketLock) -> bytes:
    """Return the `ObjectLockConfiguration` XML document of a bucket."""
    elements = [xml.element("ObjectLockEnabled", "Enabled")]
    if (default := lock.default) is not None:
        period = xml.element("Years", default.years) if default.years else xml.element("Days", default.days)
        elements.append(xml.group("Rule", xml.group("DefaultRetention", xml.element("Mode", default.mode), period)))
    return xml.document("ObjectLockConfiguration", elements)


def parse_retention(document: xml.Node, now: float) -> Retention | None:
    """Parse a `Retention` document. Return None for an empty document, which removes the retention.

    Raises Refused: MalformedXML if it is invalid, InvalidArgument if the date has passed, NotImplemented for an event
    hold.
    """
    if document.find("EventHoldDuration") is not None or any(on.text != "OFF" for on in document.all("EventHold")):
        raise not_implemented_error("an Object Lock event hold")
    xml.check_child_names(document, "Mode", "RetainUntilDate", "EventHold")
    if document.find("Mode") is None and document.find("RetainUntilDate") is None:
        return None
    mode, text = _parse_retention_mode(document), xml.required_child(document, "RetainUntilDate").text
    until_ms = parse_iso_ms(text)
    if until_ms is None:
        raise xml.malformed_error(f"RetainUntilDate {text[:40]!r} is not a time in ISO 8601")
    return build_future_retention(mode, until_ms, now, "RetainUntilDate")


def write_retention(retention: Retention) -> bytes:
    """Return the `Retention` XML document."""
    until = xml.element("RetainUntilDate", iso_time(retention.until_ms))
    return xml.document("Retention", [xml.element("Mode", retention.mode), until])


def parse_legal_hold(document: xml.Node) -> bool:
    """Parse a `LegalHold` document, and return whether the hold is on. Raises Refused (MalformedXML) if it is
    invalid."""
    xml.check_child_names(document, "Status")
    status = xml.required_child(document, "Status").text.strip()
    if status not in _STATUS:
        raise xml.malformed_error(f"Status must be ON or OFF, not {status[:40]!r}")
    return _STATUS[status]


def write_legal_hold(hold: bool) -> bytes:
    """Return the `LegalHold` XML document."""
    return xml.document("LegalHold", [xml.element("Status", "ON" if hold else "OFF")])


def _parse_retention_mode(parent: xml.Node) -> RetentionMode:
    mode = xml.required_child(parent, "Mode").text.strip()
    if mode not in _MODES:
        raise xml.malformed_error(f"Mode must be GOVERNANCE or COMPLIANCE, not {mode[:40]!r}")
    return cast(RetentionMode, mode)
