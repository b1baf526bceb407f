"""The LOGS call, with which a member or a chunk daemon returns the logs of its host (`cluster.local.log_search`)."""

from collections.abc import Callable

import msgspec
import trio

from cluster.config import Config
from cluster.errors import UNDECODABLE, Refused, Unavailable
from cluster.rpc.server import Request
lazy from cluster.local.log_search import LogFilter, search_logs

SEARCH_TIMEOUT_S = 10.0
"""The timeout of a log search, which is needed because the drive with the logs may hang."""

_threads = trio.lowlevel.RunVar[trio.CapacityLimiter]("log_threads")


async def serve_logs(config: Config, check_caller: Callable[[Request], object], request: Request) -> bytes:
    """Handle a LOGS call after authorizing the caller. Raises the errors of `check_caller` and
    `search_logs_as_json`."""
    check_caller(request)
    return await search_logs_as_json(config, request.body)


async def search_logs_as_json(config: Config, body: bytes) -> bytes:
    """Search this host's logs with the JSON `LogFilter` in `body`, and return the `HostLog` as JSON.

    Raises Refused (BadRequest) for an invalid filter, and Unavailable (DriveHangs) if the search times out.
    """
    try:
        wanted = msgspec.json.decode(body, type=LogFilter)
    except UNDECODABLE as error:
        raise Refused("BadRequest", f"the log filter is not valid: {error}") from error
    _threads.set(limiter := _threads.get(trio.CapacityLimiter(2)))
    with trio.move_on_after(SEARCH_TIMEOUT_S):
        found = await trio.to_thread.run_sync(search_logs, config, wanted, abandon_on_cancel=True, limiter=limiter)
        return msgspec.json.encode(found)
    raise Unavailable("DriveHangs", f"the host's logs were not read within {SEARCH_TIMEOUT_S:.0f} s")
