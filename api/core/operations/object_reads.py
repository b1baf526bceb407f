"""Reads objects: finds a version, reads its bytes or its parts, and opens the source of a copy."""

from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from typing import Literal

import trio
from msgspec.structs import replace

from api.core.access.call import Call
from api.core.data.inspection_schema import ChunkPage
from api.core.data.pipe import pipe_from_bytes
from api.core.data.reader import Reader
from api.core.data.segments import object_gone_error, part_number_in_upload
from api.core.encryption.choice import EncryptionChoice
from api.core.encryption.cipher import ObjectKey, has_hidden_checksums
from api.core.encryption.decryption import decrypt_part_head, inline_body_plaintext
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.commits import read
from api.core.operations.values import ObjectToCopy, UnlockedVersion
from api.runtime.http.conditions import deciding_condition_header, evaluate_read_conditions, precondition_failed
from api.runtime.http.digests import INLINE_BYTES, ContentDigests, Digester
from api.runtime.http.messages import Buffer, Stream
from api.runtime.http.ranges import Span
from api.runtime.http.records import record
from api.runtime.http.version_ids import version_id_of
from cluster.errors import Refused, Unavailable, translate_refusal
from cluster.limits import LIST_LIMIT_MAX
from cluster.machine import available_cores_rounded_up
from metaraft.protocol.classes import storage_class_name
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import (
    AssembledBody,
    ChecksumAlgorithm,
    DeleteMarker,
    Inline,
    PartHead,
    Version,
    VersionSelector,
)
from metaraft.protocol.queries.objects import GetObject, GetParts, ObjectFound

_RELOOKUP_TIMEOUT_S = 5.0
"""The timeout for looking up a version again during a download. After a timeout, the download retries the lookup."""

type NeededVersionData = Literal["content", "bytes", "checksums", "headers"]
"""What a response needs of an object version. The value "content" means both its bytes and its checksums."""


@record
class UnencryptedRangeStream:
    """The stream of a byte range of an unencrypted version. An edge receives references to the chunks instead of the
    stream."""

    found: ObjectFound
    span: Span
    stream: Stream

    def __call__(self) -> AbstractAsyncContextManager[AsyncIterator[Buffer]]:
        """Open the stream."""
        return self.stream()


