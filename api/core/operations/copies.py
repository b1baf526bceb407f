"""Copies entire objects.

A copy references the chunks of its source where it can. It stores the bytes again if those chunks would not survive the
loss of a zone, or if it is encrypted differently from its source. If differently encrypted objects shared chunks, the
source's key could decrypt the copy forever, and the visible MD5 of one object could reveal the MD5 that the other's
encryption hides.

A copy that shares chunks is converted to the scheme of its bucket afterwards. A copy that stores the bytes again takes
as long as an upload, and gets its ETag like one.
"""

from collections.abc import AsyncIterable, Awaitable, Buffer, Callable, Mapping
from copy import replace
from functools import partial
from typing import Protocol

import msgspec

from api.core.access.call import Call
from api.core.data.reader import Reader
from api.core.data.writer import Writer
from api.core.encryption.choice import EncryptionChoice, resolve_encryption
from api.core.encryption.cipher import Checksums, has_hidden_checksums
from api.core.kms.names import key_name
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.buckets import Buckets
from api.core.operations.commits import Commits
from api.core.operations.object_reads import ObjectReads, open_as_stream
from api.core.operations.put_command import build_put_command, store_object_body
from api.core.operations.values import (
    MetadataChanges,
    NewObject,
    ObjectDescription,
    ObjectToCopy,
    UnlockedVersion,
    WriteResult,
    reported_version_id,
)
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.ranges import Span
from api.runtime.http.version_ids import normalize_for_idempotency_key, selector_version_id
from cluster.errors import Refused, Unavailable
from cluster.limits import Limits
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.objects import Condition, CopyObject
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, Version

UNREADABLE_SOURCE_REVISION = 0
"""A placeholder revision that no version has.

If the source could not be read, the copy command uses it as the source's revision, so that the commit refuses any
source.
"""


class LargeWriter(Protocol):
    """Stores content that exceeds `limits.put_bytes_max`. `LargePuts` implements this on top of all operations."""

    @property
    def limits(self) -> Limits: ...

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
    ) -> WriteResult: ...


