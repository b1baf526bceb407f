"""Keeps a response alive while its result, which may take hours, is being computed.

While the work runs, a space is sent every `KEEPALIVE_INTERVAL_S`, so that no client or proxy times out. JSON allows
leading spaces. An error before the first space is an ordinary error response. After that, the status is already 200,
and the body is `{"error": ...}` instead of the result. The work is cancelled when the client disconnects.
The logs and the metrics record an error after the first space with the status 599.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial

import msgspec
import trio

from api.operator.request import NO_STORE
from api.operator.schema import LateError, LateFailure
from api.protocols.rest.errors import error_code, status_of
from api.runtime.http.messages import Response
from api.runtime.http.quart_adapter import AdaptedResponse, to_quart_response
from cluster.errors import TrilithError, Unavailable
from cluster.tasks import leaf_exceptions

KEEPALIVE_INTERVAL_S = 10.0

RUNNING_MAX = 4
"""The maximum number of concurrent slow requests in one API process. Each may scan the metadata."""

type Work = Callable[[], Awaitable[msgspec.Struct]]


class SlowRequestRunner:
    """Runs the long-running requests of one API process, and limits their number."""

    def __init__(self) -> None:
        self._running = 0

    def respond(self, work: Work) -> AdaptedResponse:
        """Return a response that runs the long-running `work` while the response body is streamed. `work` cannot use
        Quart's `request`."""
        headers = (("content-type", "application/json"), ("x-accel-buffering", "no"), *NO_STORE.items())
        return to_quart_response(Response(200, headers, stream=partial(self._open_body_stream, work)))

    @asynccontextmanager
    async def _open_body_stream(self, work: Work) -> AsyncIterator[AsyncIterator[bytes]]:
        if self._running >= RUNNING_MAX:
            raise Unavailable(
                "SlowDown",
                f"{RUNNING_MAX} checks, backups, restores or disk changes are already in progress; try again later",
            )
        self._running += 1
        run = _RunningSlowRequest()
        try:
            async with trio.open_nursery() as nursery, aclosing(run.stream_body()) as pieces:
                nursery.start_soon(run.run_work, work)
                yield pieces
        except ExceptionGroup as errors:  # unwrap the group, because the port handles errors by their type
            raise next(leaf_exceptions(errors)) from None
        finally:
            self._running -= 1
        if run.error is not None:  # already sent to the client; raised again for the logs and the metrics
            raise run.error


class _RunningSlowRequest:
    def __init__(self) -> None:
        self.error: TrilithError | None = None
        self._result: msgspec.Struct | None = None
        self._ended = trio.Event()

    async def run_work(self, work: Work) -> None:
        try:
            self._result = await work()
        except TrilithError as error:
            self.error = error
            self._result = LateFailure(LateError(error.kind, error_code(error), error.message, status_of(error)))
        self._ended.set()

    async def stream_body(self) -> AsyncGenerator[bytes]:
        await self._wait_for_result_or_keepalive()
        if self.error is not None:
            raise self.error
        while not self._ended.is_set():
            yield b" "
            await self._wait_for_result_or_keepalive()
        yield msgspec.json.encode(self._result)

    async def _wait_for_result_or_keepalive(self) -> None:
        with trio.move_on_after(KEEPALIVE_INTERVAL_S):
            await self._ended.wait()
