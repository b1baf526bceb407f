"""The errors of the server: the four kinds of `trilith._errors`, and their translation between layers."""

from collections.abc import Iterator
from contextlib import contextmanager

from trilith._errors import (
    UNDECODABLE,
    Corrupt,
    Kind,
    OutcomeUnknown,
    Refused,
    TrilithError,
    Unavailable,
    WireError,
    suppress_refused,
)

__all__ = [
    "UNDECODABLE",
    "Corrupt",
    "FatalProcessError",
    "Kind",
    "OutcomeUnknown",
    "Refused",
    "TrilithError",
    "Unavailable",
    "WireError",
    "error_from_wire",
    "suppress_refused",
    "suppress_unavailable",
    "translate_refusal",
]


class FatalProcessError(Exception):
    """A fatal error after which the process must exit. Servers never treat it as the failure of a single connection."""


_KINDS: dict[Kind, type[TrilithError]] = {kind.kind: kind for kind in (Refused, Unavailable, OutcomeUnknown, Corrupt)}


class suppress_unavailable(suppress_refused):  # noqa: N801
    """A context manager that suppresses Unavailable errors with one of the given codes."""

    _kind = Unavailable


@contextmanager
def translate_refusal(code: str, new_code: str, message: str = "") -> Iterator[None]:
    """Translate a Refused error with `code` into one with `new_code`.

    The new error has no details. It keeps the original message unless `message` is given.
    """
    try:
        yield
    except Refused as error:
        if error.code != code:
            raise
        raise Refused(new_code, message or error.message) from error


def error_from_wire(wire: WireError) -> TrilithError:
    """Return the exception that a received error frame represents."""
    kind = _KINDS[wire.kind]
    return kind(wire.code, wire.message, retry_after_s=wire.retry_after_s, limit=wire.limit, detail=wire.detail)
