"""The REST route `POST /_trilith/batch`, which saves an HTTP exchange and a signature for each small object, and lets
the objects share metadata syncs.

* Only authentication is shared. Each request of a batch passes through the same view as a separate request, with
  its own authorization, rate limits, request id, log line and audit line.
* The requests run concurrently, but only as far as the port has spare request slots.
"""

import re
from collections.abc import AsyncIterator
from functools import partial
from typing import Annotated
from urllib.parse import quote

import msgspec
import quart
import trio
from msgspec.structs import replace

from api.protocols.rest.authorization import admit_request, hide_missing_object
from api.protocols.rest.errors import error_response
from api.protocols.rest.objects import get_object, put_object
from api.protocols.rest.request import RestRequest, current_request, request
from api.runtime.admission.request_slots import AdmissionTicket, acquire_large_document_slot, current_ticket
from api.runtime.http.messages import BatchedOutcome, Request, RequestLogFields, Response
from api.runtime.openapi.operations import ANY_KEY, described, openapi_operation_of
from api.runtime.server.request_log import request_ids
from cluster.errors import UNDECODABLE, Refused, TrilithError
from cluster.limits import KIB
from trilith._protocol.batches_schema import (
    BYTES_MAX,
    CONTENT_TYPE,
    NOT_BATCHABLE,
    PATH,
    REQUESTS_MAX,
    BatchedRequest,
    BatchedResponse,
)

_HEADER_CHARS_MAX = 16 * KIB

_START_S_MAX = 20.0
"""How long after the arrival of a batch its requests may start, so that it ends before the client's timeout."""

_OWN_HEADER = re.compile(
    "cache-control|content-(?:digest|disposition|encoding|language|md5|type)|(?:repr-)?digest|expires|idempotency-key"
    "|range|trilith-check-content|x-crc64nvme|x-metadata-directive|x-amz-content-sha256"
    "|(?:if-|x-copy-|x-amz-(?:meta-|checksum-|sdk-checksum-))[a-z0-9_.-]*"
)
"""Matches the headers that describe one request. Those of the batch describe only the batch."""

_SHARED_HEADER = re.compile("x-amz-storage-class|x-amz-(?:copy-source-)?server-side-encryption[a-z0-9-]*")
"""Matches the headers that a request may have, and otherwise gets from the batch."""

blueprint = quart.Blueprint("batches", __name__)


@blueprint.post(PATH)
@described(action=ANY_KEY, body=bytes, returns=bytes)
async def run_batch() -> Response:
    """Run up to 64 independent GET or PUT requests for small objects, in any order. The body is a MessagePack
    list of `[METHOD, BUCKET, KEY, QUERY, HEADERS, BODY]`, and the response is a list of `[STATUS, HEADERS, BODY]`. Each
    is limited to 2 MiB. Each request is authorized and logged separately, and fails alone."""
    ticket = current_ticket.get()
    assert ticket is not None
    ticket.limits = None  # the bytes count towards the rate limits of each request instead
    body = await request.read_body(BYTES_MAX, "batch_bytes_max")
    try:
        wanted = msgspec.msgpack.decode(
            body, type=Annotated[list[BatchedRequest], msgspec.Meta(max_length=REQUESTS_MAX)]
        )
    except UNDECODABLE as error:
        raise Refused("InvalidArgument", f"the body is not a valid batch ({error})") from None
    request.message.deadline += await acquire_large_document_slot()
    batch = _Batch(current_request.get(), ticket, wanted)
    await batch.run()
    return Response(200, (("content-type", CONTENT_TYPE),), msgspec.msgpack.encode(batch.responses))


