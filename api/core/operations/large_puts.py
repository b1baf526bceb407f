"""Stores a PUT or a copy that exceeds `put_bytes_max` as a multipart upload, because MinIO accepts such requests.

Each part stays within the size that commands, rewrites and replication are designed for. The object becomes visible
once the digests of the entire body are verified, and it gets a multipart ETag. If the process stops before that, an
unfinished upload remains, which is aborted like any other.
"""

from collections.abc import AsyncIterable, AsyncIterator, Buffer
from contextlib import suppress
from copy import replace
from dataclasses import dataclass

import trio

from api.core.access.call import Call
from api.core.operations.operations import Operations
from api.core.operations.values import NewObject, RequestedPart, WriteResult
from api.runtime.http.digests import DIGESTS, Digester, ExpectedDigests
from cluster.errors import TrilithError
from cluster.limits import Limits
from metaraft.protocol.commands.objects import Condition


@dataclass(frozen=True, slots=True)
class LargePuts:
    """Stores the body of an oversized PUT as a multipart upload."""

    operations: Operations
    limits: Limits

    @property
    def bytes_max(self) -> int:
        """The maximum size of a body. With 1,024 parts of 5 GiB, it equals MinIO's limit of 5 TiB."""
        return 1024 * self.limits.put_bytes_max

    async def put(
        self,
        bucket: str,
        key: str,
        new: NewObject,
        body: AsyncIterable[Buffer],
        *,
        size: int,
        expected: ExpectedDigests,
        condition: Condition,
        call: Call,
    ) -> WriteResult:
        """Store a large body as the current version of the key, like `Objects.put`.

        The object keeps a CRC of its entire content. Any other checksum is verified but not stored.
        """
        uploads, renewed = self.operations.uploads, self.operations.objects.with_new_deadline
        # Each retry of the PUT creates its own multipart upload; only the completion is idempotent.
        attempt = replace(call, idempotency=None)
        algorithm = next((one for one in expected.algorithms if DIGESTS[one].combine), None)
        upload = await uploads.create(bucket, key, new, algorithm and (algorithm, "FULL_OBJECT"), attempt)
        target, pieces, parts = (
            (bucket, key, upload.upload_id),
            _BodySplitter(body, Digester(expected.required_algorithms())),
            [],
        )
        try:
            for number, start in enumerate(range(0, size, self.limits.put_bytes_max), 1):
                length = min(self.limits.put_bytes_max, size - start)
                stored = await self.operations.upload_parts.put(
                    *target,
                    number,
                    pieces.read_part(length),
                    size=length,
                    expected=ExpectedDigests(algorithms=()),
                    call=renewed(attempt),
                    encryption=new.encryption,
                )
                parts.append(RequestedPart(number, stored.etag))
            content = await pieces.verify_digests(expected), new.description, condition, *new.idempotency_fields()
            call.deadline = renewed(call).deadline
            return await uploads.complete(
                *target, parts, size=size, condition=condition, call=call, encryption=new.encryption, content=content
            )
        finally:  # also abort after success: if an earlier attempt stored the object, this upload remains
            cleanup = renewed(Call(call.principal, 0.0, call.trace_id))
            with trio.CancelScope(deadline=cleanup.deadline, shield=True), suppress(TrilithError):
                await uploads.abort(*target, cleanup)


class _BodySplitter:
    """Splits one request body into the bodies of parts, and computes the digests of the entire body."""

    def __init__(self, body: AsyncIterable[Buffer], digester: Digester) -> None:
        self._pieces = aiter(body)
        self._digester = digester
        self._rest = b""

    async def read_part(self, length: int) -> AsyncIterator[bytes]:
        """Yield the next `length` bytes of the body, or fewer if the body ends first."""
        while length:
            if not self._rest:
                if (received := await anext(self._pieces, None)) is None:
                    return
                self._rest = bytes(received)
                await trio.to_thread.run_sync(self._digester.update, self._rest)
            piece, self._rest = self._rest[:length], self._rest[length:]
            length -= len(piece)
            yield piece

    async def verify_digests(self, expected: ExpectedDigests) -> bytes:
        """Read the body's final signature and trailers, verify the digests, and return the body's BLAKE3 hash. Raises
        Refused for a bad body, like `Objects.put`."""
        async for _ in self._pieces:
            pass
        digests = self._digester.digests()
        digests.check(expected)
        if expected.late is not None:
            digests.check(expected.late())
        return digests.blake3
