"""Writes the parts of multipart uploads, from a request body or as a copy from another object.

A part is stored like the body of an object, but always in chunks. Each part has its own commit, so after a crash the
client continues from the listed parts. A copied part references the chunks of its source. These chunks are read to
compute digests, but are not written again. If the source or the upload is encrypted, the bytes are stored again.
"""

from collections.abc import AsyncIterable, Callable
from dataclasses import replace
from typing import NamedTuple

from api.core.access.call import Call
from api.core.data.receiver import Packet, check_body_size
from api.core.data.writer import Writer
from api.core.encryption.choice import EncryptionChoice
from api.core.encryption.cipher import ObjectKey
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.commits import Commits
from api.core.operations.multipart_completion import check_part_number, part_checksum_algorithms
from api.core.operations.object_reads import ObjectReads, open_as_stream
from api.core.operations.quotas import check_quota
from api.core.operations.upload_reads import UploadReads
from api.core.operations.values import ObjectToCopy, PartStored, reported_version_id
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.messages import RequestBody
from api.runtime.http.ranges import Span
from api.runtime.http.version_ids import normalize_for_idempotency_key
from cluster.errors import Refused, Unavailable
from cluster.limits import Limits
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.commands.uploads import CopyPart, PutPart
from metaraft.protocol.model import Bucket, Upload
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.rewrites import target_storage_format


class _TargetUpload(NamedTuple):
    """The upload that a part is written to, with its object key and its encryption as reported in responses."""

    bucket: Bucket
    upload: Upload
    key: ObjectKey | None
    reported_encryption: EncryptionChoice | None