class _Batch:
    def __init__(self, outer: RestRequest, ticket: AdmissionTicket, wanted: list[BatchedRequest]) -> None:
        self._message, self._services, self._principal = outer.message, outer.services, outer.call.principal
        self._ticket, self._wanted = ticket, wanted
        self._timeout_s = outer.message.deadline - ticket.began
        self._headers = {
            name: value
            for name, value in outer.message.headers.items()
            if not _OWN_HEADER.fullmatch(name) and name not in ("content-length", "transfer-encoding")
        }
        self._download_bytes_left, self._ids = BYTES_MAX, request_ids()
        self._started, self._workers = 0, 1
        self._outcomes = outer.message.notes.batched = list[BatchedOutcome]()
        self.responses: list[BatchedResponse | None] = [None] * len(wanted)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(self._run_worker, nursery, has_spare_slot=False))

    async def _run_worker(self, nursery: trio.Nursery, *, has_spare_slot: bool) -> None:
        try:
            while (index := self._started) < len(self._wanted):
                self._started += 1
                while self._workers <= len(self._wanted) - self._started and self._ticket.acquire_spare_slot():
                    self._workers += 1
                    nursery.start_soon(partial(self._run_worker, nursery, has_spare_slot=True))
                self.responses[index] = await self._run_request(self._wanted[index])
        finally:
            if has_spare_slot:
                self._ticket.release_spare_slot()

    async def _run_request(self, one: BatchedRequest) -> BatchedResponse:
        current_ticket.set(ticket := replace(self._ticket, limits=None, responds=True))
        began = trio.current_time()
        message = replace(
            self._message,
            method=one.method,
            path=f"/buckets/{quote(one.bucket, safe='')}/objects/{quote(one.key)}".encode(),
            query=one.query.encode(),
            headers=self._headers | one.headers,
            body=_ThrottledBody(one.body, ticket),
            length=len(one.body),
            request_id=next(self._ids),
            deadline=began + self._timeout_s,
            notes=RequestLogFields(access_key=self._message.notes.access_key),
        )
        self._principal.add_to_log_fields(message.notes)
        response = Response(499, error_code="OutcomeUnknown")  # for the logs, if the batch is cancelled
        try:
            response = await self._respond(one, message, ticket)
        except TrilithError as error:
            response = error_response(error, message.request_id)
        finally:
            seconds = trio.current_time() - began
            self._outcomes.append(
                BatchedOutcome(message, response.status, response.error_code, seconds, len(response.body))
            )
        headers = dict(response.headers) | {"x-request-id": message.request_id}
        return BatchedResponse(response.status, headers, response.body)

    async def _respond(self, one: BatchedRequest, message: Request, ticket: AdmissionTicket) -> Response:
        _require_valid_headers(one)
        if trio.current_time() > self._ticket.began + _START_S_MAX:
            raise Refused(NOT_BATCHABLE, "the earlier requests of the batch took too long")
        if ticket.places.is_shared:
            await ticket.places.time_share_of(ticket.caller).wait_until_scheduled()
        await ticket.admit(message, self._principal)
        response = await self._call_view(one, message)
        if response.status >= 300 or one.method != "GET":
            await ticket.throttle(0, 0, may_refuse=False)
            return response
        size = len(response.body) if response.stream is None else response.length
        if size is None or size > self._download_bytes_left:
            raise Refused(NOT_BATCHABLE, f"the downloads of a batch may have at most {BYTES_MAX} bytes together")
        self._download_bytes_left -= size
        await ticket.throttle(size, 0, may_refuse=True)
        if response.stream is None:
            return response
        async with response.stream() as pieces:  # each piece is copied, because the stream reuses its buffer
            return replace(response, stream=None, body=b"".join([bytes(piece) async for piece in pieces]))

    async def _call_view(self, one: BatchedRequest, message: Request) -> Response:
        """Authorize a request and run its view, without the cost of dispatching it through Quart."""
        inner, view = RestRequest(message, self._services), put_object if one.method == "PUT" else get_object
        inner.view_args = {"bucket": one.bucket, "key": quote(one.key)}
        with current_request.set(inner):
            try:
                await admit_request(inner, openapi_operation_of(view), self._principal)
                response: Response = await view()
            except Refused as error:
                raise await hide_missing_object(inner, error) from None
        return response


def _require_valid_headers(one: BatchedRequest) -> None:
    """Check the text that bypasses the HTTP parser. Raises Refused (NotBatchable)."""
    text = "".join((one.query, *one.headers, *one.headers.values()))
    if len(text) > _HEADER_CHARS_MAX or not (text.isascii() and text.isprintable()):
        problem = f"may have at most {_HEADER_CHARS_MAX} printable ASCII characters"
        raise Refused(NOT_BATCHABLE, f"in a batch, the query and the headers of a request {problem}")
    for name, value in one.headers.items():
        if not (_OWN_HEADER.fullmatch(name) or _SHARED_HEADER.fullmatch(name)) or value != value.strip():
            raise Refused(NOT_BATCHABLE, f"the header {name[:80]!r} with this value is not allowed in a batch")


class _ThrottledBody:
    """A request body in memory that counts towards the rate limits which apply when it is read."""

    def __init__(self, body: bytes, ticket: AdmissionTicket) -> None:
        self._body, self._ticket = body, ticket

    async def __aiter__(self) -> AsyncIterator[bytes]:
        if self._body:
            if self._ticket.limits:
                await self._ticket.throttle(len(self._body), 0, may_refuse=True, may_wait=False)
            yield self._body
