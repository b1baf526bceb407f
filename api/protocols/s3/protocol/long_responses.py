"""Responses to slow operations: they start before the outcome is known, so that clients do not time out.

An operation that ends within BEGIN_S has an ordinary response. After that the response starts with 200 and the known
headers, and its header section stays open: one short header line every few seconds, then the headers of the result,
such as the version id. After HEAD_S the header section ends without them, and the body starts with the XML declaration
and white space. The body ends in the result, or in an `Error` document, which clients look for (S3:
CompleteMultipartUpload, CopyObject). A server that can only send all headers at once starts with the white space. The
operation runs in its own task, which outlives the handler and is cancelled when the client disconnects.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial

import trio

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.errors import error_response
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.messages import Headers, Response
from cluster.containment import contain
from cluster.errors import OutcomeUnknown, TrilithError

BEGIN_S = 10.0
"""Errors within this time keep their status. Clients time out after 60 s without data, or later."""

HEAD_S = 45.0
"""Some clients limit the time until the last header, whatever arrives: nginx as a proxy and minio-go 60 s, undici
300 s."""

KEEPALIVE_S = 5.0
"""Interval of the header lines or spaces. Python's http.client accepts at most 100 headers."""

_XML = ("content-type", "application/xml")
_KEEPALIVE: Headers = (("x-in-progress", "1"),)

type Work = Callable[[], Awaitable[Response]]


class LongResponses:
    """Runs slow operations. `run` must be running."""

    def __init__(self, host_id: str) -> None:
        self._host_id = host_id
        self._nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the operations that `answer` starts, until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    async def handle(self, exchange: S3Request, work: Work) -> Response:
        """The response of `work`, or after BEGIN_S one that starts now and ends with the outcome.

        Raises what `work` raises within BEGIN_S. Cancels `work` when cancelled itself, or when the client disconnects.
        """
        assert self._nursery is not None, "run must run"
        head_until = trio.current_time() + HEAD_S
        running = _Running(work)
        self._nursery.start_soon(running.run)
        try:
            ended = await running.wait(BEGIN_S)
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
            stream=partial(_stream, running, failed),
            late_headers=partial(_late_headers, running, head_until),
        )


class _Running:
    """A running operation and its outcome."""

    def __init__(self, work: Work) -> None:
        self._work = work
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self._found: Response | Exception = OutcomeUnknown(
            "Interrupted", "the server ended before the work was done; it may or may not have been completed"
        )

    async def run(self) -> None:
        """Run the operation and keep its outcome, an exception too."""
        try:
            with self.scope:
                self._found = await self._work()
        except Exception as error:  # noqa: BLE001 - `outcome` raises it: the request fails, not the process
            self._found = error
        except BaseExceptionGroup as errors:  # it has failed while the process stops
            contain(errors, "handler_failed", (TrilithError,))
        finally:
            self.ended.set()

    async def wait(self, most_s: float) -> bool:
        """Wait for the end for at most `most_s`; whether there is an outcome."""
        with trio.move_on_after(most_s):
            await self.ended.wait()
        return self.ended.is_set()

    def outcome(self) -> Response:
        """The response of the operation. Raises what it raised."""
        if isinstance(self._found, Response):
            return self._found
        raise self._found


@asynccontextmanager
async def _stream(running: _Running, failed: Callable[[TrilithError], Response]) -> AsyncIterator[AsyncIterator[bytes]]:
    try:
        async with aclosing(_pieces(running, failed)) as pieces:
            yield pieces
    finally:
        running.scope.cancel()


async def _late_headers(running: _Running, until: float) -> AsyncGenerator[Headers]:
    while not await running.wait(max(0, min(KEEPALIVE_S, until - trio.current_time()))):
        if trio.current_time() >= until:
            return
        yield _KEEPALIVE
    try:
        response = running.outcome()
    except TrilithError:  # the body has the error
        return
    yield tuple(header for header in response.headers if header != _XML)


async def _pieces(running: _Running, failed: Callable[[TrilithError], Response]) -> AsyncGenerator[bytes]:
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
