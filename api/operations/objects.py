"""Operations on objects: find, read, write, copy, delete, and set tags, an ACL or a lock.

A write reads the bucket's row, stores the body and then commits once. Only the commit decides conditions. A request
that is certain to fail is refused before its body is read. A request with a client's idempotency key is the exception,
because the log may hold the result of its first attempt.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import msgspec

from api.access.call import Call
from api.data.reader import Reader
from api.data.writer import Stored, Writer
from api.http.conditions import NO_CONDITION, precondition_failed, with_header, write_must_fail
from api.http.digests import ExpectedDigests
from api.http.messages import RequestBody
from api.http.ranges import Span
from api.http.version_ids import version_id, which_id
from api.operations.buckets import Buckets
from api.operations.commits import Commits
from api.operations.object_reads import Reads
from api.operations.quotas import check_room
from api.operations.values import Changes, Deleted, Description, NewObject, Source, Written, done_version, shown_version
from cluster.errors import Refused, Unavailable
from cluster.limits import KIB
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.locks import SetLegalHold, SetRetention
from metaraft.protocol.commands.objects import (
    Condition,
    CopyObject,
    DeleteObject,
    DeleteObjects,
    Deletion,
    PutObject,
    SetAcl,
    SetTags,
)
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Retention
from metaraft.protocol.model import Bucket, Checksum, ChecksumAlgorithm, Version, Which
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.results import ObjectDone

UNREAD = 0
"""A revision that no version has.

