r"""The policy of an HTML form: the allowed fields and their values, the expiration, and the size of the file (S3 API
Reference, 'POST Policy'; what that leaves open is as S3 behaves). Pure.

    {"expiration": "2007-12-01T12:00:00.000Z",
     "conditions": [{"bucket": "b"}, ["eq", "$acl", "private"], ["starts-with", "$key", "user/"],
                    ["content-length-range", 1, 1048576]]}

Rules: a condition must name every field of the form, and the bucket it was sent to, and all conditions must hold. So a
policy allows no other fields and no other bucket. Names of fields and operators are case-insensitive, values are not.
Values are compared after the caller has replaced `${filename}` by the name of the file. Exempt are the fields of the
signature, the file, `x-ignore-*`, and checksums, which can only make an upload fail.

The policy is JSON (RFC 8259) with two extensions, which S3's documentation uses: a comma after the last entry of a
list, and the escapes `\$` and `\v`. An object with a duplicate name is refused: keeping one of the two would lose a
condition.
"""

import base64
import binascii
import json
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, Never

from api.core.encryption.headers import (
    redact_customer_keys,
)
from cluster.errors import Refused
from cluster.limits import KIB
from cluster.text import reject_repeated_fields

POLICY_BYTES_MAX = 20 * KIB
"""The maximum size of a form upload's policy in base64. This is S3's limit for all form fields before the file."""

POLICY_DEPTH_MAX = 8
"""The maximum nesting depth of JSON lists and objects in the policy of a form upload. A valid policy has 3 levels."""

_EXEMPT = frozenset({"policy", "x-amz-signature", "signature", "awsaccesskeyid", "file"})
_EXEMPT_PREFIXES = ("x-ignore-", "x-amz-checksum-")
_EXPIRATION = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T(?!24)[0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]{1,9})?Z")
"""Matches the expiration time of a policy. It rejects hour 24 (midnight in ISO 8601), even if `datetime` accepts it."""

_TOP_LEVEL_FIELDS = ("expiration", "conditions")

