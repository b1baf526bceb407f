"""Responses to slow operations. Such a response starts before the outcome is known, so that the client does not time
out.

An operation that finishes within `RESPONSE_DELAY_S_MAX` gets a regular response. Otherwise the response starts with 200
and the known headers, and its header section stays open. A short keep-alive header follows every few seconds, and then
the headers of the result, such as the version id. After `OPEN_HEADERS_S_MAX`, the header section is closed without the
result's headers, and the body starts with the XML declaration and whitespace. The body ends with the result or with an
`Error` document, which clients check for (S3: CompleteMultipartUpload, CopyObject). An HTTP server that cannot send
headers incrementally starts directly with the whitespace.

The operation runs in its own task, which outlives the handler and is cancelled when the client disconnects.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial

import trio

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import error_response
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.messages import Headers, Response
from cluster.containment import log_or_reraise_connection_error
from cluster.errors import OutcomeUnknown, TrilithError

RESPONSE_DELAY_S_MAX = 10.0
"""How long to wait for a slow S3 operation before starting a 200 response. Errors within this time keep their HTTP
status. Clients time out after 60 s or more without data."""

OPEN_HEADERS_S_MAX = 45.0
"""How long the header section of a slow response may stay open. Some clients limit the total time for the headers even
while data arrives: 60 s in nginx as a proxy and in minio-go, 300 s in undici."""

KEEPALIVE_S = 5.0
"""The interval between the keep-alive headers or spaces in the response to a slow operation. It must not be too short,
because Python's http.client accepts at most 100 headers."""

_XML = ("content-type", "application/xml")
_KEEPALIVE: Headers = (("x-in-progress", "1"),)

type Work = Callable[[], Awaitable[Response]]


class SlowOperationResponder:
    """Runs slow operations, and keeps their connections alive until they finish. Start `run` before calling
    `handle`."""

    def __init__(self, host_id: str) -> None:
        self._host_id = host_id
        self._nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep open the nursery in which `handle` starts the slow operations, until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    async def handle(self, exchange: S3Request, work: Work) -> Response:
        """Run `work`, and return its response. If it takes longer than `RESPONSE_DELAY_S_MAX`, return a streaming 200
        response that ends with its outcome.

        An error that `work` raises before that time propagates. `work` is cancelled if this call is cancelled or the
        client disconnects.
        """
        assert self._nursery is not None, "LongResponses.run must be started before handling requests"
        head_until = trio.current_time() + OPEN_HEADERS_S_MAX
        running = _RunningOperation(work)
        self._nursery.start_soon(running.run)
        try:
            ended = await running.wait(RESPONSE_DELAY_S_MAX)
        except trio.Cancelled:
            running.scope.cancel()
            raise
        if ended:
            return running.outcome()

        def failed(error: TrilithError) -> Response:
            resource = exchange.request.path.decode("latin-1")
            return error_response(error, exchange.request.request_id, self._host_id, resource)

        return Response(
            200,
            (_XML,),
            stream=partial(_open_body_stream, running, failed),
            late_headers=partial(_stream_headers, running, head_until),
        )


class _RunningOperation:
    """A slow S3 operation that runs in its own task, and its outcome."""

    def __init__(self, work: Work) -> None:
        self._work = work
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self._result: Response | Exception = OutcomeUnknown(
            "Interrupted",
            "the server stopped while it was processing the request; the operation may or may not have been completed",
        )

    async def run(self) -> None:
        """Run the operation, and store its response or its exception."""
        try:
            with self.scope:
                self._result = await self._work()
        except Exception as error:  # noqa: BLE001 - `outcome` raises it: the request fails, not the process
            self._result = error
        except BaseExceptionGroup as errors:  # the operation failed during process shutdown
            log_or_reraise_connection_error(errors, "handler_failed", (TrilithError,))
        finally:
            self.ended.set()

    async def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` seconds for the operation to finish, and return whether it has."""
        with trio.move_on_after(timeout_s):
            await self.ended.wait()
        return self.ended.is_set()

    def outcome(self) -> Response:
        """Return the operation's response, or raise its exception."""
        if isinstance(self._result, Response):
            return self._result
        raise self._result


@asynccontextmanager
async def _open_body_stream(
    running: _RunningOperation, failed: Callable[[TrilithError], Response]
) -> AsyncIterator[AsyncIterator[bytes]]:
    try:
        async with aclosing(_stream_body(running, failed)) as pieces:
            yield pieces
    finally:
        running.scope.cancel()


async def _stream_headers(running: _RunningOperation, until: float) -> AsyncGenerator[Headers]:
    while not await running.wait(max(0, min(KEEPALIVE_S, until - trio.current_time()))):
        if trio.current_time() >= until:
            return
        yield _KEEPALIVE
    try:
        response = running.outcome()
    except TrilithError:  # the error is reported in the response body
        return
    yield tuple(header for header in response.headers if header != _XML)


async def _stream_body(running: _RunningOperation, failed: Callable[[TrilithError], Response]) -> AsyncGenerator[bytes]:
    declaration = b""
    if not running.ended.is_set():
        declaration = xml.DECLARATION.encode()
        yield declaration
        while not await running.wait(KEEPALIVE_S):
            yield b" "
    try:
        response = running.outcome()
    except TrilithError as error:
        response = failed(error)
    yield response.body.removeprefix(declaration)
