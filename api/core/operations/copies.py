"""Copies entire objects.

A copy references the chunks of its source where it can. It stores the bytes again if those chunks would not survive the
loss of a zone, or if it is encrypted differently from its source. Otherwise the source's key could decrypt the copy
forever, and a readable MD5 could reveal a hidden MD5.
"""

from collections.abc import Awaitable, Callable, Mapping
from copy import replace
from functools import partial

import msgspec

from api.core.access.call import Call
from api.core.data.reader import Reader
from api.core.data.writer import Writer
from api.core.encryption.choice import Choice, chosen
from api.core.encryption.cipher import Checksums, has_sealed
from api.core.kms.names import key_name
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.buckets import Buckets
from api.core.operations.commits import Commits
from api.core.operations.object_reads import Reads, opened
from api.core.operations.put_command import put_command, storing
from api.core.operations.values import Changes, Description, NewObject, ObjectToCopy, Unlocked, Written, shown_version
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.ranges import Span
from api.runtime.http.version_ids import in_commit_key, which_id
from cluster.errors import Refused, Unavailable
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.objects import Condition, CopyObject
from metaraft.protocol.model import Checksum, ChecksumAlgorithm, Version

UNREAD = 0
"""A placeholder revision that no version has.

If the source could not be read, the copy command uses it as the source's revision, so that the commit refuses any
source.
"""


class Copies(Reads):
    """Adds the copy operation to the object reads."""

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
        new: NewObject[Changes],
        *,
        source_condition: Condition,
        condition: Condition,
        call: Call,
        algorithm: ChecksumAlgorithm | None = None,
        require_tags: Callable[[Mapping[str, str]], Awaitable[None]] | None = None,
        source_key: bytes | None = None,
    ) -> Written:
        """Write a new version of `target` (bucket, key) with the content of `source`.

        `source_key` is the SSE-C key of the source. The encryption of the copy follows `new` or the target bucket,
        regardless of the source's encryption. `algorithm` selects a full-object checksum for the copy; the content is
        read if the source lacks that checksum. `require_tags` authorizes the tags that are copied.

        Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion, PreconditionFailed), and Unavailable (SourceChanged) if
        the source changed during every attempt.
        """
        choice = chosen(new.encryption, await self._buckets.for_writing(target[0], call, new.encryption))
        await self._writer.class_scheme(new.storage_class)
        new = replace(new, encryption=choice)
        metadata, tags, own = new.description.metadata, new.description.tags, new.description.headers
        requested = None if metadata is None else (metadata.content_type, metadata.headers, metadata.user_metadata)
        content = (
            in_commit_key(source),
            requested,
            tags,
            source_condition,
            condition,
            algorithm,
            own,
            *new.key_suffix(),
        )
        is_durable = True
        while True:
            renewed = self._commits.renewed(call)
            reads = not is_durable or any((algorithm, choice, source_key))
            origin, refused = await self._origin(source, source_key, source_condition, renewed, with_holders=reads)
            version = None if origin is None else origin.found.version
            if version is not None and tags is None and require_tags is not None:
                await require_tags(version.tags)
            command = CopyObject(
                source_bucket=source.bucket,
                source_key=source.key,
                bucket=target[0],
                key=target[1],
                owner=call.owner_in(target[0]),
                source_condition=source_condition,
                condition=condition,
                replace=requested if version is None else _replaced(version, requested, own),
                source_which=source.version,
                source_revision=UNREAD if version is None else version.revision,
                replace_tags=tags,
                acl=new.acl,
                lock=new.lock,
                storage_class=new.storage_class,
            )
            commit_key = call.commit_key("CopyObject" if is_durable else "CopyBytes", *target, content)
            try:
                if origin is None:
                    done = await self._commits.commit(command, self._commits.renewed(renewed), commit_key)
                    written = Written.of(target, done, encryption=self._keys.shown_for(choice))
                    named = None if source.version is None else which_id(source.version)
                    return replace(written, source_version_id=named)
                shares = is_durable and may_share(origin.found.version, source_key, choice, algorithm)
                copy = self._share_chunks if shares else self._copy_bytes
                written = await copy(origin, command, choice, algorithm, renewed, commit_key)
            except Unavailable as error:
                if error.code == "SourceChanged" and refused is not None and refused.code not in _OF_LOOKUP:
                    raise refused from error
                if error.code != "SourceChanged" or self._commits.is_over(call):
                    raise
            except Refused as error:
                if refused is not None and error.code in (refused.code, "NotDurable"):
                    # Prefer the lookup's error, whose message includes the condition and the source.
                    raise refused from error
                if error.code != "NotDurable":
                    raise
                is_durable = False
            else:
                # A retry gets the result of the first attempt, which does not identify its source. The source may have
                # changed since then.
                found = origin.found.version
                is_source = found.revision < written.revision and found.size == written.size
                is_source &= not shares or found.etag == written.etag
                source_id = shown_version(origin.found.bucket, found) if is_source else None
                return replace(written, source_version_id=source_id, encryption=self._keys.shown_for(choice))

    async def _origin(
        self, source: ObjectToCopy, source_key: bytes | None, condition: Condition, call: Call, *, with_holders: bool
    ) -> tuple[Unlocked | None, Refused | None]:
        """Find the source of a copy and decrypt its object key.

        If the call has an idempotency key, a refusal is returned instead of raised. An earlier attempt may have
        succeeded, and may even have replaced the source.
        """
        try:
            found = await self.source(source, condition, call, with_holders=with_holders)
            if found.version.encryption is not None and not with_holders:
                found = await self.source(source, condition, call, with_holders=True)
            return await self.unlock(found, source.key, source_key, call), None
        except Refused as error:
            if call.idempotency is None:
                raise
            return None, error

    async def _share_chunks(
        self,
        origin: Unlocked,
        copy: CopyObject,
        choice: Choice | None,
        algorithm: ChecksumAlgorithm | None,
        call: Call,
        commit_key: bytes | None,
    ) -> Written:
        """Commit a copy that shares the chunks and the object key of its source."""
        source, target = origin.found.version, (copy.bucket, copy.key)
        checksums = await self._checksums(origin, algorithm, call)
        copy = msgspec.structs.replace(copy, checksums=checksums)
        if choice is not None:
            assert origin.key is not None
            encryption = await self._keys.shared(source, origin.key, choice, target, call)
            shown = origin.key.shown_checksums(checksums) if encryption.checksums else checksums
            copy = msgspec.structs.replace(copy, checksums=shown, encryption=encryption)
        done = await self._commits.commit(copy, self._commits.renewed(call), commit_key)
        written = Written.of(target, done)
        if has_sealed(done.checksums) and done.etag == source.etag:
            return replace(written, checksums=checksums | source.checksums)
        return written

    async def _copy_bytes(
        self,
        origin: Unlocked,
        copy: CopyObject,
        choice: Choice | None,
        algorithm: ChecksumAlgorithm | None,
        call: Call,
        commit_key: bytes | None,
    ) -> Written:
        """Make a copy by reading the source and storing its bytes again, with new chunks and keys. Raises the errors of
        `Objects.put`."""
        source, target, call = origin.found.version, (copy.bucket, copy.key), self._commits.renewed(call)
        row = await self._buckets.for_writing(copy.bucket, call)
        described = copy.replace or (source.content_type, source.headers, source.user_metadata)
        tags = source.tags if copy.replace_tags is None else copy.replace_tags
        new = NewObject(Description(*described, tags), copy.acl, copy.lock, storage_class=copy.storage_class)
        algorithms = (*source.checksums,) if algorithm is None else (algorithm, *source.checksums)
        expected = ExpectedDigests(algorithms=algorithms or ("CRC64NVME",))
        new_key = None if choice is None else await self._keys.new(choice, target, call)
        async with (
            opened(self.content(origin.found, Span(0, source.size), call, origin.key)) as pieces,
            await storing(self._writer, pieces, source.size, expected, row, new, new_key, call) as stored,
        ):
            call = replace(self._commits.renewed(call), copy=True)
            build = partial(put_command, row, copy.key, new, stored, new_key, copy.condition, call)
            done = await self._commits.commit_stored(stored, build, call, commit_key)
        written = Written.of(target, done)
        # If the ETag differs, the result comes from an earlier attempt, whose source may have had different content.
        return replace(written, checksums=stored.checksums) if done.etag == stored.etag else written

    async def _checksums(self, origin: Unlocked, algorithm: ChecksumAlgorithm | None, call: Call) -> Checksums:
        """Return the checksum that the request asks the copy to have, if any. The copy lists this checksum before the
        checksums of the source."""
        if algorithm is None:
            return {}
        version = origin.found.version
        if _has_checksum(version, algorithm):
            return {algorithm: version.checksums[algorithm]}
        digests = await self.digest(origin.found, Span(0, version.size), (algorithm,), call)
        return {algorithm: Checksum(digests.values[algorithm])}