class Copies(ObjectReads):
    """Extends the operations that read objects with the operation that copies an object."""

    def __init__(
        self, meta: Metadata, buckets: Buckets, writer: Writer, reader: Reader, commits: Commits, keys: ObjectKeys
    ) -> None:
        super().__init__(meta, reader, keys)
        self._buckets = buckets
        self._writer = writer
        self._commits = commits

    async def copy(
        self,
        source: ObjectToCopy,
        target: tuple[str, str],
        new: NewObject[MetadataChanges],
        *,
        source_condition: Condition,
        condition: Condition,
        call: Call,
        algorithm: ChecksumAlgorithm | None = None,
        require_tags: Callable[[Mapping[str, str]], Awaitable[None]] | None = None,
        source_key: bytes | None = None,
        large_puts: LargeWriter | None = None,
    ) -> WriteResult:
        """Write a new version of `target` (bucket, key) with the content of `source`.

        `source_key` is the SSE-C key of the source. The encryption of the copy follows `new` or the target bucket,
        regardless of the source's encryption. `algorithm` selects a full-object checksum for the copy; the content is
        read if the source lacks that checksum. `require_tags` authorizes the tags that are copied. `large_puts` stores
        the content if it must be written again and is too large for one part.

        Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion, PreconditionFailed), the errors of `require_readable`,
        and Unavailable (SourceChanged) if the source changed during every attempt.
        """
        choice = resolve_encryption(new.encryption, await self._buckets.find_for_write(target[0], call, new.encryption))
        await self._writer.storage_class_scheme(new.storage_class)
        new = replace(new, encryption=choice)
        metadata, tags, own = new.description.metadata, new.description.tags, new.description.headers
        requested = None if metadata is None else (metadata.content_type, metadata.headers, metadata.user_metadata)
        content = (
            normalize_for_idempotency_key(source),
            requested,
            tags,
            source_condition,
            condition,
            algorithm,
            own,
            *new.idempotency_fields(),
        )
        is_durable = True
        while True:
            renewed = self._commits.with_new_deadline(call)
            reads = not is_durable or any((algorithm, choice, source_key))
            origin, refused = await self._find_source(source, source_key, source_condition, renewed, with_holders=reads)
            version = None if origin is None else origin.found.version
            if version is not None and tags is None and require_tags is not None:
                await require_tags(version.tags)
            command = CopyObject(
                source_bucket=source.bucket,
                source_key=source.key,
                bucket=target[0],
                key=target[1],
                owner=call.new_object_owner_in_bucket(target[0]),
                source_condition=source_condition,
                condition=condition,
                replace=requested if version is None else _replaced_metadata(version, requested, own),
                source_which=source.version,
                source_revision=UNREADABLE_SOURCE_REVISION if version is None else version.revision,
                replace_tags=tags,
                acl=new.acl,
                lock=new.lock,
                storage_class=new.storage_class,
            )
            commit_key = call.idempotency_key("CopyObject" if is_durable else "CopyBytes", *target, content)
            try:
                if origin is None:
                    done = await self._commits.commit(command, self._commits.with_new_deadline(renewed), commit_key)
                    written = WriteResult.from_commit(
                        target, done, encryption=self._keys.reported_encryption_for_choice(choice)
                    )
                    named = None if source.version is None else selector_version_id(source.version)
                    return replace(written, source_version_id=named)
                shares = is_durable and copy_may_share_source_chunks(
                    origin.found.version, source_key, choice, algorithm
                )
                copy = self._copy_sharing_chunks if shares else partial(self._copy_bytes, large_puts)
                written = await copy(origin, command, choice, algorithm, renewed, commit_key)
            except Unavailable as error:
                if error.code == "SourceChanged" and refused is not None and refused.code not in _LOOKUP_ERRORS:
                    raise refused from error
                if error.code != "SourceChanged" or self._commits.is_past_deadline(call):
                    raise
            except Refused as error:
                if refused is not None and error.code in (refused.code, "NotDurable"):
                    # Prefer the error from looking up the copy's source, because its message includes the failed
                    # condition and the source.
                    raise refused from error
                if error.code != "NotDurable":
                    raise
                is_durable = False
            else:
                # A retried copy gets the result of the first attempt, which does not identify its source. The source
                # may have changed since that attempt.
                found = origin.found.version
                is_source = found.revision < written.revision and found.size == written.size
                is_source &= not shares or found.etag == written.etag
                source_id = reported_version_id(origin.found.bucket, found) if is_source else None
                return replace(
                    written, source_version_id=source_id, encryption=self._keys.reported_encryption_for_choice(choice)
                )

    async def _find_source(
        self, source: ObjectToCopy, source_key: bytes | None, condition: Condition, call: Call, *, with_holders: bool
    ) -> tuple[UnlockedVersion | None, Refused | None]:
        """Find the source of a copy, decrypt its object key, and check that the disks have its data.

        If the call has an idempotency key, a refusal is returned instead of raised. An earlier attempt may have
        succeeded, and may even have replaced the source.
        """
        try:
            found = await self.find_copy_source(source, condition, call, with_holders=with_holders)
            if found.version.encryption is not None and not with_holders:
                found = await self.find_copy_source(source, condition, call, with_holders=True)
            origin = await self.decrypt_object_key(found, source.key, source_key, call)
            await self.require_readable(found, call)
        except Refused as error:
            if call.idempotency is None:
                raise
            return None, error
        return origin, None

    async def _copy_sharing_chunks(
        self,
        origin: UnlockedVersion,
        copy: CopyObject,
        choice: EncryptionChoice | None,
        algorithm: ChecksumAlgorithm | None,
        call: Call,
        commit_key: bytes | None,
    ) -> WriteResult:
        """Commit a copy that shares the chunks and the object key of its source."""
        source, target = origin.found.version, (copy.bucket, copy.key)
        checksums = await self._requested_checksum(origin, algorithm, call)
        copy = msgspec.structs.replace(copy, checksums=checksums)
        if choice is not None:
            assert origin.key is not None
            encryption = await self._keys.encryption_for_shared_copy(source, origin.key, choice, target, call)
            shown = origin.key.checksums_for_metadata_row(checksums) if encryption.checksums else checksums
            copy = msgspec.structs.replace(copy, checksums=shown, encryption=encryption)
        done = await self._commits.commit(copy, self._commits.with_new_deadline(call), commit_key)
        written = WriteResult.from_commit(target, done)
        if has_hidden_checksums(done.checksums) and done.etag == source.etag:
            return replace(written, checksums=checksums | source.checksums)
        return written

    async def _copy_bytes(
        self,
        large_puts: LargeWriter | None,
        origin: UnlockedVersion,
        copy: CopyObject,
        choice: EncryptionChoice | None,
        algorithm: ChecksumAlgorithm | None,
        call: Call,
        commit_key: bytes | None,
    ) -> WriteResult:
        """Make a copy by reading the source and storing its bytes again, with new chunks and keys. Raises the errors of
        `Objects.put`."""
        source, target, call = origin.found.version, (copy.bucket, copy.key), self._commits.with_new_deadline(call)
        row = await self._buckets.find_for_write(copy.bucket, call)
        described = copy.replace or (source.content_type, source.headers, source.user_metadata)
        tags = source.tags if copy.replace_tags is None else copy.replace_tags
        new = NewObject(ObjectDescription(*described, tags), copy.acl, copy.lock, storage_class=copy.storage_class)
        algorithms = (*source.checksums,) if algorithm is None else (algorithm, *source.checksums)
        expected = ExpectedDigests(algorithms=algorithms or ("CRC64NVME",))
        if large_puts is not None and source.size > large_puts.limits.put_bytes_max:
            new = replace(new, encryption=choice)
            async with open_as_stream(self.open_content(origin.found, Span(0, source.size), call, origin.key)) as body:
                return await large_puts.put(
                    *target, new, body, size=source.size, expected=expected, condition=copy.condition, call=call
                )
        new_key = None if choice is None else await self._keys.create_key(choice, target, call)
        async with (
            open_as_stream(self.open_content(origin.found, Span(0, source.size), call, origin.key)) as pieces,
            await store_object_body(self._writer, pieces, source.size, expected, row, new, new_key, call) as stored,
        ):
            call = replace(self._commits.with_new_deadline(call), copy=True)
            build = partial(build_put_command, row, copy.key, new, stored, new_key, copy.condition, call)
            done = await self._commits.commit_with_stored_chunks(stored, build, call, commit_key)
        written = WriteResult.from_commit(target, done)
        # If the ETag differs, the result comes from an earlier attempt, whose source may have had different content.
        return replace(written, checksums=stored.checksums) if done.etag == stored.etag else written

    async def _requested_checksum(
        self, origin: UnlockedVersion, algorithm: ChecksumAlgorithm | None, call: Call
    ) -> Checksums:
        """Return the checksum that the request asks the copy to have, if any. The copy lists this checksum before the
        checksums of the source."""
        if algorithm is None:
            return {}
        version = origin.found.version
        if _has_full_object_checksum(version, algorithm):
            return {algorithm: version.checksums[algorithm]}
        digests = await self.compute_range_digests(origin.found, Span(0, version.size), (algorithm,), call)
        return {algorithm: Checksum(digests.values[algorithm])}