class ObjectReads:
    """Operations that read objects."""

    def __init__(self, meta: Metadata, reader: Reader, keys: ObjectKeys) -> None:
        self._keys = keys
        self._meta = meta
        self._reader = reader
        self._threads = trio.CapacityLimiter(max(2, available_cores_rounded_up()))

    async def find(
        self,
        bucket: str,
        key: str,
        call: Call,
        *,
        with_holders: bool = False,
        version: VersionSelector | None = None,
        offset: int = 0,
        length: int | None = None,
        part: int | None = None,
    ) -> ObjectFound:
        """Return the current version of a key, or the specified `version`.

        `offset` (from the end if negative) and `length`, or `part`, describe the range that will be read, if that is
        known. The result then includes the first parts and replica locations for that range.

        Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion; MethodNotAllowed if the specified version is a delete
        marker). If a delete marker caused the error, the error's `detail` describes the marker.
        """
        query = GetObject(bucket, key, with_holders, version, offset, part, length)
        found = await read(self._meta, query, call)
        while part is not None and (stored := part_number_in_upload(found.version, part)) != query.part:
            query = replace(query, part=stored)
            found = await read(self._meta, query, call)
        if isinstance(found.version.body, DeleteMarker):
            raise _delete_marker_error(key, found, named=version is not None)
        return found

    async def decrypt_object_key(
        self, found: ObjectFound, key: str, customer_key: bytes | None, call: Call, need: NeededVersionData = "content"
    ) -> UnlockedVersion:
        """Decrypt the object key of a version, unless the response does not need it. An SSE-C key from the client is
        always verified.

        Raises the errors of `ObjectKeys.unwrap_version_key`.
        """
        version, encryption = found.version, found.version.encryption
        if encryption is None and customer_key is None:
            return UnlockedVersion(found)
        shown = self._keys.reported_encryption(encryption, customer_key)
        opens_checksums = need in ("content", "checksums") and has_hidden_checksums(version.checksums)
        is_needed = opens_checksums or need in ("content", "bytes")
        if not is_needed and customer_key is None and encryption is not None and encryption.mode != "customer":
            return UnlockedVersion(found, None, shown)
        object_key = await self._keys.unwrap_version_key(version, (found.bucket.name, key), customer_key, call)
        if object_key is not None and opens_checksums:
            found = replace(found, version=replace(version, checksums=object_key.decrypt_checksums(version)))
        return UnlockedVersion(found, object_key, shown)

    def reported_encryption(self, version: Version) -> EncryptionChoice | None:
        """Return the encryption of a version as responses report it to clients."""
        return self._keys.reported_encryption(version.encryption)

    async def try_decrypt_checksums(
        self, found: ObjectFound, key: str, customer_key: bytes | None, call: Call
    ) -> UnlockedVersion:
        """Try to decrypt the checksums of a version. They stay encrypted if the request has no key that can decrypt
        them."""
        try:
            return await self.decrypt_object_key(found, key, customer_key, call, "checksums")
        except Refused, Unavailable:
            if customer_key is not None:
                raise
            return UnlockedVersion(found, None, self._keys.reported_encryption(found.version.encryption))

    async def is_version_unreadable(self, found: ObjectFound, key: str, call: Call) -> bool:
        """Return whether the disks are currently unable to serve this version of `key`."""
        which = VersionSelector(None if found.version.null else found.version.revision)
        name = ObjectName(found.alias or found.bucket.name, key, which)
        return any(await self._reader.readability.check_which_objects_unreadable([name], call.deadline))

    async def require_readable(self, found: ObjectFound, call: Call) -> None:
        """Check that the disks have a version's data. Raises the errors of `ReadabilityChecker.require_readable`."""
        await self._reader.readability.require_readable(found.version, call.deadline)

    async def inspect_chunks(self, found: ObjectFound, cursor: str, limit: int, call: Call) -> ChunkPage:
        """Return a page of a version's chunks with their verified replicas. The caller must be an administrator.

        Raises the errors of `ChunkInspector.inspect`.
        """
        return await self._reader.inspector.inspect(found.version, found.bucket.space, cursor, limit, call.deadline)

    def open_content(
        self, found: ObjectFound, span: Span, call: Call, key: ObjectKey | None = None, *, prefers_bytes: bool = False
    ) -> bytes | Stream:
        """Return a byte range of a version: as bytes if the data is inline in the metadata, otherwise as a stream that
        verifies each block.

        An encrypted version needs the `key` from `decrypt_object_key`. With `prefers_bytes`, a small range in this
        host's page cache is returned as verified bytes too. An edge needs the stream, to get references to its chunks.
        """
        body = found.version.body
        if isinstance(body, Inline):
            return inline_body_plaintext(found.version, body, key)[span.start : span.stop]
        if span.start == span.stop:
            return b""
        if prefers_bytes and (content := self._reader.read_nowait(found, span.start, span.stop, key)):
            return content

        def stream() -> AbstractAsyncContextManager[AsyncIterator[Buffer]]:
            again = partial(self._refresh_version, found, key, call)
            return self._reader.open(found, span.start, span.stop, trace_id=call.trace_id, key=key, again=again)

        return UnencryptedRangeStream(found, span, stream) if key is None else stream

    async def _refresh_version(
        self, found: ObjectFound, key: ObjectKey | None, call: Call, offset: int
    ) -> tuple[ObjectFound, ObjectKey | None]:
        """Look up a version again during a download, and return it with its object key. The steward may have encrypted
        the version in the meantime.

        Raises Unavailable (ObjectGone) if the version was deleted, and the errors of `decrypt_object_key`.
        """
        call = replace(call, deadline=trio.current_time() + _RELOOKUP_TIMEOUT_S)
        now = await self._find_version_again(found, call, offset=offset)
        if now is None:
            raise object_gone_error()
        return now, key or await self._keys.unwrap_version_key(now.version, (now.bucket.name, now.key), None, call)

    async def _find_version_again(
        self, found: ObjectFound, call: Call, *, offset: int | None = None
    ) -> ObjectFound | None:
        """Look up the object version `found` in the metadata again, or return None if it is gone. The request's earlier
        authorization for the version is not repeated."""
        which = VersionSelector(None if found.version.null else found.version.revision)
        query = GetObject(found.alias or found.bucket.name, found.key, offset is not None, which, offset or 0)
        try:
            now = await call.read(self._meta, query)
        except Refused:
            return None
        return now if now.version.revision == found.version.revision else None

    async def list_parts(
        self, found: ObjectFound, after: int, limit: int, call: Call, key: ObjectKey | None = None
    ) -> tuple[tuple[PartHead, ...], bool]:
        """Return up to `limit` parts of an object that follow its first `after` parts, and whether more parts follow.

        Each part has the number that it had in its upload. An object that was not uploaded in parts has no parts.
        Raises Refused (NoSuchKey) if the object was deleted in the meantime.
        """
        body = found.version.body
        if not isinstance(body, AssembledBody):
            return (), False
        numbers = [number for number, _ in body.parts[after:]]
        heads: list[PartHead] = []
        while len(heads) < min(limit, len(numbers)):
            some = tuple(numbers[len(heads) : min(limit, len(heads) + LIST_LIMIT_MAX)])
            try:
                answer = await read(self._meta, GetParts(body.upload_id, some, with_holders=False), call)
            except Refused as error:
                if error.code != "NoSuchUpload":
                    raise
                # The steward may have rewritten the object, which moves its parts to new rows.
                now = await self._find_version_again(found, call)
                if now is None or not isinstance(now.version.body, AssembledBody) or now.version.body == body:
                    raise Refused("NoSuchKey", "the object was deleted while its parts were being read") from error
                body = now.version.body
                continue
            assert answer.parts, "a response to GetParts has at least one part"
            heads += (decrypt_part_head(part, key) for part in answer.parts)
        return tuple(heads), len(numbers) > len(heads)

    async def find_copy_source(
        self, source: ObjectToCopy, condition: Condition, call: Call, *, with_holders: bool
    ) -> ObjectFound:
        """Find the source of a copy, and check its condition. Set `with_holders` if the source's bytes will be read, to
        also get the disks that store its chunks.

        Raises Refused: the errors of `find`; PreconditionFailed; InvalidObjectState if the source is archived;
        InvalidRequest if the specified version is a delete marker.
        """
        with translate_refusal(
            "MethodNotAllowed", "InvalidRequest", "the source of the copy is a delete marker, which has no content"
        ):
            found = await self.find(source.bucket, source.key, call, with_holders=with_holders, version=source.version)
        verdict = evaluate_read_conditions(condition, found.version.etag, found.version.created_ms)
        if verdict != "go":
            raise precondition_failed(source.key, deciding_condition_header(condition, verdict), of_source=True)
        check_not_archived(found, source.key)
        return found

    async def compute_range_digests(
        self,
        found: ObjectFound,
        span: Span,
        algorithms: Iterable[ChecksumAlgorithm],
        call: Call,
        key: ObjectKey | None = None,
    ) -> ContentDigests:
        """Read a byte range of a version, and return its digests. Raises the errors of the reader."""
        digester = Digester(algorithms)
        content = self.open_content(found, span, call, key)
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


