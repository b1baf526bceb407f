"""Operations on objects: find, read, write, delete, and set tags, an ACL or a lock.

A write reads the bucket's row, stores the body and then commits once. Only the commit decides conditions. A request
that is certain to fail is refused before its body is read. The exception is a request with an idempotency key or an
imported version (`Call.original`), because it may repeat a write that has already succeeded.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import msgspec

from api.core.access.call import Call
from api.core.data.writer import StoredBody
from api.core.encryption.choice import EncryptionChoice, resolve_encryption
from api.core.kms.object_keys import NewObjectKey
from api.core.operations.copies import Copies
from api.core.operations.put_command import build_put_command, store_object_body
from api.core.operations.quotas import check_quota
from api.core.operations.values import DeleteResult, NewObject, WriteResult, committed_version_id
from api.runtime.http.conditions import (
    NO_CONDITION,
    add_failed_condition_header,
    failing_write_condition,
    precondition_failed,
)
from api.runtime.http.digests import ExpectedDigests
from api.runtime.http.messages import RequestBody
from api.runtime.http.version_ids import normalize_for_idempotency_key, selector_version_id, version_id_of
from cluster.errors import Refused, Unavailable
from cluster.limits import KIB
from metaraft.protocol.commands.locks import SetLegalHold, SetRetention
from metaraft.protocol.commands.named_keys import SetObjectKey
from metaraft.protocol.commands.objects import (
    Condition,
    DeleteObject,
    DeleteObjects,
    Deletion,
    SetAcl,
    SetTags,
)
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.iam.model import Acl
from metaraft.protocol.locks import Retention
from metaraft.protocol.model import Bucket, Version, VersionSelector
from metaraft.protocol.results import ObjectDone

DELETIONS_BYTES_MAX = 768 * KIB
"""The maximum encoded size of the deletions in one command, below the command limit of 1 MiB. Only long conditions,
tags or ACLs reach it."""


class Objects(Copies):
    """Operations on objects."""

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
    ) -> WriteResult:
        """Store a body as the current version of the key.

        Raises Refused (NoSuchBucket, PreconditionFailed, QuotaExceeded, BadDigest, IncompleteBody, EntityTooLarge) or
        Unavailable; after these errors nothing is visible. May also raise OutcomeUnknown.
        """
        row = await self._precheck_write(bucket, key, new.encryption, condition, call)
        await check_quota(self._meta, row, key, size, call)
        choice = resolve_encryption(new.encryption, row)
        if choice is not new.encryption:
            new = replace(new, encryption=choice)
        new_key = None if choice is None else await self._keys.create_key(choice, (bucket, key), call)
        async with await store_object_body(
            self._writer, aiter(body), size, expected, row, new, new_key, call
        ) as stored:
            self._commits.extend_deadline(call)
            done = await self._commit_put(row, key, new, stored, new_key, condition, call)
        if choice is not None:  # the commit's result lacks the values of encrypted checksums
            done = msgspec.structs.replace(done, checksums=stored.checksums)
        return WriteResult.from_commit(
            (bucket, key), done, encryption=self._keys.reported_encryption_for_choice(choice)
        )

    async def _precheck_write(
        self, bucket: str, key: str, requested: EncryptionChoice | None, condition: Condition, call: Call
    ) -> Bucket:
        """Return the bucket's row, or refuse a write that is certain to fail before its body is read."""
        if condition is NO_CONDITION or call.idempotency is not None or call.original is not None:
            return await self._buckets.find_for_write(bucket, call, requested)
        current: Version | None = None
        try:
            found = await self.find(bucket, key, call)
        except Refused as error:
            if error.code != "NoSuchKey":
                raise
            row = await self._buckets.find_for_write(bucket, call, requested)
        else:
            row, current = found.bucket, found.version
        failed = failing_write_condition(condition, None if current is None else (current.etag, current.created_ms))
        if failed is not None:
            raise precondition_failed(key, failed, missing=current is None)
        return row

    async def _commit_put(
        self,
        row: Bucket,
        key: str,
        new: NewObject,
        stored: StoredBody,
        new_key: NewObjectKey | None,
        condition: Condition,
        call: Call,
    ) -> ObjectDone:
        content: tuple[object, ...] = ()
        if call.idempotency is not None:
            digest = self._keys.idempotency_digest(stored.digests.blake3, None if new_key is None else new_key.key)
            content = (digest, new.description, condition, *new.idempotency_fields())
        while True:
            build = partial(build_put_command, row, key, new, stored, new_key, condition, call)
            commit_key = call.idempotency_key("PutObject", row.name, key, (row.bucket_id, *content))
            try:
                done = await self._commits.commit_with_stored_chunks(stored, build, call, commit_key)
            except Refused as error:
                if error.code != "NoSuchBucket":
                    raise
                self._buckets.invalidate_cached_bucket(row.name)
                fresh = await self._find_compatible_recreated_bucket(row, call)
                if fresh.bucket_id == row.bucket_id:
                    raise
                row = fresh
            else:
                return done

    async def _find_compatible_recreated_bucket(self, row: Bucket, call: Call) -> Bucket:
        """Return the bucket that currently has the name of `row`, after the bucket may have been recreated during an
        upload.

        Raises Unavailable (BucketReplaced) if its deduplication namespace, storage scheme, owner or encryption differs,
        because the body was stored for the old bucket's settings.
        """
        fresh = (await self._buckets.find_current_bucket_by_name(row.name, call)).bucket
        if any(getattr(fresh, name) != getattr(row, name) for name in ("space", "scheme", "owner", "encryption")):
            raise Unavailable(
                "BucketReplaced", f"the bucket {row.name!r} was deleted and recreated during the upload; try again"
            )
        # The recreated bucket has the same owner, so the earlier authorization still holds.
        if row.name in call.admitted:
            call.admitted[row.name], call.rows[row.name] = fresh.bucket_id, fresh
        return fresh

    async def delete(
        self,
        bucket: str,
        key: str,
        condition: Condition,
        call: Call,
        *,
        version: VersionSelector | None = None,
        bypass: bool = False,
    ) -> DeleteResult:
        """Delete the current version of a key, or permanently delete the specified `version`. A missing version is not
        an error.

        `bypass` overrides a retention in GOVERNANCE mode. Raises Refused (NoSuchBucket, PreconditionFailed,
        ObjectLocked).
        """
        # Set the flag that bypasses governance retention only if the bucket has object lock. In other buckets the flag
        # has no effect, and is no part of the idempotency key.
        bypass = bypass and await self._buckets.has_object_lock(bucket, call)
        content = (condition, normalize_for_idempotency_key(version), *[bypass] * bypass)
        done = await self._commits.commit(
            DeleteObject(bucket, key, condition, version, call.principal.name, bypass, call.replica, call.original),
            call,
            call.idempotency_key("DeleteObject", bucket, key, content),
        )
        shown = committed_version_id(done) if version is None else selector_version_id(version)
        return DeleteResult(shown, done.delete_marker, done.existed)

    async def delete_many(
        self, bucket: str, deletions: Sequence[Deletion | None], call: Call, request: object
    ) -> dict[int, DeleteResult | Refused] | None:
        """Commit several deletions in one command. Return their outcomes by index, or None if they must be authorized
        again.

        `request` is the client's request, which is the same in every attempt. A retry gets the outcomes of the first
        attempt. Deletions without an outcome must be made one by one by the caller: they were None in the first
        attempt, were too large, or their objects have changed since the authorization.

        Raises Refused (NoSuchBucket, CommandTooLarge).
        """
        if len(msgspec.msgpack.encode(deletions)) > DELETIONS_BYTES_MAX:
            # Still commit the empty command, so that a retry gets this result and skips the same deletions.
            deletions = ()
        command = DeleteObjects(bucket, tuple(deletions), call.principal.name)
        done = await self._commits.maybe_commit(
            command, call, call.idempotency_key("DeleteObjects", bucket, "", request)
        )
        if done is None:
            return None
        outcomes: dict[int, DeleteResult | Refused] = {}
        for number, failed in done.refused.items():
            outcomes[number] = add_failed_condition_header(Refused(failed.code, failed.message))
        for number, one in done.done.items():
            shown = None if done.versioning == "off" else version_id_of(one)
            outcomes[number] = DeleteResult(shown, one.delete_marker, one.existed)
        return outcomes

    def with_new_deadline(self, call: Call) -> Call:
        """Return a copy of the request's `Call` with an extended deadline, for the next step of a long request."""
        return self._commits.with_new_deadline(call)

    async def set_tags(
        self, bucket: str, key: str, tags: dict[str, str], call: Call, *, version: VersionSelector | None = None
    ) -> str | None:
        """Replace the tags of the current version, or of the specified `version`. Return the version id, or None if
        versioning is off.

        Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion; MethodNotAllowed for a delete marker).
        """
        command = SetTags(bucket=bucket, key=key, tags=tags, which=version, sender_version=_sender_version(call))
        return await self._commit_version_change(
            command, call, call.idempotency_key("SetTags", bucket, key, (tags, normalize_for_idempotency_key(version)))
        )

    async def set_acl(
        self, bucket: str, key: str, acl: Acl, call: Call, *, version: VersionSelector | None = None
    ) -> str | None:
        """Replace the ACL of the current version, or of the specified `version`. Returns and raises the same as
        `set_tags`."""
        command = SetAcl(bucket=bucket, key=key, acl=acl, which=version)
        return await self._commit_version_change(
            command, call, call.idempotency_key("SetAcl", bucket, key, (acl, normalize_for_idempotency_key(version)))
        )

    async def set_retention(
        self, name: ObjectName, retention: Retention | None, call: Call, *, bypass: bool
    ) -> str | None:
        """Replace or remove the retention of a version, and return the version id.

        Raises Refused (NoObjectLock, ObjectLocked), and the errors of `set_tags`.
        """
        await self._buckets.require_object_lock(name.bucket, call)
        command = SetRetention(name.bucket, name.key, retention, name.which, bypass, _sender_version(call))
        return await self._commit_version_change(
            command, call, call.idempotency_key("SetRetention", name.bucket, name.key, _idempotency_fields(command))
        )

    async def set_legal_hold(self, name: ObjectName, hold: bool, call: Call) -> str | None:
        """Set or remove the legal hold of a version, and return the version id. Raises Refused (NoObjectLock), and the
        errors of `set_tags`."""
        await self._buckets.require_object_lock(name.bucket, call)
        command = SetLegalHold(name.bucket, name.key, hold, name.which, _sender_version(call))
        return await self._commit_version_change(
            command, call, call.idempotency_key("SetLegalHold", name.bucket, name.key, _idempotency_fields(command))
        )

    async def change_named_key(self, name: ObjectName, key_id: str, call: Call, *, bucket_key: bool) -> str | None:
        """Rewrap the object key of an encrypted version with a different named key, and return the version id.

        Raises Refused (InvalidRequest, ObjectLocked), and the errors of `set_tags` and `KeyService`.
        """
        version = (await self.find(name.bucket, name.key, call, version=name.which)).version
        old, bucket_and_key = version.encryption, (name.bucket, name.key)
        if old is None or old.mode == "customer":
            raise Refused(
                "InvalidRequest", "the key can only be changed for an object that is encrypted with SSE-S3 or SSE-KMS"
            )
        key = await self._keys.unwrap_version_key(version, bucket_and_key, None, call)
        new = await self._keys.create_key(
            EncryptionChoice("kms", key_id, old.context, bucket_key), bucket_and_key, call, key
        )
        command = SetObjectKey(name.bucket, name.key, old.key, new.encryption.key, bucket_key, name.which)
        commit_key = call.idempotency_key(
            "SetObjectKey", name.bucket, name.key, (key_id, bucket_key, normalize_for_idempotency_key(name.which))
        )
        return await self._commit_version_change(command, call, commit_key)

    async def _commit_version_change(
        self,
        command: SetTags | SetAcl | SetRetention | SetLegalHold | SetObjectKey,
        call: Call,
        commit_key: bytes | None,
    ) -> str | None:
        version = command.which
        try:
            done = await self._commits.commit(command, call, commit_key)
        except Refused as error:
            if error.code != "VersionIsDeleteMarker":
                raise
            detail = {"delete_marker": "true"} | (
                {} if version is None else {"version_id": selector_version_id(version)}
            )
            raise Refused("MethodNotAllowed", "a delete marker has no tags, ACL or lock", detail=detail) from error
        return committed_version_id(done)


def _sender_version(call: Call) -> str:
    return "" if call.replica is None else f"{call.replica.revision:016x}"


def _idempotency_fields(command: SetRetention | SetLegalHold) -> dict[str, object]:
    """Return the fields of a retention or legal hold command that make up its idempotency key."""
    fields = msgspec.to_builtins(normalize_for_idempotency_key(command))
    return {name: value for name, value in fields.items() if name != "sender_version"}
