"""Keeps the error of one connection or call from ending the server, whose nursery has the tasks of all of them.

`except Exception` is not enough for that. If a task is cancelled while one of its nurseries is raising an error, trio
raises both in a BaseExceptionGroup, which is no Exception. The cancel scope removes the cancellation from that group,
and the error goes on without having met a handler.
"""

from cluster.errors import EndsProcess
from cluster.installed import ProgramReplaced
from cluster.log import get_logger

_log = get_logger("server")


def contain(
    error: BaseException, event: str = "connection_failed", expected: tuple[type[Exception], ...] = (), **fields: object
) -> None:
    """Handle what `except BaseException` has caught around the work for one connection or call.

    Logs the errors as `event`, except those that are `expected` of a client. Raises all that is no error of this work
    alone: a cancellation, an interrupt, EndsProcess and ProgramReplaced.
    """
    group = error if isinstance(error, BaseExceptionGroup) else BaseExceptionGroup("", [error])
    own, rest = group.split(_is_own)
    if own is not None and (unexpected := own.split(expected)[1]) is not None:
        _log.error(event, **fields, exc_info=unexpected if group is error else error)
    if rest is not None:
        raise rest if group is error else error


def _is_own(error: BaseException) -> bool:
    return isinstance(error, Exception) and not isinstance(error, (ExceptionGroup, EndsProcess, ProgramReplaced))
