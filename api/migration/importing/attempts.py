"""Retries the work on one key, and distinguishes errors of that key from errors that would affect other keys too."""

import time
from collections.abc import Callable

from api.client.progress import escape_for_terminal
from api.client.s3 import S3Client, s3_path
from api.client.terminal import print_message
from api.migration.importing.source import is_from_source
from api.migration.importing.transfer import WorkerClients
from cluster.errors import Corrupt, Refused, TrilithError
from trilith._backoff import Backoff
from trilith._client.http import http_status_of

ATTEMPTS = 6
"""The maximum number of attempts per key. Each attempt includes the client's own retries, so an import survives an
outage of a few minutes."""

FATAL_CODES = frozenset(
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
"""The error codes that stop the entire import, because all other buckets would fail in the same way."""

_ISOLATED_FAILURE_ATTEMPTS = 3
"""The number of attempts for a key that keeps failing while its store serves other requests normally."""
_BACKOFF = Backoff(1.0, 30.0)
_NOTICE_INTERVAL_S = 10.0
_VERSION_CHANGED_CODES = frozenset(
    {"PreconditionFailed", "NoSuchKey", "NoSuchVersion", "MethodNotAllowed", "Http404", "Http412"}
)
"""The error codes that mean that a version has changed since it was listed, at the source or in this cluster."""


class _RetryNotices:
    """Prints why the work is waiting. All workers notice the same outage, so they share one line per interval."""

    def __init__(self) -> None:
        self._next_at = 0.0

    def print_if_due(self, error: TrilithError) -> None:
        if (now := time.monotonic()) >= self._next_at:
            self._next_at = now + _NOTICE_INTERVAL_S
            print_message(escape_for_terminal(f"retrying after an error: {error.message}"))


_notices = _RetryNotices()


def retry_key_operation(bucket: str, stores: WorkerClients, attempt: Callable[[bool], None]) -> TrilithError | None:
    """Call `attempt` with retries. Return None on success, or the last error if the key has failed.

    The argument of `attempt` is True for a retry. Errors that would affect other keys too are raised.
    """
    for number in range(1, ATTEMPTS + 1):
        try:
            attempt(number > 1)
        except TrilithError as error:
            if _give_up_or_back_off(error, number, bucket, stores):
                return error
        else:
            return None
    raise AssertionError("unreachable: the last attempt must return or raise")


def _give_up_or_back_off(error: TrilithError, attempt: int, bucket: str, stores: WorkerClients) -> bool:
    """Return whether to give up on the key after this error. If not, sleep until the next attempt is due.

    Raises the error if it is not specific to this key.
    """
    if isinstance(error, (Refused, Corrupt)):
        is_general = error.code in FATAL_CODES or error.code == "NoSuchBucket"
        if is_general and not _does_store_serve_other_requests(error, bucket, stores):
            raise error
        return error.code not in _VERSION_CHANGED_CODES or attempt == ATTEMPTS
    if attempt >= _ISOLATED_FAILURE_ATTEMPTS and _does_store_serve_other_requests(error, bucket, stores):
        return True
    if attempt == ATTEMPTS or (http_status_of(error) == "507" and not is_from_source(error)):
        raise error
    _notices.print_if_due(error)
    asked_s = error.retry_after_s
    time.sleep(_BACKOFF.delay_after_failures(attempt + 1) if asked_s is None else min(asked_s, _BACKOFF.longest_s))
    return False


def _does_store_serve_other_requests(error: TrilithError, bucket: str, stores: WorkerClients) -> bool:
    """Return whether the error came from the source or from an export's target, and that store still lists the bucket.
    A full target does not count, because it refuses all other keys too."""
    if (error.detail or {}).get("store") == "target":
        return http_status_of(error) != "507" and _lists_bucket(stores.target, bucket)
    return is_from_source(error) and _lists_bucket(stores.source, bucket)


def _lists_bucket(client: S3Client, bucket: str) -> bool:
    client.close()  # the connection may have an unread response
    try:
        client.call("GET", s3_path(bucket), query={"list-type": "2", "max-keys": "1"}).body()
    except TrilithError:
        return False
    return True