_OF_LOOKUP = frozenset({"NoSuchBucket", "NoSuchKey", "NoSuchVersion", "PreconditionFailed"})
"""Error codes of the source lookup that the commit also returns, unless the source has changed in between."""


def may_share(
    source: Version, source_key: bytes | None, choice: Choice | None, algorithm: ChecksumAlgorithm | None
) -> bool:
    """Return whether a copy may share the chunks of its source.

    It may if both are unencrypted, or if both use the same encryption mode and key and the copy needs no new checksum.
    """
    if source.encryption is None or choice is None:
        return source.encryption is None and choice is None
    if source.encryption.mode != choice.mode or not (algorithm is None or _has_checksum(source, algorithm)):
        return False
    if choice.mode == "customer":
        return source_key == choice.customer_key
    return source.encryption.key.name == key_name(choice.key_id)


def _has_checksum(version: Version, algorithm: ChecksumAlgorithm) -> bool:
    return algorithm in version.checksums and version.checksums[algorithm].type == "FULL_OBJECT"


type _Replaced = tuple[str, dict[str, str], dict[str, str]] | None


def _replaced(source: Version, requested: _Replaced, own: dict[str, str | None]) -> _Replaced:
    """Return the content type, headers and user metadata of a copy, or None if they are the same as the source's."""
    content_type, headers, user_metadata = requested or (source.content_type, source.headers, source.user_metadata)
    kept = {name: value for name, value in (headers | own).items() if value is not None}
    return requested if kept == headers else (content_type, kept, user_metadata)
