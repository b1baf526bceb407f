"""Runs the PUTs of a batch concurrently. Each PUT is authorized, verified and committed like a separate request.

A batch saves an HTTP exchange and a signature per object, and lets the objects share metadata syncs.
"""

from collections.abc import Awaitable, Callable
from urllib.parse import quote

import msgspec
import trio
from msgspec.structs import replace

from api.protocols.s3.formats.batches import BYTES_MAX, BatchedPut, BatchedPutResult, parse_batch
from api.protocols.s3.formats.originals import BATCH, QUIET
from api.protocols.s3.permissions.signed_headers import require_signed_headers
from api.protocols.s3.protocol.documents import read_body
from api.protocols.s3.protocol.errors import error_code_for_logs
from api.protocols.s3.protocol.request import AuthenticatedRequest, InMemoryPayload, S3Request
from api.runtime.http.messages import ObjectOutcome, RequestLogFields, Response
from cluster.errors import Refused, TrilithError

_INHERITED = (QUIET, "referer", "user-agent", "x-amz-content-sha256")


async def put_batch(
    batch: S3Request, sender: AuthenticatedRequest, dispatch: Callable[[AuthenticatedRequest], Awaitable[Response]]
) -> Response:
    """Run the PUTs of a batch, and return a JSON response with the `BatchedPutResult` of each.

    Raises Refused (InvalidRequest, AccessDenied) if the batch itself is invalid or unsigned, and the errors of
    `read_body`.
    """
    require_signed_headers(batch, BATCH)
    if batch.operation.name != "PutObject" or batch.payload.sha256 is None:
        raise Refused(
            "InvalidRequest", f"The header {BATCH} is allowed only in a PutObject whose signature covers the body."
        )
    left_s = batch.call.deadline - trio.current_time()
    puts = parse_batch(await read_body(batch, bytes_max=BYTES_MAX))
    outer = replace(batch.request, query=b"", deadline=trio.current_time() + left_s)
    inherited = {name: batch.headers[name] for name in _INHERITED if name in batch.headers}
    outcomes: list[BatchedPutResult] = [""] * len(puts)
    notes = batch.call.notes.objects = []

    async def run(index: int, put: BatchedPut) -> None:
        path = quote(f"/{batch.bucket}/{put.key}").encode()
        request = replace(
            outer, path=path, headers=inherited | put.headers, length=len(put.content), notes=RequestLogFields()
        )
        version_id = code = ""
        try:
            response = await dispatch(replace(sender, request=request, payload=InMemoryPayload(put.content)))
            outcomes[index] = headers = dict(response.headers)
            version_id = headers.get("x-amz-version-id", "")
        except TrilithError as error:
            outcomes[index] = code = error_code_for_logs(error)
        notes.append(ObjectOutcome(put.key, version_id, code, str(request.notes.decision or "")))

    async with trio.open_nursery() as nursery:
        for index, put in enumerate(puts):
            nursery.start_soon(run, index, put)
    return Response(200, (("content-type", "application/json"),), msgspec.json.encode(outcomes))
