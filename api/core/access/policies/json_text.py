"""Parses the JSON text of a policy in the encodings that editors use, and refuses anything that two parsers could
interpret differently."""

import json
from typing import NoReturn

from api.core.access.policies.faults import PolicyFault, format_json_value
from cluster.text import decode_text

TEXT_BYTES_MAX = 20 * 1024
"""The maximum size of a policy of any kind. It is S3's limit for bucket policies; the limits of IAM policies are
smaller."""


class JsonNumber(str):
    """A JSON number, kept as the text in which it was written."""

    __slots__ = ()


class JsonObject(dict[str, object]):
    """A JSON object that records the first duplicate key in its text."""

    repeated: str | None = None


def decode_policy_text(data: bytes) -> str:
    """Decode a policy from UTF-8, UTF-16 or UTF-32, and strip the byte-order mark and surrounding white space.

    Raises PolicyFault if the text is too large or cannot be decoded.
    """
    if len(data) > 4 * TEXT_BYTES_MAX:
        raise _policy_too_large_error(len(data))
    try:
        text = decode_text(data).strip()
    except UnicodeDecodeError as error:
        raise PolicyFault(f"the policy is not valid {error.encoding} at byte {error.start}; save it in UTF-8") from None
    if (size := len(text.encode())) > TEXT_BYTES_MAX:
        raise _policy_too_large_error(size)
    return text


def parse_policy_json(text: str) -> object:
    """Parse a JSON text into a JsonObject, list, str, JsonNumber, bool or None. Raises PolicyFault if the text is
    malformed."""
    try:
        return json.loads(
            text,
            object_pairs_hook=_build_json_object,
            parse_int=JsonNumber,
            parse_float=JsonNumber,
            parse_constant=_refuse_non_json_constant,
        )
    except json.JSONDecodeError as error:
        raise PolicyFault(f"not JSON: line {error.lineno}, column {error.colno}: {error.msg}") from None
    except RecursionError:
        raise PolicyFault("not a policy: the JSON text is nested too deeply") from None


def require_object(value: object, what: str, allowed: tuple[str, ...] = ()) -> JsonObject:
    """Check that a value is a JSON object without duplicate keys, and return it. If `allowed` is not empty, only those
    keys may occur.

    Raises PolicyFault otherwise.
    """
    if not isinstance(value, JsonObject):
        raise PolicyFault(f"{what}: {format_json_value(value)} is not a JSON object")
    if value.repeated is not None:
        raise PolicyFault(f"{format_json_value(value.repeated)} is given twice in {what}")
    if allowed and (unknown := [key for key in value if key not in allowed]):
        raise PolicyFault(
            f"{format_json_value(unknown[0])} is not an element of {what}; the allowed elements are "
            f"{', '.join(allowed)}"
        )
    return value


def require_strings(value: object, what: str, *, scalars: bool = False) -> list[str]:
    """Return a string or a non-empty list of strings as a list. With `scalars`, numbers and booleans are accepted too.

    Raises PolicyFault for any other value.
    """
    values = value if isinstance(value, list) else [value]
    if not values:
        raise PolicyFault(f"{what}: the list is empty")
    return [require_string(each, what, scalars=scalars) for each in values]


def require_string(value: object, what: str, *, scalars: bool = False) -> str:
    """Return a value that must be a string. With `scalars`, numbers and booleans are accepted too. Raises PolicyFault
    for any other value."""
    if scalars and isinstance(value, bool):
        return "true" if value else "false"
    if not isinstance(value, str) or (isinstance(value, JsonNumber) and not scalars):
        raise PolicyFault(f"{what}: {format_json_value(value)} is not a string")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise PolicyFault(
            f"{what}: {format_json_value(value)} is not valid Unicode, because it has half of a surrogate pair"
        ) from None
    return str(value)


def _build_json_object(pairs: list[tuple[str, object]]) -> JsonObject:
    found = JsonObject(pairs)
    if len(found) < len(pairs):
        keys = [key for key, _ in pairs]
        found.repeated = next(key for key in keys if keys.count(key) > 1)
    return found


def _refuse_non_json_constant(name: str) -> NoReturn:
    raise PolicyFault(f"not JSON: {format_json_value(name)} is not a JSON value")


def _policy_too_large_error(size: int) -> PolicyFault:
    return PolicyFault(f"the policy has {size} bytes; at most {TEXT_BYTES_MAX} are allowed")
