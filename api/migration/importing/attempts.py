"""Repeats the work on one key, and tells the errors of that key from those that additional keys would get too."""

import time
from collections.abc import Callable

from api.client.http import status_of
from api.client.s3 import path_of
from api.migration.importing.source import is_from_source
from api.migration.importing.transfer import Stores
from cluster.backoff import Backoff
from cluster.errors import Corrupt, Refused, TrilithError

ATTEMPTS = 6
"""Attempts per key. Each attempt includes the client's own retries, so a store may be unavailable for some minutes."""

FATAL = frozenset(
    {
        "CannotRead",
        "CannotRecord",
        "ExpiredToken",
        "InvalidAccessKeyId",
        "InvalidToken",
        "InvalidTokenId",
        "RequestTimeTooSkewed",
        "SignatureDoesNotMatch",
    }
)
"""Refusals that all additional buckets would get too."""

_ATTEMPTS_IF_ALONE = 3
"""Attempts for a key that gets errors from a source that serves other requests."""
_BACKOFF = Backoff(1.0, 30.0)
_CHANGED = frozenset({"PreconditionFailed", "NoSuchKey", "NoSuchVersion", "MethodNotAllowed", "Http404", "Http412"})
"""Errors for a version that differs from its listing, at the source or here."""


def final_error(bucket: str, stores: Stores, attempt: Callable[[bool], None]) -> TrilithError | None:
    """Call `attempt` until it succeeds, and return the error if the key has failed. The argument of `attempt` says
    whether the call is a repetition. Raises the errors that additional keys would get too."""
    for number in range(1, ATTEMPTS + 1):
        try:
            attempt(number > 1)
        except TrilithError as error:
            if _is_final(error, number, bucket, stores):
                return error
        else:
            return None
    raise AssertionError("the last error is final")


def _is_final(error: TrilithError, attempt: int, bucket: str, stores: Stores) -> bool:
    """Whether the key has failed. Otherwise, pause for the next attempt. Raises an error that is not the key's."""
    if isinstance(error, (Refused, Corrupt)):
        is_general = error.code in FATAL or error.code == "NoSuchBucket"
        if is_general and not (is_from_source(error) and _source_works(bucket, stores)):
            raise error
        return error.code not in _CHANGED or attempt == ATTEMPTS
    if attempt >= _ATTEMPTS_IF_ALONE and is_from_source(error) and _source_works(bucket, stores):
        return True
    if attempt == ATTEMPTS or (status_of(error) == "507" and not is_from_source(error)):
        raise error
    asked_s = error.retry_after_s
    time.sleep(_BACKOFF.after(attempt + 1) if asked_s is None else min(asked_s, _BACKOFF.longest_s))
    return False


def _source_works(bucket: str, stores: Stores) -> bool:
    stores.source.close()  # a response may be unread
    try:
        stores.source.call("GET", path_of(bucket), query={"list-type": "2", "max-keys": "1"}).body()
    except TrilithError:
        return False
    return True