class UploadParts:
    """Operations that write parts."""

    def __init__(
        self,
        meta: Metadata,
        uploads: UploadReads,
        objects: ObjectReads,
        writer: Writer,
        commits: Commits,
        keys: ObjectKeys,
        limits: Limits,
    ) -> None:
        self._keys = keys
        self._meta = meta
        self._uploads = uploads
        self._objects = objects
        self._writer = writer
        self._commits = commits
        self._limits = limits

    async def put(
        self,
        bucket: str,
        key: str,
        upload_id: bytes,
        number: int,
        body: RequestBody,
        *,
        size: int | None,
        expected: ExpectedDigests,
        call: Call,
        encryption: EncryptionChoice | None = None,
    ) -> PartStored:
        """Store a body as a part, replacing any part with the same number.

        `expected.algorithms` are the checksums that the request asks for; this method adds the algorithm that the
        upload needs. The part is encrypted like its upload. `encryption` has the request's encryption parameters,
        including an SSE-C key.

        Raises Refused (NoSuchBucket, NoSuchUpload, BadPartNumber; InvalidRequest if the checksum algorithm differs from
        the upload's), and the errors that `Objects.put` raises for a body.
        """
        check_part_number(number)
        target = await self._open_upload(bucket, key, upload_id, encryption, call)
        algorithms = part_checksum_algorithms(target.upload, expected.algorithms)
        await check_quota(self._meta, target.bucket, key, size, call, (upload_id, number))
        return await self._store_part(target, number, body, size, replace(expected, algorithms=algorithms), call)

    async def _open_upload(
        self, bucket: str, key: str, upload_id: bytes, requested: EncryptionChoice | None, call: Call
    ) -> _TargetUpload:
        found = await self._uploads.find(bucket, key, upload_id, call)
        object_key = await self._keys.unwrap_upload_key(found.upload, bucket, requested, call)
        shown = self._keys.reported_encryption(
            found.upload.encryption, None if requested is None else requested.customer_key
        )
        return _TargetUpload(found.bucket, found.upload, object_key, shown)

    async def _store_part(
        self,
        target: _TargetUpload,
        number: int,
        body: AsyncIterable[Packet],
        size: int | None,
        expected: ExpectedDigests,
        call: Call,
    ) -> PartStored:
        upload, row = target.upload, target.bucket
        async with self._writer.store(
            aiter(body),
            bucket=row,
            size=size,
            expected=expected,
            trace_id=call.trace_id,
            inline=False,
            key=target.key,
            number=number,
            scheme=target_storage_format(row, upload).scheme,
        ) as stored:

            def command() -> PutPart:
                return PutPart(
                    bucket=row.name,
                    bucket_id=row.bucket_id,
                    key=upload.key,
                    upload_id=upload.upload_id,
                    number=number,
                    etag=stored.etag,
                    part=stored.part,
                    chunks=stored.chunks(),
                )

            content = (upload.upload_id, number, self._keys.idempotency_digest(stored.digests.blake3, target.key))
            commit_key = call.idempotency_key("PutPart", row.name, upload.key, content)
            done = await self._commits.commit_with_stored_chunks(
                stored, command, self._commits.with_new_deadline(call), commit_key
            )
            return PartStored(
                done.etag, stored.size, done.created_ms, stored.checksums, None, target.reported_encryption
            )

    async def copy(
        self,
        source: ObjectToCopy,
        span_of: Callable[[int], Span],
        target: tuple[str, str, bytes, int],
        *,
        source_condition: Condition,
        call: Call,
        encryption: EncryptionChoice | None = None,
        source_key: bytes | None = None,
    ) -> PartStored:
        """Copy a byte range of another object to the part `target` (bucket, key, upload id, number).

        `span_of` returns the range, given the size of the source. `source_key` is the SSE-C key of the source.

        Raises Refused (EntityTooLarge, and the errors of `put`, `ObjectReads.find_copy_source` and `span_of`), and
        Unavailable (SourceChanged) if the source changed during every attempt.
        """
        bucket, key, upload_id, number = target
        check_part_number(number)
        upload = await self._open_upload(bucket, key, upload_id, encryption, call)
        while True:
            renewed = self._commits.with_new_deadline(call)
            found = await self._objects.find_copy_source(source, source_condition, renewed, with_holders=True)
            object_key = (await self._objects.decrypt_object_key(found, source.key, source_key, renewed)).key
            span = span_of(found.version.size)
            check_body_size(self._limits, span.stop - span.start)
            await check_quota(self._meta, upload.bucket, key, span.stop - span.start, renewed, (upload_id, number))
            try:
                stored = await self._copy_range(upload, number, source, found, object_key, span, renewed)
            except Unavailable as error:
                if error.code != "SourceChanged" or self._commits.is_past_deadline(call):
                    raise
            else:
                return replace(stored, source_version_id=reported_version_id(found.bucket, found.version))

    async def _copy_range(
        self,
        target: _TargetUpload,
        number: int,
        source: ObjectToCopy,
        found: ObjectFound,
        key: ObjectKey | None,
        span: Span,
        call: Call,
    ) -> PartStored:
        """Create a part that references the chunks of the source's byte range.

        The bytes are written again instead if the range is inline, has too many chunks, has chunks of two schemes, is
        only partly compressed, or would not survive the loss of a zone.
        """
        algorithms = part_checksum_algorithms(target.upload, ())
        expected = ExpectedDigests(algorithms=algorithms)
        content = self._objects.open_content(found, span, call, key)
        if isinstance(content, bytes) or key is not None or target.key is not None:
            async with open_as_stream(content) as pieces:
                return await self._store_part(target, number, pieces, span.stop - span.start, expected, call)
        digests = await self._objects.compute_range_digests(found, span, algorithms, call)
        command = CopyPart(
            bucket=target.bucket.name,
            key=target.upload.key,
            upload_id=target.upload.upload_id,
            number=number,
            etag=digests.md5.hex(),
            md5=digests.md5,
            checksums=digests.checksums(algorithms),
            source_bucket=source.bucket,
            source_key=source.key,
            source_revision=found.version.revision,
            start=span.start,
            stop=span.stop,
            source_which=source.version,
        )
        facts = (target.upload.upload_id, number, normalize_for_idempotency_key(source), span, digests.blake3)
        commit_key = call.idempotency_key("CopyPart", target.bucket.name, target.upload.key, facts)
        try:
            done = await self._commits.commit(command, self._commits.with_new_deadline(call), commit_key)
        except Refused as error:
            if error.code not in ("BadBody", "NotDurable"):
                raise
            async with content() as pieces:
                return await self._store_part(target, number, pieces, span.stop - span.start, expected, call)
        return PartStored(done.etag, span.stop - span.start, done.created_ms, command.checksums)
