"""The four kinds of errors, by what the caller may do next. No other errors cross a boundary:

* `Refused`: the request is wrong or not allowed; the same request will be refused again.
* `Unavailable`: it did not happen, and may work later or elsewhere.
* `OutcomeUnknown`: it may have happened; repeat it only under the same idempotency key.
* `Corrupt`: stored bytes do not match their name or checksum; quarantine and repair.

Every error has a `code` (one CamelCase word, stable, for clients to match), a message with what was wrong, its value
and what is allowed, and, if a limit was the reason, that limit.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, ClassVar, Literal

import msgspec

type Kind = Literal["refused", "unavailable", "outcome_unknown", "corrupt"]


UNDECODABLE = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
"""The errors that msgspec (0.22) may raise for untrusted bytes. Text that is not UTF-8 causes UnicodeDecodeError, and
deep nesting causes RecursionError."""


class EndsProcess(Exception):
    """The process cannot safely go on. No server takes this for the error of one connection."""


class WireError(msgspec.Struct, frozen=True, array_like=True):
    """An error as encoded in an RPC error frame."""

    kind: Kind
    code: str
    message: str
    retry_after_s: float | None = None
    limit: dict[str, int | float | str] | None = None
    detail: dict[str, str] | None = None


class TrilithError(Exception):
    """Base of the four kinds. Never raised itself.

    `limit` maps names of limits to their values; `detail` has facts for programs, such as the leader's slot.
    """

    kind: ClassVar[Kind]

    def __init__(
        self,
        code: str,
        message: str,
        *,
        retry_after_s: float | None = None,
        limit: dict[str, int | float | str] | None = None,
        detail: dict[str, str] | None = None,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.retry_after_s = retry_after_s
        self.limit = limit
        self.detail = detail

    def to_wire(self) -> WireError:
        """The error as a value for an error frame."""
        return WireError(self.kind, self.code, self.message, self.retry_after_s, self.limit, self.detail)

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("errors travel as WireError values and are never pickled")


class Refused(TrilithError):
    """The request is wrong or not allowed: never retry it unchanged."""

    kind = "refused"


class Unavailable(TrilithError):
    """It did not happen: retry later or elsewhere, with any key."""

    kind = "unavailable"


class OutcomeUnknown(TrilithError):
    """It may have happened: retry under the same idempotency key only."""

    kind = "outcome_unknown"


class Corrupt(TrilithError):
    """Stored bytes failed verification: quarantine, repair, never serve."""

    kind = "corrupt"


_KINDS: dict[Kind, type[TrilithError]] = {kind.kind: kind for kind in (Refused, Unavailable, OutcomeUnknown, Corrupt)}


class suppress_refused(AbstractContextManager[None, bool]):  # noqa: N801 - named like `contextlib.suppress`
    """Ends its block without an error at a refusal with one of these codes."""

    _kind: ClassVar[type[TrilithError]] = Refused

    def __init__(self, *codes: str) -> None:
        self._codes = codes

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        return isinstance(error, self._kind) and error.code in self._codes


class suppress_unavailable(suppress_refused):  # noqa: N801
    """Ends its block without an error at an Unavailable with one of these codes."""

    _kind = Unavailable


@contextmanager
def refused_as(code: str, new_code: str, message: str = "") -> Iterator[None]:
    """Replace a refusal with `code` by one with `new_code`, which has no details. Its message stays unless one is
    given."""
    try:
        yield
    except Refused as error:
        if error.code != code:
            raise
        raise Refused(new_code, message or error.message) from error


def from_wire(wire: WireError) -> TrilithError:
    """The exception of a received error frame."""
    kind = _KINDS[wire.kind]
    return kind(wire.code, wire.message, retry_after_s=wire.retry_after_s, limit=wire.limit, detail=wire.detail)
