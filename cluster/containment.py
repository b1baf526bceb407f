"""Prevents an error in one connection or call from stopping the server, whose nursery runs the tasks of all of them.

`except Exception` is not enough. If a task is cancelled while one of its nurseries is raising an error, trio raises
both in a BaseExceptionGroup, which is not a subclass of Exception. The cancel scope then removes the cancellation from
that group, and the error propagates without having reached a handler.
"""

from cluster.errors import FatalProcessError
from cluster.installed import VersionReplaced
from cluster.log import get_logger

_log = get_logger("server")


def log_or_reraise_connection_error(
    error: BaseException, event: str = "connection_failed", expected: tuple[type[Exception], ...] = (), **fields: object
) -> None:
    """Handle an error that `except BaseException` caught while serving one connection or call.

    Logs the error as `event`, unless it is one of the `expected` client errors. Re-raises everything that concerns more
    than this connection: cancellations, interrupts, FatalProcessError and VersionReplaced.
    """
    group = error if isinstance(error, BaseExceptionGroup) else BaseExceptionGroup("", [error])
    own, rest = group.split(_is_connection_error)
    if own is not None and (unexpected := own.split(expected)[1]) is not None:
        _log.error(event, **fields, exc_info=unexpected if group is error else error)
    if rest is not None:
        raise rest if group is error else error


def _is_connection_error(error: BaseException) -> bool:
    return isinstance(error, Exception) and not isinstance(error, (ExceptionGroup, FatalProcessError, VersionReplaced))
