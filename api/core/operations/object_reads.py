"""Reads of objects: find a version, read its bytes or its parts, and open the source of a copy."""

from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from typing import Literal

import trio
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.data.pipe import filled
from api.core.data.reader import Reader
from api.core.data.segments import gone
from api.core.encryption.choice import Choice
from api.core.encryption.cipher import ObjectKey, has_sealed
from api.core.encryption.decryption import inline_content, opened_head
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.commits import read
from api.core.operations.values import ObjectToCopy, Unlocked
from api.runtime.http.conditions import decide_read, decided_by, precondition_failed
from api.runtime.http.digests import INLINE_BYTES, ContentDigests, Digester
from api.runtime.http.messages import Buffer, Stream
from api.runtime.http.ranges import Span
from api.runtime.http.records import record
from api.runtime.http.version_ids import id_of
from cluster.errors import Refused, Unavailable, refused_as
from cluster.limits import LIST_LIMIT_MAX
from cluster.machine import whole_cores
from metaraft.protocol.classes import class_name
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Assembled, ChecksumAlgorithm, DeleteMarker, Inline, PartHead, Version, Which
from metaraft.protocol.queries.objects import GetObject, GetParts, ObjectFound

_AGAIN_S = 5.0
"""How long a download waits to find its version again, before it retries."""

type Need = Literal["content", "bytes", "checksums", "headers"]
"""What a response has of a version. `content` is both its bytes and its checksums."""


@record
class PlainChunks:
    """The stream of a span of a version that is not encrypted. An edge gets references to its chunks instead."""

    found: ObjectFound
    span: Span
    stream: Stream

    def __call__(self) -> AbstractAsyncContextManager[AsyncIterator[Buffer]]:
        """Open the stream."""
        return self.stream()