def check_not_archived(found: ObjectFound, key: str) -> None:
    """Check that a version is readable without a restore from its archive storage class. Raises Refused
    (InvalidObjectState) otherwise.

    A read through a snapshot alias needs no restore, because snapshots stay readable, and nobody could restore a
    version that has since been deleted.
    """
    if found.version.is_archived and not found.restored_until_ms and not found.alias:
        name = storage_class_name(found.version)
        message = (
            f"{key[:200]!r} is archived in the storage class {name}; restore it first, "
            "with `trilith thaw` or RestoreObject"
        )
        raise Refused("InvalidObjectState", message, detail={"StorageClass": name})


def open_as_stream(content: bytes | Stream) -> AbstractAsyncContextManager[AsyncIterator[Buffer]]:
    """Open the bytes or the stream that `ObjectReads.open_content` returns as an async iterator of buffers."""
    return nullcontext(pipe_from_bytes(content)) if isinstance(content, bytes) else content()


def _delete_marker_error(key: str, found: ObjectFound, *, named: bool) -> Refused:
    version = found.version
    detail = {"delete_marker": "true", "version_id": version_id_of(version)}
    if not named:
        return Refused(
            "NoSuchKey", f"{key[:200]!r} does not exist: its newest version is a delete marker", detail=detail
        )
    detail["last_modified_ms"] = str(version.created_ms)
    return Refused("MethodNotAllowed", "this version is a delete marker; it can only be deleted", detail=detail)
