"""The four kinds of errors, classified by what the caller may do next. No other errors cross a layer boundary:

* `Refused`: the request is wrong or not allowed; the same request will be refused again.
* `Unavailable`: the operation did not happen, and may succeed later or on another node.
* `OutcomeUnknown`: the operation may have happened; retry it only with the same idempotency key.
* `Corrupt`: stored bytes do not match their name or checksum; quarantine and repair them.

Every error has a `code`, which is a stable CamelCase word for clients to match. Its message states what was wrong, the
value and what is allowed. If a limit caused the error, the error also carries that limit.
"""

from contextlib import AbstractContextManager
from typing import Any, ClassVar, Literal

import msgspec

type Kind = Literal["refused", "unavailable", "outcome_unknown", "corrupt"]


UNDECODABLE = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
"""The errors that msgspec (0.22) may raise for untrusted bytes. Text that is not UTF-8 causes UnicodeDecodeError, and
deep nesting causes RecursionError."""


class WireError(msgspec.Struct, frozen=True, array_like=True):
    """An error as encoded in an RPC error frame."""

    kind: Kind
    code: str
    message: str
    retry_after_s: float | None = None
    limit: dict[str, int | float | str] | None = None
    detail: dict[str, str] | None = None


class TrilithError(Exception):
    """The base class of the four kinds of errors. It is never raised directly.

    `limit` maps the names of limits to their values. `detail` holds machine-readable fields, such as the leader's slot.
    """

    kind: ClassVar[Kind]
    code: str
    """A stable word such as `NoSuchKey`, which programs can match."""
    message: str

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
        """Convert the error to the value that an RPC error frame carries."""
        return WireError(self.kind, self.code, self.message, self.retry_after_s, self.limit, self.detail)

    def __reduce__(self) -> tuple[Any, ...]:
        # A user's program may raise the error in a process pool.
        return type(self), (self.code, self.message), vars(self)


class Refused(TrilithError):
    """The request is wrong or not allowed: never retry it unchanged."""

    kind = "refused"


class NotFound(Refused):
    """The bucket, object, version, snapshot or link does not exist. `code` says which."""


class PreconditionFailed(Refused):
    """A condition such as `if_match` or `if_absent` did not hold, so nothing was changed."""


class AccessDenied(Refused):
    """The key is invalid, or lacks the permission."""


class Unavailable(TrilithError):
    """The operation did not happen. The caller may retry later or on another node, with any idempotency key."""

    kind = "unavailable"


class OutcomeUnknown(TrilithError):
    """The operation may or may not have happened. The caller may retry only with the same idempotency key."""

    kind = "outcome_unknown"


class Corrupt(TrilithError):
    """Stored bytes failed verification. The cluster quarantines and repairs them, and never serves them."""

    kind = "corrupt"


class suppress_refused(AbstractContextManager[None, bool]):  # noqa: N801 - named like `contextlib.suppress`
    """A context manager that suppresses Refused errors with one of the given codes."""

    _kind: ClassVar[type[TrilithError]] = Refused

    def __init__(self, *codes: str) -> None:
        self._codes = codes

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> bool:
        return isinstance(error, self._kind) and error.code in self._codes