class Reads:
    """Operations that read objects."""

    def __init__(self, meta: Metadata, reader: Reader, keys: ObjectKeys) -> None:
        self._keys = keys
        self._meta = meta
        self._reader = reader
        self._threads = trio.CapacityLimiter(max(2, whole_cores()))

    async def find(
        self,
        bucket: str,
        key: str,
        call: Call,
        *,
        with_holders: bool = False,
        version: Which | None = None,
        offset: int = 0,
        length: int | None = None,
        part: int | None = None,
    ) -> ObjectFound:
        """The current version, or the one named.

        `offset` (from the end if negative) and `length`, or `part`, say what will be read, if that is known. The
        response has the first parts and holders for it. Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion;
        MethodNotAllowed for a delete marker that was named); `detail` then describes the delete marker, if there is
        one.
        """
        query = GetObject(bucket, key, with_holders, version, offset, part, length)
        found = await read(self._meta, query, call)
        if isinstance(found.version.body, DeleteMarker):
            raise _is_deleted(key, found, named=version is not None)
        return found

    async def unlock(
        self, found: ObjectFound, key: str, customer_key: bytes | None, call: Call, need: Need = "content"
    ) -> Unlocked:
        """Open the key of the version of `key`, unless the response needs none. A client's key is always checked.

        Raises the errors of `ObjectKeys.open_version`.
        """
        version, encryption = found.version, found.version.encryption
        if encryption is None and customer_key is None:
            return Unlocked(found)
        shown = self._keys.shown(encryption, customer_key)
        opens_checksums = need in ("content", "checksums") and has_sealed(version.checksums)
        is_needed = opens_checksums or need in ("content", "bytes")
        if not is_needed and customer_key is None and encryption is not None and encryption.mode != "customer":
            return Unlocked(found, None, shown)
        object_key = await self._keys.open_version(version, (found.bucket.name, key), customer_key, call)
        if object_key is not None and opens_checksums:
            found = replace(found, version=replace(version, checksums=object_key.open_checksums(version)))
        return Unlocked(found, object_key, shown)

    def shown_encryption(self, version: Version) -> Choice | None:
        """The encryption of a version in the terms of a client."""
        return self._keys.shown(version.encryption)

    async def maybe_unlock(self, found: ObjectFound, key: str, customer_key: bytes | None, call: Call) -> Unlocked:
        """As `unlock` for the checksums, which stay sealed if the request has no key that opens them."""
        try:
            return await self.unlock(found, key, customer_key, call, "checksums")
        except (Refused, Unavailable):
            if customer_key is not None:
                raise
            return Unlocked(found, None, self._keys.shown(found.version.encryption))

    async def is_unreadable(self, found: ObjectFound, key: str, call: Call) -> bool:
        """Whether the disks cannot serve the version of `key` now."""
        which = Which(None if found.version.null else found.version.revision)
        name = ObjectName(found.alias or found.bucket.name, key, which)
        return any(await self._reader.readability.unreadable([name], call.deadline))

    def content(self, found: ObjectFound, span: Span, call: Call, key: ObjectKey | None = None) -> bytes | Stream:
        """The bytes of a span, if the metadata has them inline; else a stream that verifies each block. An encrypted
        version needs the `key` from `unlock`."""
        body = found.version.body
        if isinstance(body, Inline):
            return inline_content(found.version, body, key)[span.start : span.stop]
        if span.start == span.stop:
            return b""

        def stream() -> AbstractAsyncContextManager[AsyncIterator[Buffer]]:
            again = partial(self._again, found, key, call)
            return self._reader.open(found, span.start, span.stop, trace_id=call.trace_id, key=key, again=again)

        return PlainChunks(found, span, stream) if key is None else stream

    async def _again(
        self, found: ObjectFound, key: ObjectKey | None, call: Call, offset: int
    ) -> tuple[ObjectFound, ObjectKey | None]:
        """The same version as it is stored now, and its key: the steward may have encrypted it since it was found.

        Raises Unavailable (ObjectGone), and the errors of `unlock`.
        """
        call = replace(call, deadline=trio.current_time() + _AGAIN_S)
        now = await self._find_again(found, call, offset=offset)
        if now is None:
            raise gone()
        return now, key or await self._keys.open_version(now.version, (now.bucket.name, now.key), None, call)

    async def _find_again(self, found: ObjectFound, call: Call, *, offset: int | None = None) -> ObjectFound | None:
        """None if the version is gone. The call was authorized for it before, and that decision stands."""
        which = Which(None if found.version.null else found.version.revision)
        query = GetObject(found.alias or found.bucket.name, found.key, offset is not None, which, offset or 0)
        try:
            now = await call.read(self._meta, query)
        except Refused:
            return None
        return now if now.version.revision == found.version.revision else None

    async def part_heads(
        self, found: ObjectFound, after: int, limit: int, call: Call, key: ObjectKey | None = None
    ) -> tuple[tuple[PartHead, ...], bool]:
        """At most `limit` parts of an object with numbers above `after`, and whether more follow.

        An object that was not uploaded in parts has none. Raises Refused (NoSuchKey) if it was deleted meanwhile.
        """
        body = found.version.body
        if not isinstance(body, Assembled):
            return (), False
        numbers = [number for number, _ in body.parts if number > after]
        heads: list[PartHead] = []
        while len(heads) < min(limit, len(numbers)):
            some = tuple(numbers[len(heads) : min(limit, len(heads) + LIST_LIMIT_MAX)])
            try:
                answer = await read(self._meta, GetParts(body.upload_id, some, with_holders=False), call)
            except Refused as error:
                if error.code != "NoSuchUpload":
                    raise
                now = await self._find_again(found, call)  # a rewrite gives the parts other rows
                if now is None or not isinstance(now.version.body, Assembled) or now.version.body == body:
                    raise Refused("NoSuchKey", "the object was deleted while its parts were read") from error
                body = now.version.body
                continue
            assert answer.parts, "a response has at least one part"
            heads += (opened_head(part, key) for part in answer.parts)
        return tuple(heads), len(numbers) > len(heads)

    async def source(
        self, source: ObjectToCopy, condition: Condition, call: Call, *, with_holders: bool
    ) -> ObjectFound:
        """The source of a copy, if the condition holds. `with_holders`: its bytes will be read.

        Raises Refused: what `find` does, PreconditionFailed, InvalidObjectState, InvalidRequest for a delete marker
        that was named.
        """
        with refused_as(
            "MethodNotAllowed", "InvalidRequest", "the source of a copy is a delete marker; it has no bytes"
        ):
            found = await self.find(source.bucket, source.key, call, with_holders=with_holders, version=source.version)
        verdict = decide_read(condition, found.version.etag, found.version.created_ms)
        if verdict != "go":
            raise precondition_failed(source.key, decided_by(condition, verdict), of_source=True)
        refuse_archived(found, source.key)
        return found

    async def digest(
        self,
        found: ObjectFound,
        span: Span,
        algorithms: Iterable[ChecksumAlgorithm],
        call: Call,
        key: ObjectKey | None = None,
    ) -> ContentDigests:
        """Read a span, and return its digests. Raises the errors of the reader."""
        digester = Digester(algorithms)
        content = self.content(found, span, call, key)
        if isinstance(content, bytes):
            digester.update(content)
            return digester.digests()
        async with content() as pieces:
            async for piece in pieces:
                if len(piece) <= INLINE_BYTES:
                    digester.update(piece)
                else:
                    await trio.to_thread.run_sync(digester.update, piece, limiter=self._threads)
        return digester.digests()


def refuse_archived(found: ObjectFound, key: str) -> None:
    """Raises Refused (InvalidObjectState) if clients must restore the version of `key` before they read it. In an
    alias they need not: a snapshot stays readable, and nobody could restore a version that has ended."""
    if found.version.is_archived and not found.restored_until_ms and not found.alias:
        name = class_name(found.version)
        message = f"{key[:200]!r} is in the archive {name}; restore it first, with `trilith thaw` or RestoreObject"
        raise Refused("InvalidObjectState", message, detail={"StorageClass": name})


def opened(content: bytes | Stream) -> AbstractAsyncContextManager[AsyncIterator[Buffer]]:
    """The pieces of what `Reads.content` returns."""
    return nullcontext(filled(content)) if isinstance(content, bytes) else content()


def _is_deleted(key: str, found: ObjectFound, *, named: bool) -> Refused:
    version = found.version
    detail = {"delete_marker": "true", "version_id": id_of(version)}
    if not named:
        return Refused(
            "NoSuchKey", f"there is no {key[:200]!r} now: its newest version is a delete marker", detail=detail
        )
    detail["last_modified_ms"] = str(version.created_ms)
    return Refused("MethodNotAllowed", "this version is a delete marker; it can only be deleted", detail=detail)
