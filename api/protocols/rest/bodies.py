"""Reads small request bodies and builds JSON responses for the REST API."""

import msgspec

from api.core.encryption.headers import (
    encryption_headers,
)
from api.core.operations.values import WriteResult
from api.protocols.rest.descriptions import stored_object_entry
from api.runtime.admission.documents import document_memory
from api.runtime.admission.request_slots import LARGE_DOCUMENT_BYTES, acquire_large_document_slot
from api.runtime.http.messages import Request, Response
from cluster.errors import Refused
from cluster.text import decode_json

_encode = msgspec.json.Encoder().encode


async def read_json[T](
    request: Request, shape: type[T], bytes_max: int, *, what: str, limit: str = "json_body_bytes_max"
) -> T | None:
    """Read the request body, and decode it as JSON of the type `shape`. Return None if the body is empty.

    `what` describes the expected body, and `limit` is the name of the size limit; both are for error messages. Raises
    Refused: EntityTooLarge if the body exceeds `bytes_max`, MalformedJSON if it is invalid.
    """
    return parse_json_body(await read_small_body(request, bytes_max, limit=limit), shape, what)


def parse_json_body[T](body: bytes, shape: type[T], what: str) -> T | None:
    """Decode a request body that is already in memory, as `read_json` does."""
    if not body:
        return None
    try:
        return decode_json(body, shape)
    except ValueError as error:
        raise Refused("MalformedJSON", f"the request body is not valid JSON for {what} ({error})") from None


async def read_small_body(request: Request, bytes_max: int, *, limit: str = "json_body_bytes_max") -> bytes:
    """Read an entire request body into memory.

    Raises Refused (EntityTooLarge) if it exceeds `bytes_max`, and Unavailable (SlowDown) if no memory is free.
    """
    size = request.length or 0
    with document_memory.buffer() as body:
        if size <= bytes_max:
            async for piece in request.body:
                document_memory.append(body, piece)
                if len(body) > bytes_max:
                    break
        if max(size, len(body)) > bytes_max:
            raise Refused(
                "EntityTooLarge",
                f"the body has more than {bytes_max} bytes, which is the limit for this call",
                limit={limit: bytes_max},
            )
        if len(body) > LARGE_DOCUMENT_BYTES:
            request.deadline += await acquire_large_document_slot()
        return bytes(body)


def require_no_body(request: Request, what: str) -> None:
    """Check that the request has no body. Raises Refused (InvalidArgument) if its length is not 0, or is unknown."""
    if request.length != 0:
        raise Refused("InvalidArgument", f"{what} must have no body")


def json_response(status: int, value: object, *headers: tuple[str, str]) -> Response:
    """Return a response with `value` encoded as JSON."""
    body = _encode(value)
    return Response(status, (("content-type", "application/json"), *headers), body, length=len(body))


def object_written_response(written: WriteResult) -> Response:
    """Return the response for a written object: 201 if the key was new, otherwise 200."""
    headers = version_headers(written.version_id) + encryption_headers(written.encryption)
    return json_response(
        200 if written.existed else 201, stored_object_entry(written), ("etag", f'"{written.etag}"'), *headers
    )


def version_headers(version_id: str | None) -> list[tuple[str, str]]:
    """Return a list with the x-version-id header, or an empty list if `version_id` is None."""
    return [] if version_id is None else [("x-version-id", version_id)]
