"""Multipart uploads: create, complete, abort. `api.operations.upload_parts` writes the parts.

Completing an upload reads its list of parts, checks the request against it, and commits for the generation of the list
that was read. If a part changes meanwhile, the list is read again. The command has only part numbers, so it is always
small.
"""

import os
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from api.access.call import Call
from api.operations.commits import Commits
from api.operations.multipart_completion import (
    WholeExpected,
    check_checksum,
    check_order,
    object_checksums,
    object_etag,
)
from api.operations.upload_reads import UploadReads
from api.operations.values import NamedPart, NewObject, Written
from cluster.errors import Refused, Unavailable
from cluster.limits import LIST_LIMIT_MAX, UPLOAD_PARTS_MAX, Limits
from metaraft.protocol.commands.objects import Condition
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CreateUpload
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, ChecksumType, PartHead, Upload

NO_GENERATION = 0
"""Stands for the generation of a missing upload.

A request to complete it succeeds only as the retry of one that did.
"""


class _Whole(NamedTuple):
    """The object that the parts make up in one generation of the upload."""

    generation: int
    parts: Sequence[NamedPart]
    checksums: dict[ChecksumAlgorithm, Checksum]


class Uploads:
    """Operations that create, complete and abort multipart uploads."""

    def __init__(self, reads: UploadReads, commits: Commits, limits: Limits) -> None:
        self._reads = reads
        self._commits = commits
        self._limits = limits

    async def create(
        self, bucket: str, key: str, new: NewObject, checksum: tuple[ChecksumAlgorithm, ChecksumType] | None, call: Call
    ) -> Upload:
        """Create an upload. Raises Refused (NoSuchBucket, InvalidRequest for a checksum that uploads cannot have)."""
        check_checksum(checksum)
        description = new.description
        command = CreateUpload(
            bucket=bucket,
            key=key,
            nonce=os.urandom(8),
            content_type=description.content_type,
            headers=description.headers,
            user_metadata=description.user_metadata,
            tags=description.tags,
            checksum=checksum,
            owner=call.owner_in(bucket),
            acl=new.acl,
            lock=new.lock,
            origin=call.replica,
            initiator=call.principal.caller.as_initiator if call.principal.kind == "user" else "",
        )
        commit_key = call.commit_key("CreateUpload", bucket, key, (description, checksum, *new.key_suffix()))
        try:
            done = await self._commits.commit(command, call, commit_key)
        except Refused as error:
            if error.code != "LevelTooLow" or not command.initiator:
                raise
            done = await self._commits.commit(msgspec.structs.replace(command, initiator=""), call, commit_key)
        return done.upload

    async def complete(
        self,
        bucket: str,
        key: str,
        upload_id: bytes,
        parts: Sequence[NamedPart] | None,
        *,
        size: int | None = None,
        checksum: tuple[ChecksumAlgorithm, bytes] | None = None,
        checksum_type: ChecksumType | None = None,
        condition: Condition,
        call: Call,
    ) -> Written:
        """Write the object from `parts`, whose numbers must ascend, and discard the others. None means all parts.

        `size`, `checksum` and `checksum_type` are what the client expects of the whole object; a composite checksum
        comes without its `-N`. A retry with the same parts, or the same idempotency key, returns the same result.

        Raises Refused (NoSuchBucket, NoSuchUpload, BadPartNumber, InvalidPartOrder, InvalidPart, EntityTooSmall,
        InvalidRequest, BadDigest, PreconditionFailed), Unavailable (UploadChanged if the parts changed during each
        attempt). The upload stays as it is after an error.
        """
        if parts is not None:
            check_order(parts)
            object_etag(parts)  # refuse invalid ETags before any query
        expected = WholeExpected(size, checksum, checksum_type)
        content = (upload_id, None if parts is None else tuple(parts), expected, condition)
        commit_key = call.commit_key("CompleteUpload", bucket, key, content)
        while True:
            try:
                whole = await self._whole(bucket, key, upload_id, parts, expected, call)
                command = CompleteUpload(
                    bucket=bucket,
                    key=key,
                    upload_id=upload_id,
                    generation=whole.generation,
                    parts=tuple(part.number for part in whole.parts),
                    etag=object_etag(whole.parts),
                    checksums=whole.checksums,
                    condition=condition,
                )
                done = await self._commits.commit(command, self._commits.renewed(call), commit_key)
            except Unavailable as error:
                if error.code != "UploadChanged" or self._commits.is_over(call):
                    raise
            else:
                return Written.of((bucket, key), done)

    async def _whole(
        self,
        bucket: str,
        key: str,
        upload_id: bytes,
        parts: Sequence[NamedPart] | None,
        expected: WholeExpected,
        call: Call,
    ) -> _Whole:
        """Read all parts and check the request against them.

        If the upload is missing, an earlier attempt may have completed it. The metadata decides that when it applies
        the command.
        """
        heads: dict[int, PartHead] = {}
        generation: int | None = None
        last = UPLOAD_PARTS_MAX if parts is None else parts[-1].number
        after = 0
        while True:
            try:
                page = await self._reads.parts(bucket, key, upload_id, after, LIST_LIMIT_MAX, call)
            except Refused as error:
                if error.code != "NoSuchUpload":
                    raise
                return _Whole(NO_GENERATION, parts or (), {})
            if generation not in (None, page.upload.generation):
                raise Unavailable("UploadChanged", "parts of the upload changed while they were read; try again")
            generation = page.upload.generation
            heads |= {head.number: head for head in page.parts}
            after = page.parts[-1].number if page.parts else last
            if not page.more or after >= last:
                break
        if parts is None:
            parts = [NamedPart(head.number, head.etag) for head in heads.values()]
            check_order(parts)
        part_bytes_min = self._limits.part_bytes_min
        checksums = object_checksums(page.upload, heads, parts, expected, part_bytes_min=part_bytes_min)
        return _Whole(generation, parts, checksums)

    async def abort(self, bucket: str, key: str, upload_id: bytes, call: Call) -> None:
        """Abort an upload and discard its parts. Raises Refused (NoSuchBucket, NoSuchUpload)."""
        command = AbortUpload(bucket=bucket, key=key, upload_id=upload_id)
        await self._commits.commit(command, call, call.commit_key("AbortUpload", bucket, key, upload_id))