_JSON_TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?|[^][{}:," \t\r\n]+|[][{}:,]', re.DOTALL)
"""Matches one JSON token. Each character other than whitespace is matched exactly once, so tokenizing takes linear
time. An unterminated string matches the rest of the text."""

_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
_ESCAPES = {"$": "$", "v": r"\u000b"}


@dataclass(frozen=True, slots=True)
class Condition:
    """A condition on a field. `field` is in lower case, `source` is the list that S3's errors show."""

    operator: Literal["eq", "starts-with"]
    field: str
    value: str
    source: list[Any]

    def is_satisfied_by(self, fields: Mapping[str, str]) -> bool:
        """Return whether the form fields satisfy the condition. An empty `starts-with` prefix allows any value, and
        also a missing field."""
        found = fields.get(self.field)
        if self.operator == "eq":
            return found == self.value
        if found is None:
            return not self.value
        values = [item.strip() for item in found.split(",")] if self.field == "content-type" else [found]
        return all(value.startswith(self.value) for value in values)


@dataclass(frozen=True, slots=True)
class SizeRange:
    """The allowed sizes of the uploaded file in a POST policy, in bytes, inclusive."""

    minimum: int
    maximum: int

    def check(self, size: int) -> None:
        """Check that `size` is within the range. Raises Refused (EntityTooSmall, EntityTooLarge) otherwise."""
        if size < self.minimum:
            raise Refused(
                "EntityTooSmall",
                "Your proposed upload is smaller than the minimum allowed size",
                detail={"ProposedSize": str(size), "MinSizeAllowed": str(self.minimum)},
            )
        if size > self.maximum:
            raise Refused(
                "EntityTooLarge",
                "Your proposed upload exceeds the maximum allowed size",
                detail={"ProposedSize": str(size), "MaxSizeAllowed": str(self.maximum)},
            )


@dataclass(frozen=True, slots=True)
class Policy:
    """The parsed policy of an HTML form upload. `expires_at` is Unix seconds."""

    expires_at: float
    conditions: tuple[Condition, ...]
    sizes: tuple[SizeRange, ...]

    @property
    def size_range(self) -> SizeRange | None:
        """The intersection of all `content-length-range` conditions, or None if the policy has none."""
        if not self.sizes:
            return None
        return SizeRange(max(each.minimum for each in self.sizes), min(each.maximum for each in self.sizes))

    def check(self, fields: Mapping[str, str], *, bucket: str, now: float) -> None:
        """Check that the policy has not expired and allows these form fields for `bucket`. Raises Refused
        (AccessDenied) otherwise.

        `fields` must have lower-case names, and `${filename}` must already be substituted in their values. The caller
        checks the file size against `size_range`.
        """
        if now >= self.expires_at:
            raise Refused("AccessDenied", "Invalid according to Policy: Policy expired.")
        given = {**fields, "bucket": bucket}
        for condition in self.conditions:
            if not condition.is_satisfied_by(given):
                raise _condition_failed_error(_format_condition(condition.source))
        named = {condition.field for condition in self.conditions}
        extra = sorted(name for name in given if name not in named and not _is_field_exempt_from_conditions(name))
        if extra:
            raise Refused("AccessDenied", f"Invalid according to Policy: Extra input fields: {', '.join(extra)}")


def parse_policy(policy_b64: str) -> Policy:
    """Parse the policy in a form, whose signature must have been verified.

    Raises Refused: InvalidPolicyDocument; AccessDenied for a condition that no form can meet.
    """
    document = _decode_policy(policy_b64)
    unknown = [name for name in document if name not in _TOP_LEVEL_FIELDS]
    if unknown:
        raise _invalid_policy_error(f"Unexpected: '{unknown[0].lower()[:80]}'")
    for name in _TOP_LEVEL_FIELDS:
        if name not in document:
            raise _invalid_policy_error(f"Policy missing {name}.")
    expires_at = _parse_expiration(document["expiration"])
    listed = document["conditions"]
    if not isinstance(listed, list):
        raise _invalid_policy_error("Invalid 'conditions' value: must be a List.")
    parsed = [_parse_condition(each) for each in listed]
    conditions = tuple(each for each in parsed if isinstance(each, Condition))
    return Policy(expires_at, conditions, tuple(each for each in parsed if isinstance(each, SizeRange)))


def _decode_policy(policy_b64: str) -> dict[str, Any]:
    if len(policy_b64) > POLICY_BYTES_MAX:
        raise _invalid_policy_error(f"the policy has {len(policy_b64)} bytes; at most {POLICY_BYTES_MAX} are allowed.")
    try:
        raw = base64.b64decode("".join(policy_b64.split()), validate=True)
    except binascii.Error, ValueError:
        raise _invalid_policy_error("invalid Base64 encoding.") from None
    try:
        document = read_json(raw.decode("utf-8-sig"))
    except ValueError:
        raise _invalid_policy_error("Invalid JSON.") from None
    if not isinstance(document, dict):
        raise _invalid_policy_error("the policy must be a JSON object.")
    return document


def read_json(text: str) -> Any:
    """Parse JSON, allowing the trailing commas and extra escapes of S3's POST policies. Raises ValueError if it is
    invalid."""
    pieces: list[str] = []
    depth = 0
    for piece in _JSON_TOKEN.findall(text):
        if piece in "[{":
            depth += 1
            if depth > POLICY_DEPTH_MAX:
                raise ValueError(f"the JSON is nested more than {POLICY_DEPTH_MAX} levels deep")
        elif piece in "]}":
            depth -= 1
            if pieces[-1:] == [","] and pieces[-2:-1] not in (["["], ["{"], [","], [":"]):
                pieces.pop()
        is_escaped = piece[0] == '"' and "\\" in piece
        pieces.append(_ESCAPE.sub(lambda match: _ESCAPES.get(match[1], match[0]), piece) if is_escaped else piece)
    value = json.loads(
        " ".join(pieces), object_pairs_hook=reject_repeated_fields, parse_constant=_refuse_non_json_constant
    )
    json.dumps(value, ensure_ascii=False).encode()  # raises ValueError if a string contains an unpaired surrogate
    return value


def _refuse_non_json_constant(constant: str) -> Never:
    raise ValueError(f"{constant} is not JSON")


def _parse_expiration(value: Any) -> float:
    with suppress(ValueError):  # an impossible date, such as month 13
        if isinstance(value, str) and _EXPIRATION.fullmatch(value):
            return datetime.fromisoformat(value).timestamp()
    raise _invalid_policy_error(f"Invalid 'expiration' value: '{str(value)[:80]}'")


def _parse_condition(value: Any) -> Condition | SizeRange:
    match value:
        case dict():
            return _parse_exact_match(value)
        case []:
            raise _invalid_policy_error("Invalid Condition: missing operation identifier.")
        case [str(operator), *operands]:
            return _parse_list_condition(value, operator.lower(), operands)
        case list():
            raise _invalid_policy_error("Invalid JSON.")
    raise _invalid_policy_error("Invalid condition test: must be a List or Object.")


def _parse_exact_match(value: dict[str, Any]) -> Condition:
    if len(value) != 1:
        raise _invalid_policy_error(
            "Invalid Simple-Condition: Simple-Conditions must have exactly one property specified."
        )
    ((name, wanted),) = value.items()
    if not isinstance(wanted, str):
        raise _invalid_policy_error("Invalid Simple-Condition: value must be a string.")
    return Condition("eq", name.lower(), wanted, ["eq", f"${name}", wanted])


def _parse_list_condition(value: list[Any], operator: str, operands: Sequence[Any]) -> Condition | SizeRange:
    if operator not in ("eq", "starts-with", "content-length-range"):
        raise _invalid_policy_error(f"Invalid Condition: unknown operation '{operator[:80]}'.")
    if len(operands) != 2:
        raise _invalid_policy_error(f"Invalid {operator}: wrong number of arguments.")
    first, second = operands
    if operator == "content-length-range":
        return SizeRange(_parse_size_limit(first, value), _parse_size_limit(second, value))
    if not isinstance(first, str) or not isinstance(second, str):
        raise _invalid_policy_error("Invalid JSON.")
    if not first.startswith("$"):
        raise _condition_failed_error(_format_condition(value))
    return Condition("eq" if operator == "eq" else "starts-with", first[1:].lower(), second, value)


def _parse_size_limit(value: Any, condition: list[Any]) -> int:
    """Parse the minimum or maximum of a `content-length-range` condition, which may be a number or a string of
    digits."""
    if isinstance(value, str):
        if not re.fullmatch(r"[0-9]{1,18}", value):
            raise _condition_failed_error(_format_condition(condition))
        return int(value)
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise _invalid_policy_error("Invalid JSON.")
    return value


def _is_field_exempt_from_conditions(name: str) -> bool:
    return name in _EXEMPT or name.startswith(_EXEMPT_PREFIXES)


def _format_condition(condition: list[Any]) -> str:
    return json.dumps(condition, ensure_ascii=False)


def _condition_failed_error(text: str) -> Refused:
    return Refused(
        "AccessDenied", f"Invalid according to Policy: Policy Condition failed: {redact_customer_keys(text[:2000])}"
    )


def _invalid_policy_error(why: str) -> Refused:
    return Refused("InvalidPolicyDocument", f"Invalid Policy: {why}")
