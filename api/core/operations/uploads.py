"""Creates, completes and aborts multipart uploads. `api.core.operations.upload_parts` writes the parts.

Completing an upload reads its list of parts, checks the request against the list, and commits on the condition that the
list still has the same generation (version number). If a part changes in between, the list is read again. The command
contains only part numbers, so it is always small.
"""

import os
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import msgspec

from api.core.access.call import Call
from api.core.encryption.choice import EncryptionChoice, resolve_encryption
from api.core.encryption.cipher import ObjectKey, part_list_authentication_tag
from api.core.encryption.decryption import decrypt_part_heads
from api.core.kms.object_keys import NewObjectKey, ObjectKeys
from api.core.operations.buckets import Buckets
from api.core.operations.commits import Commits
from api.core.operations.multipart_completion import (
    ExpectedObject,
    check_checksum_type,
    check_no_part_missing,
    check_part_order,
    object_checksums,
    object_etag,
)
from api.core.operations.object_reads import ObjectReads
from api.core.operations.upload_reads import UploadReads
from api.core.operations.values import NewObject, RequestedPart, WriteResult
from cluster.errors import Refused, Unavailable
from cluster.limits import LIST_LIMIT_MAX, UPLOAD_PARTS_MAX, Limits
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CreateUpload
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType, PartHead, Upload, VersionSelector

NO_GENERATION = 0
"""The placeholder for the generation (the version number of an upload's list of parts) of an upload that does not
exist.

A completion with this generation only succeeds as the retry of a completion that has already succeeded.
"""


class _AssembledObject(NamedTuple):
    """The object that results from the parts of an upload. `generation` is the version number of the list of parts that
    was read."""

    generation: int
    parts: Sequence[RequestedPart]
    checksums: dict[ChecksumAlgorithm, Checksum]
    encryption: Encryption | None = None
    """The object's encryption, including the authentication tag of its list of parts and its encrypted checksums."""
    key: ObjectKey | None = None

    def build_command(
        self, bucket: str, key: str, upload_id: bytes, condition: Condition, call: Call
    ) -> CompleteUpload:
        return CompleteUpload(
            bucket=bucket,
            key=key,
            upload_id=upload_id,
            generation=self.generation,
            parts=tuple(part.number for part in self.parts),
            etag=object_etag(self.parts),
            checksums=self.checksums if self.key is None else self.key.checksums_for_metadata_row(self.checksums),
            condition=condition,
            list_tag=b"" if self.encryption is None else self.encryption.list_tag,
            sealed_checksums=b"" if self.encryption is None else self.encryption.checksums,
            original=call.original,
        )


