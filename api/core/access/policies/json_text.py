"""Reads the JSON text of a policy as editors save it, and refuses what two readers could understand differently."""

import json
from typing import NoReturn

from api.core.access.policies.faults import PolicyFault, shown

TEXT_BYTES_MAX = 20 * 1024
"""The size limit of a bucket policy in S3; those of IAM policies are smaller. Here it holds for all kinds."""


class Number(str):
    """A JSON number, as written."""

    __slots__ = ()


class Object(dict[str, object]):
    """A JSON object that remembers a key given twice."""

    repeated: str | None = None


def decode(data: bytes) -> str:
    """The text in UTF-8, UTF-16 or UTF-32, without byte-order mark and surrounding white space. Raises PolicyFault."""
    if len(data) > 4 * TEXT_BYTES_MAX:
        raise _too_large(len(data))
    encoding = json.detect_encoding(data)
    try:
        text = data.decode(encoding).removeprefix("\ufeff").strip()
    except UnicodeDecodeError as error:
        raise PolicyFault(f"the text is not in {encoding}: byte {error.start} is wrong; save it in UTF-8") from None
    if (size := len(text.encode())) > TEXT_BYTES_MAX:
        raise _too_large(size)
    return text


def read(text: str) -> object:
    """The value of a JSON text: Object, list, str, Number, bool or None. Raises PolicyFault."""
    try:
        return json.loads(
            text, object_pairs_hook=_object, parse_int=Number, parse_float=Number, parse_constant=_refuse_constant
        )
    except json.JSONDecodeError as error:
        raise PolicyFault(f"not JSON: line {error.lineno}, column {error.colno}: {error.msg}") from None
    except RecursionError:
        raise PolicyFault("not a policy: the JSON text is nested too deeply") from None


def members(value: object, what: str, allowed: tuple[str, ...] = ()) -> Object:
    """A value that must be an object, with keys of `allowed` alone if it is not empty. Raises PolicyFault."""
    if not isinstance(value, Object):
        raise PolicyFault(f"{what}: {shown(value)} is not a JSON object")
    if value.repeated is not None:
        raise PolicyFault(f"{shown(value.repeated)} is given twice in {what}")
    if allowed and (unknown := [key for key in value if key not in allowed]):
        raise PolicyFault(f"{shown(unknown[0])} is no element of {what}; it can have {', '.join(allowed)}")
    return value


def texts(value: object, what: str, *, scalars: bool = False) -> list[str]:
    """A value that must be a string or a list of at least one; with `scalars`, also numbers and booleans. Raises
    PolicyFault."""
    values = value if isinstance(value, list) else [value]
    if not values:
        raise PolicyFault(f"{what}: the list is empty")
    return [text_of(each, what, scalars=scalars) for each in values]


def text_of(value: object, what: str, *, scalars: bool = False) -> str:
    """A value that must be a string. Raises PolicyFault."""
    if scalars and isinstance(value, bool):
        return "true" if value else "false"
    if not isinstance(value, str) or (isinstance(value, Number) and not scalars):
        raise PolicyFault(f"{what}: {shown(value)} is not a string")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise PolicyFault(f"{what}: {shown(value)} has half of a character") from None
    return str(value)


def _object(pairs: list[tuple[str, object]]) -> Object:
    found = Object(pairs)
    if len(found) < len(pairs):
        keys = [key for key, _ in pairs]
        found.repeated = next(key for key in keys if keys.count(key) > 1)
    return found


def _refuse_constant(name: str) -> NoReturn:
    raise PolicyFault(f"not JSON: {shown(name)} is not a value")


def _too_large(size: int) -> PolicyFault:
    return PolicyFault(f"the policy has {size} bytes; at most {TEXT_BYTES_MAX} are allowed")
