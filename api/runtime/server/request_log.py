"""Generates request ids, and logs one line for each request. The lines have the same JSON format as other log lines,
but take a faster code path.

Queries, headers and the keys of clients are never logged.
"""

import itertools
import secrets
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache

import msgspec
import structlog

from api.runtime.server.http1 import LOGGED_PATH_BYTES_MAX
from cluster.log import LineLogger
from cluster.text import printable_json

encode = msgspec.json.Encoder().encode

_ID_MASK = (1 << 64) - 1
_ID_STEP = 0x9E3779B97F4A7C15  # odd, so that all 2^64 values come before one repeats


def request_ids() -> Iterator[str]:
    """Return an endless iterator of request ids with 16 hex digits. It starts at a random value, so the ids are
    practically unique across processes."""
    start = secrets.randbits(64)
    return map("{:016x}".format, map(_ID_MASK.__and__, itertools.count(start, _ID_STEP)))


class _LogLineFields(msgspec.Struct, omit_defaults=True, gc=False):
    request_id: str
    method: str
    path: str
    status: int
    bytes: int
    ms: float
    client: str = ""
    user: str = ""
    code: str = ""


class RequestLog:
    """Writes one log line for each request to standard error, with the role and node that `cluster.log.configure` has
    bound."""

    def __init__(self) -> None:
        bound = structlog.contextvars.get_contextvars()
        self._common = encode({"event": "request", **bound, "level": "info", "part": "http"})[1:-1]
        self._out = LineLogger(sys.stderr)

    def log_request(
        self,
        request_id: str,
        method: str,
        path: bytes,
        status: int,
        size: int,
        seconds: float,
        code: str,
        *,
        client: str = "",
        user: str = "",
    ) -> None:
        """Log one request.

        `size` is the size of the response body. `code` is the error code, or empty. `client` is the client's address.
        `user` is the user whose key signed the request.
        """
        logged_path, ms = path[:LOGGED_PATH_BYTES_MAX].decode("latin-1"), int(seconds * 100_000 + 0.5) / 100
        fields = _LogLineFields(request_id, method, logged_path, status, size, ms, client, user, code)
        second, micros = divmod(time.time_ns() // 1000, 1_000_000)
        line = b'%b,%b,"time":"%b.%06dZ"}' % (encode(fields)[:-1], self._common, _format_seconds(second), micros)
        self._out.msg(printable_json(line))


@lru_cache(maxsize=2)
def _format_seconds(second: int) -> bytes:
    return datetime.fromtimestamp(second, UTC).strftime("%Y-%m-%dT%H:%M:%S").encode()
