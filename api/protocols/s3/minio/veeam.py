"""Serves the two documents of Veeam's Smart Object Storage API, from which Veeam learns how full a repository is.

They appear in every bucket that has no objects with these keys, for authenticated callers who may read these keys. No
listing includes them. Source: the responses of MinIO 2025-01.
"""

import math
from collections.abc import Awaitable, Callable
from hashlib import md5

import trio

from api.core.operations.operations import Operations
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.request import S3Request
from api.runtime.http.conditions import (
    deciding_condition_header,
    evaluate_read_conditions,
    http_date,
    parse_conditions,
    precondition_failed,
)
from api.runtime.http.messages import Response
from api.runtime.http.ranges import content_range, parse_range
from cluster.errors import Unavailable
from metaraft.protocol.model import Scheme

_FOLDER = ".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c"
VEEAM_KEYS = _SYSTEM_KEY, _CAPACITY_KEY = f"{_FOLDER}/system.xml", f"{_FOLDER}/capacity.xml"

_BLOCK_KIB = 4096
"""The block size that Veeam proposes for new jobs. Each block becomes an object."""

_FREE_SPACE_AGE_S_MAX = 5.0
"""How long the free space is cached, because reading it calls every disk."""

type ReadUsableBytes = Callable[[Scheme], Awaitable[int | None]]
"""Returns how many more bytes of objects fit with a redundancy scheme, or None if that is unknown."""


class VeeamDocuments:
    """The handler of GetObject and HeadObject for `VEEAM_KEYS`."""

    def __init__(self, operations: Operations, read_usable_bytes: ReadUsableBytes, now: Callable[[], float]) -> None:
        self._operations = operations
        self._read_usable_bytes = read_usable_bytes
        self._now = now
        self._usable_bytes: dict[Scheme, tuple[float, int | None]] = {}
        self._reading = trio.Lock()

    async def get(self, request: S3Request) -> Response:
        """Respond to an authorized request. Raises Unavailable if the free space is unknown."""
        body = _system_document() if request.key == _SYSTEM_KEY else await self._capacity_document(request)
        etag, now_ms = md5(body, usedforsecurity=False).hexdigest(), int(self._now() * 1000)
        headers = [("etag", f'"{etag}"'), ("last-modified", http_date(now_ms)), ("cache-control", "no-store")]
        verdict = evaluate_read_conditions(condition := parse_conditions(request.headers), etag, now_ms)
        if verdict == "failed":
            raise precondition_failed(request.key, deciding_condition_header(condition, verdict))
        if verdict == "not_modified":
            return Response(304, tuple(headers))
        headers.append(("content-type", "application/xml"))
        if (span := parse_range(request.headers.get("range"), len(body))) is not None:
            headers.append(("content-range", content_range(span, len(body))))
            body = body[span.start : span.stop]
        sent = b"" if request.request.method == "HEAD" else body
        return Response(200 if span is None else 206, tuple(headers), sent, length=len(body))

    async def _capacity_document(self, request: S3Request) -> bytes:
        """The available space is the cluster's usable space, or the rest of a quota if that is less."""
        found = await self._operations.buckets.find(request.bucket, request.call)
        quotas = await self._operations.quotas.quotas_for_bucket(found.bucket, request.call)
        left = (one.limit.bytes - one.used.bytes - uploading for one, uploading in quotas.items() if one.limit.bytes)
        available = max(0, min([await self._free_bytes(found.bucket.scheme, request.call.deadline), *left]))
        sizes = {"Capacity": found.usage.bytes + available, "Available": available, "Used": found.usage.bytes}
        return xml.document("CapacityInfo", [xml.element(*size) for size in sizes.items()], namespace=False)

    async def _free_bytes(self, scheme: Scheme, deadline: float) -> int:
        with trio.move_on_at(deadline):
            async with self._reading:
                read_at, free = self._usable_bytes.get(scheme, (-math.inf, None))
                if trio.current_time() > read_at + _FREE_SPACE_AGE_S_MAX:
                    free = await self._read_usable_bytes(scheme)
                    self._usable_bytes[scheme] = trio.current_time(), free
            if free is not None:
                return free
        raise Unavailable("ServiceUnavailable", "the free space is unknown, because too few disks respond")


def _system_document() -> bytes:
    capabilities = {"CapacityInfo": "true", "UploadSessions": "false", "IAMSTS": "false"}
    elements = [
        xml.element("ProtocolVersion", '"1.0"'),
        xml.element("ModelName", '"Trilith"'),
        xml.group("ProtocolCapabilities", *(xml.element(*one) for one in capabilities.items())),
        xml.group("SystemRecommendations", xml.element("KbBlockSize", _BLOCK_KIB)),
    ]
    return xml.document("SystemInfo", elements, namespace=False)
