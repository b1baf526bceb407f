"""The format of a batch: one request that contains many independent requests for small objects. The request and the
response are lists in MessagePack, in the same order."""

from typing import Literal

import msgspec

from trilith._protocol.limits import MIB

PATH = "/_trilith/batch"
CONTENT_TYPE = "application/vnd.msgpack"

REQUESTS_MAX = 64
BYTES_MAX = 2 * MIB
"""The size limit of a batch, and also of all downloads in its response."""

NOT_BATCHABLE = "NotBatchable"
"""The error code for a request that had no effect, and must be sent alone."""


class BatchedRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request for `/buckets/BUCKET/objects/KEY`. `query` is percent-encoded, and header names are in lower case."""

    method: Literal["GET", "PUT"]
    bucket: str
    key: str
    query: str = ""
    headers: dict[str, str] = {}
    body: bytes = b""


class BatchedResponse(msgspec.Struct, frozen=True, array_like=True):
    """The response that a `BatchedRequest` would also get alone."""

    status: int
    headers: dict[str, str]
    body: bytes