A copy names it as the source's revision when the source was not found, so that the commit refuses a source that has
appeared since.
"""

DELETIONS_BYTES_MAX = 768 * KIB
"""Size of the deletions in one command. Only long conditions, tags or ACLs reach it (chosen: below 1 MiB)."""


class Objects(Reads):
    """Operations on objects."""

    def __init__(self, meta: Metadata, buckets: Buckets, writer: Writer, reader: Reader, commits: Commits) -> None:
        super().__init__(meta, reader)
        self._buckets = buckets
        self._writer = writer
        self._commits = commits

    async def put(
        self,
        bucket: str,
        key: str,
        new: NewObject,
        body: RequestBody,
        *,
        size: int | None,
        expected: ExpectedDigests,
        condition: Condition,
        call: Call,
    ) -> Written:
        """Store a body as the current version of the key.

        Raises Refused (NoSuchBucket, PreconditionFailed, QuotaExceeded, BadDigest, IncompleteBody, EntityTooLarge) or
        Unavailable; after these errors nothing is visible. May also raise OutcomeUnknown.
        """
        row = await self._admit(bucket, key, condition, call)
        await check_room(self._meta, row, key, size, call)
        async with self._writer.store(
            aiter(body), bucket=row, size=size, expected=expected, trace_id=call.trace_id
        ) as stored:
            done = await self._commit(row, key, new, stored, condition, self._commits.renewed(call))
            return Written.of((bucket, key), done)

    async def _admit(self, bucket: str, key: str, condition: Condition, call: Call) -> Bucket:
        """Return the bucket's row, or refuse a write that is certain to fail before its body is read."""
        if condition is NO_CONDITION or call.idempotency is not None:
            return await self._buckets.for_writing(bucket, call)
        current: Version | None = None
        try:
            found = await self.find(bucket, key, call)
        except Refused as error:
            if error.code != "NoSuchKey":
                raise
            row = await self._buckets.for_writing(bucket, call)
        else:
            row, current = found.bucket, found.version
        failed = write_must_fail(condition, None if current is None else (current.etag, current.created_ms))
        if failed is not None:
            raise precondition_failed(key, failed, missing=current is None)
        return row

    async def _commit(
        self, row: Bucket, key: str, new: NewObject, stored: Stored, condition: Condition, call: Call
    ) -> ObjectDone:
        while True:
            content = (row.bucket_id, stored.digests.blake3, new.description, condition, *new.key_suffix())
            build = partial(_put_command, row, key, new, stored, condition, call)
            commit_key = call.commit_key("PutObject", row.name, key, content)
            try:
                done = await self._commits.commit_stored(stored, build, call, commit_key)
            except Refused as error:
                if error.code != "NoSuchBucket":
                    raise
                self._buckets.forget(row.name)
                fresh = await self._same_place(row, call)
                if fresh.bucket_id == row.bucket_id:
                    raise
                row = fresh
            else:
                return done

    async def _same_place(self, row: Bucket, call: Call) -> Bucket:
        """The bucket that has this name now. Raises Unavailable unless its owner, space and scheme are unchanged."""
        fresh = (await self._buckets.now(row.name, call)).bucket
        if (fresh.space, fresh.scheme, fresh.owner) != (row.space, row.scheme, row.owner):
            raise Unavailable("BucketReplaced", f"bucket {row.name!r} was created again during the upload; try again")
        if row.name in call.admitted:
            call.admit(fresh)  # the owner is the same, so the authorization still holds
        return fresh

    async def copy(
        self,
        source: Source,
        target: tuple[str, str],
        new: NewObject[Changes],
        *,
        source_condition: Condition,
        condition: Condition,
        call: Call,
        algorithm: ChecksumAlgorithm | None = None,
        require_tags: Callable[[Mapping[str, str]], Awaitable[None]] | None = None,
    ) -> Written:
        """Write a new version of `target` (bucket, key) that references the chunks of `source`. If these chunks would
        not survive the loss of a zone, and the target's bucket has several copies, the bytes are stored anew.

        `algorithm` names a full-object checksum for the copy; the content is read if the source lacks that checksum.
        `require_tags` authorizes the tags that are copied. Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion,
        PreconditionFailed), Unavailable (SourceChanged if the source changed during each attempt).
        """
        metadata, tags, own = new.description.metadata, new.description.tags, new.description.headers
        requested = None if metadata is None else (metadata.content_type, metadata.headers, metadata.user_metadata)
        content = (source, requested, tags, source_condition, condition, algorithm, own, *new.key_suffix())
        commit_key = call.commit_key("CopyObject", *target, content)
        anew = False
        while True:
            renewed = self._commits.renewed(call)
            found, refused = await self._source_of_copy(
                source, source_condition, renewed, with_holders=anew or algorithm is not None
            )
            if found is not None and tags is None and require_tags is not None:
                await require_tags(found.version.tags)
            checksums = {} if found is None else await self._checksums(found, algorithm, renewed)
            command = CopyObject(
                source_bucket=source.bucket,
                source_key=source.key,
                bucket=target[0],
                key=target[1],
                owner=call.owner_in(target[0]),
                source_condition=source_condition,
                condition=condition,
                replace=requested if found is None else _replaced(found.version, requested, own),
                source_which=source.version,
                source_revision=UNREAD if found is None else found.version.revision,
                replace_tags=tags,
                checksums=checksums,
                acl=new.acl,
                lock=new.lock,
            )
            try:
                if anew and found is not None:
                    done = await self._copy_bytes(found, command, call, call.commit_key("CopyBytes", *target, content))
                else:
                    done = await self._commits.commit(command, self._commits.renewed(renewed), commit_key)
            except Unavailable as error:
                if error.code != "SourceChanged" or self._commits.is_over(call):
                    raise
            except Refused as error:
                if refused is not None and error.code in (refused.code, "NotDurable"):
                    raise refused from error  # the lookup's message also names the condition and the source
                if error.code != "NotDurable":
                    raise
                anew = True
            else:
                source_id = None if found is None else shown_version(found.bucket, found.version)
                return Written.of(target, done, source_id)

    async def _copy_bytes(
        self, found: ObjectFound, copy: CopyObject, call: Call, commit_key: bytes | None
    ) -> ObjectDone:
        """Make the copy that a command describes, with chunks of its own. Raises the errors of `put`."""
        source, call = found.version, self._commits.renewed(call)
        row = await self._buckets.for_writing(copy.bucket, call)
        described = copy.replace or (source.content_type, source.headers, source.user_metadata)
        tags = source.tags if copy.replace_tags is None else copy.replace_tags
        new = NewObject(Description(*described, tags), copy.acl, copy.lock)
        expected = ExpectedDigests(algorithms=tuple(copy.checksums | source.checksums))
        content = self.content(found, Span(0, source.size), call)
        assert not isinstance(content, bytes), "only a body in chunks can lack replicas"
        async with (
            content() as pieces,
            self._writer.store(
                pieces, bucket=row, size=source.size, expected=expected, trace_id=call.trace_id
            ) as stored,
        ):
            call = self._commits.renewed(call)
            build = partial(_put_command, row, copy.key, new, stored, copy.condition, call)
            return await self._commits.commit_stored(stored, build, call, commit_key)

    async def _source_of_copy(
        self, source: Source, condition: Condition, call: Call, *, with_holders: bool
    ) -> tuple[ObjectFound | None, Refused | None]:
        """Find the source. A refusal is returned instead of raised if an earlier attempt may have succeeded."""
        try:
            return await self.source(source, condition, call, with_holders=with_holders), None
        except Refused as error:
            if call.idempotency is None:
                raise
            return None, error

    async def _checksums(
        self, found: ObjectFound, algorithm: ChecksumAlgorithm | None, call: Call
    ) -> dict[ChecksumAlgorithm, Checksum]:
        """The requested checksum of the copy, if any. The copy lists it before the checksums of the source."""
        if algorithm is None:
            return {}
        known = found.version.checksums.get(algorithm)
        if known is not None and known.type == "FULL_OBJECT":
            return {algorithm: known}
        digests = await self.digest(found, Span(0, found.version.size), (algorithm,), call)
        return {algorithm: Checksum(digests.values[algorithm])}

    async def delete(
        self,
        bucket: str,
        key: str,
        condition: Condition,
        call: Call,
        *,
        version: Which | None = None,
        bypass: bool = False,
    ) -> Deleted:
        """Delete the current version, or permanently the one named. A missing version is no error.

        `bypass` overrides a retention of the mode GOVERNANCE. Raises Refused (NoSuchBucket, PreconditionFailed,
        ObjectLocked).
        """
        # A bucket without object lock needs no bypass, and its cluster may be below the level that has one.
        bypass = bypass and await self._buckets.has_lock(bucket, call)
        content = (condition, version, bypass) if bypass else (condition, version)
        done = await self._commits.commit(
            DeleteObject(bucket, key, condition, version, call.principal.name, bypass, call.replica),
            call,
            call.commit_key("DeleteObject", bucket, key, content),
        )
        shown = done_version(done) if version is None else which_id(version)
        return Deleted(shown, done.delete_marker, done.existed)

    async def delete_many(
        self, bucket: str, deletions: Sequence[Deletion | None], call: Call, request: object
    ) -> dict[int, Deleted | Refused] | None:
        """Commit deletions in one command. Returns their outcomes by number, or None if they must be authorized again.

        `request` is what the client asked for, which is equal in each attempt. A retry gets the outcomes of the first
        attempt. The caller deletes those without an outcome one by one: they were None in that attempt, or too large,
        or their objects have changed since the authorization.

        Raises Refused (NoSuchBucket, LevelTooLow, CommandTooLarge).
        """
        if len(msgspec.msgpack.encode(deletions)) > DELETIONS_BYTES_MAX:
            deletions = ()  # the command is still needed, so that a retry leaves out the same deletions
        command = DeleteObjects(bucket, tuple(deletions), call.principal.name)
        done = await self._commits.maybe_commit(command, call, call.commit_key("DeleteObjects", bucket, "", request))
        if done is None:
            return None
        outcomes: dict[int, Deleted | Refused] = {}
        for number, failed in done.refused.items():
            outcomes[number] = with_header(Refused(failed.code, failed.message))
        for number, one in done.done.items():
            shown = None if done.versioning == "off" else version_id(one.revision, one.null)
            outcomes[number] = Deleted(shown, one.delete_marker, one.existed)
        return outcomes

    def renewed(self, call: Call) -> Call:
        """The same call with time for a further step of a long request."""
        return self._commits.renewed(call)

    async def set_tags(
        self, bucket: str, key: str, tags: dict[str, str], call: Call, *, version: Which | None = None
    ) -> str | None:
        """Replace the tags of the current version, or of the one named. Returns its id, if the bucket has versions.

        Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion; MethodNotAllowed for a delete marker).
        """
        command = SetTags(bucket=bucket, key=key, tags=tags, which=version)
        return await self._set(command, call, call.commit_key("SetTags", bucket, key, (tags, version)))

    async def set_acl(self, bucket: str, key: str, acl: Acl, call: Call, *, version: Which | None = None) -> str | None:
        """Replace the ACL of the current version, or of the one named. Result and errors as `set_tags`."""
        command = SetAcl(bucket=bucket, key=key, acl=acl, which=version)
        return await self._set(command, call, call.commit_key("SetAcl", bucket, key, (acl, version)))

    async def set_retention(
        self, name: ObjectName, retention: Retention | None, call: Call, *, bypass: bool
    ) -> str | None:
        """Replace or remove a retention. Result and errors as `set_tags`, and NoObjectLock, ObjectLocked."""
        await self._buckets.require_lock(name.bucket, call)
        command = SetRetention(name.bucket, name.key, retention, name.which, bypass)
        return await self._set(command, call, call.commit_key("SetRetention", name.bucket, name.key, command))

    async def set_hold(self, name: ObjectName, hold: bool, call: Call) -> str | None:
        """Set or lift a legal hold. Result and errors as `set_tags`, and NoObjectLock."""
        await self._buckets.require_lock(name.bucket, call)
        command = SetLegalHold(name.bucket, name.key, hold, name.which)
        return await self._set(command, call, call.commit_key("SetLegalHold", name.bucket, name.key, command))

    async def _set(
        self, command: SetTags | SetAcl | SetRetention | SetLegalHold, call: Call, commit_key: bytes | None
    ) -> str | None:
        version = command.which
        try:
            done = await self._commits.commit(command, call, commit_key)
        except Refused as error:
            if error.code != "VersionIsDeleteMarker":
                raise
            detail = {"delete_marker": "true"} | ({} if version is None else {"version_id": which_id(version)})
            raise Refused("MethodNotAllowed", "a delete marker has no tags, ACL or lock", detail=detail) from error
        return done_version(done)


type _Replaced = tuple[str, dict[str, str], dict[str, str]] | None


def _replaced(source: Version, requested: _Replaced, own: dict[str, str | None]) -> _Replaced:
    """Content type, headers and user metadata of a copy; None if they are those of the source."""
    content_type, headers, user_metadata = requested or (source.content_type, source.headers, source.user_metadata)
    kept = {name: value for name, value in (headers | own).items() if value is not None}
    return requested if kept == headers else (content_type, kept, user_metadata)


def _put_command(row: Bucket, key: str, new: NewObject, stored: Stored, condition: Condition, call: Call) -> PutObject:
    description = new.description
    return PutObject(
        bucket=row.name,
        bucket_id=row.bucket_id,
        key=key,
        size=stored.size,
        etag=stored.etag,
        content_type=description.content_type,
        body=stored.body,
        chunks=stored.chunks(),
        headers=description.headers,
        user_metadata=description.user_metadata,
        checksums=stored.checksums,
        owner=call.owner_in(row.name),
        condition=condition,
        tags=description.tags,
        acl=new.acl,
        lock=new.lock,
        origin=call.replica,
    )