class Uploads:
    """Operations that create, complete and abort multipart uploads."""

    def __init__(
        self,
        reads: UploadReads,
        objects: ObjectReads,
        buckets: Buckets,
        commits: Commits,
        keys: ObjectKeys,
        limits: Limits,
    ) -> None:
        self._objects = objects
        self._buckets = buckets
        self._keys = keys
        self._reads = reads
        self._commits = commits
        self._limits = limits

    async def create(
        self, bucket: str, key: str, new: NewObject, checksum: tuple[ChecksumAlgorithm, ChecksumType] | None, call: Call
    ) -> Upload:
        """Create an upload. Raises Refused (NoSuchBucket, InvalidRequest for a checksum that uploads cannot have)."""
        check_checksum_type(checksum)
        row = await self._buckets.find_for_write(bucket, call, new.encryption)
        description, choice = new.description, resolve_encryption(new.encryption, row)
        if choice is not new.encryption:
            new = replace(new, encryption=choice)
        command = CreateUpload(
            bucket=bucket,
            key=key,
            nonce=os.urandom(8),
            content_type=description.content_type,
            headers=description.headers,
            user_metadata=description.user_metadata,
            tags=description.tags,
            checksum=checksum,
            owner=call.new_object_owner_in_bucket(bucket),
            acl=new.acl,
            lock=new.lock,
            storage_class=new.storage_class,
            origin=call.replica,
            initiator=call.principal.caller.initiator_id if call.principal.kind == "user" else "",
            encryption=None if choice is None else await self._keys.create_upload_key(choice, (bucket, key), call),
        )
        commit_key = call.idempotency_key(
            "CreateUpload", bucket, key, (description, checksum, *new.idempotency_fields())
        )
        return (await self._commits.commit(command, call, commit_key)).upload

    def reported_encryption(self, upload: Upload, requested: EncryptionChoice | None) -> EncryptionChoice | None:
        """Return the encryption of an upload as reported in the response to the request that created it."""
        return self._keys.reported_encryption(upload.encryption, None if requested is None else requested.customer_key)

    async def complete(
        self,
        bucket: str,
        key: str,
        upload_id: bytes,
        parts: Sequence[RequestedPart] | None,
        *,
        size: int | None = None,
        checksum: tuple[ChecksumAlgorithm, bytes] | None = None,
        checksum_type: ChecksumType | None = None,
        condition: Condition,
        call: Call,
        encryption: EncryptionChoice | None = None,
        content: tuple[object, ...] = (),
    ) -> WriteResult:
        """Complete an upload with `parts`, whose numbers must ascend, and discard all other parts. If `parts` is None,
        use all parts, provided that none is missing (`check_no_part_missing`).

        `size`, `checksum` and `checksum_type` are what the client expects of the entire object; a composite checksum
        comes without its `-N`. A retry with the same parts, or the same idempotency key, returns the same result. If a
        retry uses a different upload, `content` identifies the request for the idempotency key.

        `encryption` has the client's SSE-C key. An SSE-C upload can be completed without the key, unless the upload or
        the request has a checksum of the object. The parts are then matched by ETag, and the object gets no checksum.

        Raises Refused (NoSuchBucket, NoSuchUpload, BadPartNumber, InvalidPartOrder, InvalidPart, MissingPart,
        EntityTooSmall, InvalidRequest, BadDigest, PreconditionFailed), and Unavailable (UploadChanged) if the parts
        changed during every attempt. An error leaves the upload unchanged.
        """
        if parts is not None:
            check_part_order(parts)
            object_etag(parts)  # refuse invalid ETags before any query
        expected = ExpectedObject(size, checksum, checksum_type)
        content = content or (upload_id, None if parts is None else tuple(parts), expected, condition)
        commit_key = call.idempotency_key("CompleteUpload", bucket, key, content)
        while True:
            try:
                assembled = await self._assemble_object(bucket, key, upload_id, parts, expected, encryption, call)
                command = assembled.build_command(bucket, key, upload_id, condition, call)
                done = await self._commits.commit(command, self._commits.with_new_deadline(call), commit_key)
            except Unavailable as error:
                if error.code != "UploadChanged" or self._commits.is_past_deadline(call):
                    raise
            else:
                customer_key = None if encryption is None else encryption.customer_key
                written = WriteResult.from_commit(
                    (bucket, key), done, encryption=self._keys.reported_encryption(assembled.encryption, customer_key)
                )
                if assembled.generation == NO_GENERATION:
                    return await self._add_encryption_to_replayed_result(
                        written, VersionSelector(None if done.null else done.revision), customer_key, call
                    )
                return written if assembled.key is None else replace(written, checksums=assembled.checksums)

    async def build_completion_command(
        self,
        name: ObjectName,
        upload_id: bytes,
        parts: Sequence[RequestedPart] | None,
        size: int | None,
        condition: Condition,
        call: Call,
    ) -> CompleteUpload:
        """Build the command that completes an upload inside a transaction. Raises the errors that `complete` raises
        before its commit."""
        if parts is not None:
            check_part_order(parts)
        assembled = await self._assemble_object(
            name.bucket, name.key, upload_id, parts, ExpectedObject(size), None, call
        )
        return assembled.build_command(name.bucket, name.key, upload_id, condition, call)

    async def _add_encryption_to_replayed_result(
        self, written: WriteResult, which: VersionSelector, customer_key: bytes | None, call: Call
    ) -> WriteResult:
        """Add the encryption and the decrypted checksums of the stored version to the result of an earlier attempt."""
        try:
            found = await self._objects.find(written.bucket, written.key, call, version=which)
            if found.version.revision != written.revision:
                return written
            unlocked = await self._objects.try_decrypt_checksums(found, written.key, customer_key, call)
        except Refused:
            return written
        return replace(written, checksums=unlocked.found.version.checksums, encryption=unlocked.encryption)

    async def _assemble_object(
        self,
        bucket: str,
        key: str,
        upload_id: bytes,
        parts: Sequence[RequestedPart] | None,
        expected: ExpectedObject,
        requested: EncryptionChoice | None,
        call: Call,
    ) -> _AssembledObject:
        """Read all parts, check the request against them, and return the object that they form.

        If the upload is missing, an earlier attempt may have completed it. The state machine decides that when it
        applies the command.
        """
        heads: dict[int, PartHead] = {}
        generation: int | None = None
        last = UPLOAD_PARTS_MAX if parts is None else parts[-1].number
        after, object_key = 0, None
        while True:
            try:
                page = await self._reads.list_parts(bucket, key, upload_id, after, LIST_LIMIT_MAX, call)
            except Refused as error:
                if error.code != "NoSuchUpload":
                    raise
                return _AssembledObject(NO_GENERATION, parts or (), {})
            if generation not in (None, page.upload.generation):
                raise Unavailable("UploadChanged", "parts of the upload changed while they were being read; try again")
            if generation is None:
                object_key = await self._open_key_for_completion(page.upload, bucket, expected, requested, call)
            generation = page.upload.generation
            heads |= {head.number: head for head in decrypt_part_heads(page, object_key)}
            after = page.parts[-1].number if page.parts else last
            if not page.more or after >= last:
                break
        if parts is None:
            parts = [RequestedPart(head.number, head.etag) for head in heads.values()]
            check_part_order(parts)
            check_no_part_missing([*heads.values()], expected.size, part_bytes_min=self._limits.part_bytes_min)
        encryption = page.upload.encryption
        is_locked = encryption is not None and object_key is None
        # An imported version keeps the part sizes of its original, however small.
        least = self._limits.part_bytes_min if call.original is None else 0
        checksums = object_checksums(page.upload, heads, parts, expected, part_bytes_min=least, is_locked=is_locked)
        sizes = [(part.number, heads[part.number].size) for part in parts]
        given = "" if call.original is None else call.original.etag
        if given and "-" not in given and sum(size for _, size in sizes) <= self._limits.inline_bytes:
            # Listings use the size and the ETag to determine which objects have chunks
            # (`ReadabilityChecker.may_have_chunks`).
            raise Refused(
                "InvalidArgument",
                "a multipart object this small needs a multipart ETag (with a dash); "
                "otherwise upload it with a single PUT",
            )
        if encryption is not None and object_key is not None:
            encryption = NewObjectKey(object_key, encryption).encryption_for_object(sizes, checksums)
        elif encryption is not None:
            tag = part_list_authentication_tag(await self._keys.unwrap_part_list_key(encryption, call), sizes)
            encryption = msgspec.structs.replace(encryption, list_tag=tag)
        return _AssembledObject(generation, parts, checksums, encryption, object_key)

    async def _open_key_for_completion(
        self, upload: Upload, bucket: str, expected: ExpectedObject, requested: EncryptionChoice | None, call: Call
    ) -> ObjectKey | None:
        """Return the object key of an upload. Returns None if the upload is unencrypted, or if the request omits an
        SSE-C key that it is allowed to omit."""
        lacks_key = upload.encryption is not None and upload.encryption.mode == "customer" and requested is None
        if lacks_key and upload.checksum is None and expected.checksum is None:
            return None
        return await self._keys.unwrap_upload_key(upload, bucket, requested, call)

    async def abort(self, bucket: str, key: str, upload_id: bytes, call: Call) -> None:
        """Abort an upload and discard its parts. Raises Refused (NoSuchBucket, NoSuchUpload)."""
        command = AbortUpload(bucket=bucket, key=key, upload_id=upload_id)
        await self._commits.commit(command, call, call.idempotency_key("AbortUpload", bucket, key, upload_id))