_LOOKUP_ERRORS = frozenset({"NoSuchBucket", "NoSuchKey", "NoSuchVersion", "PreconditionFailed"})
"""Error codes from looking up the source object of a copy that the copy's commit would also return, unless the source
has changed in between."""


def copy_may_share_source_chunks(
    source: Version, source_key: bytes | None, choice: EncryptionChoice | None, algorithm: ChecksumAlgorithm | None
) -> bool:
    """Return whether a copy may share the chunks of its source.

    It may if both are unencrypted, or if both use the same encryption mode and key and the copy needs no new checksum.
    """
    if source.encryption is None or choice is None:
        return source.encryption is None and choice is None
    if source.encryption.mode != choice.mode or not (algorithm is None or _has_full_object_checksum(source, algorithm)):
        return False
    if choice.mode == "customer":
        return source_key == choice.customer_key
    return source.encryption.key.name == key_name(choice.key_id)


def _has_full_object_checksum(version: Version, algorithm: ChecksumAlgorithm) -> bool:
    return algorithm in version.checksums and version.checksums[algorithm].type == "FULL_OBJECT"


type _ReplacedMetadata = tuple[str, dict[str, str], dict[str, str]] | None


def _replaced_metadata(
    source: Version, requested: _ReplacedMetadata, header_changes: dict[str, str | None]
) -> _ReplacedMetadata:
    """Return the content type, headers and user metadata of a copy, or None if they are the same as the source's."""
    content_type, headers, user_metadata = requested or (source.content_type, source.headers, source.user_metadata)
    kept = {name: value for name, value in (headers | header_changes).items() if value is not None}
    return requested if kept == headers else (content_type, kept, user_metadata)
