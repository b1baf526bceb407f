"""Writes one object version from a backup into a bucket of a running cluster.

* Chunks are stored unchanged, under the bucket's current scheme. So SSE-C objects are restored without their key.
* An object key is wrapped again, because its named key may have been rotated since the backup.
* An unencrypted version is encrypted during the restore if the bucket requires encryption.
* A version keeps its Object Lock settings, and does not get the default retention of the bucket.
"""

import hashlib
import os
import time
from collections import defaultdict
from contextlib import suppress
from itertools import batched

import trio
from msgspec.structs import replace

from api.client.s3_writes import unexpired_object_lock
from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.data.chunk_rows import IDS_PER_QUERY_MAX
from api.core.data.pending_chunks import RENEWALS_WHEN_FULL
from api.core.encryption.choice import EncryptionChoice, resolve_encryption
from api.core.encryption.cipher import ObjectKey, PartWriteAttempt, part_numbers_and_sizes
from api.core.kms.object_keys import ObjectKeys
from api.core.kms.service import KeyService
from api.host.backup.connection import BlockingClusterConnection
from api.host.backup.objects import BackupRunReader
from api.operator.admin.action import Admin
from api.operator.admin.chunk_files import ChunkContent, encode_chunk_files, store_chunk_files
from api.steward.cluster_keys import ReloadingSealer
from chunkd.protocol.chunk_format import compute_id_and_hashes
from cluster.errors import Corrupt, Refused, TrilithError, suppress_refused
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands.chunks import Ack, StoredChunk, StoredFragment
from metaraft.protocol.commands.locks import SetRetention
from metaraft.protocol.commands.objects import Condition, DeleteObject, PutObject
from metaraft.protocol.commands.uploads import AbortUpload, CompleteUpload, CreateUpload, PutPart
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.locks import Lock, Retention
from metaraft.protocol.model import (
    AssembledBody,
    Bucket,
    ChunkRef,
    DeleteMarker,
    ErasureCoded,
    Inline,
    Part,
    Parts,
    Scheme,
    Version,
    VersionSelector,
    scheme_for_part,
)
from metaraft.protocol.originals import OriginalAttributes, version_id
from metaraft.protocol.queries.objects import GetObject
from metaraft.protocol.results import ObjectDone
from metaraft.state.uploads import NONCE_BYTES

_OPERATOR = Principal("", "root", "backup")

_EXPIRED_RETENTION = Retention("GOVERNANCE", 0)
"""An already expired retention, which keeps a write from getting the bucket's default retention.

It protects nothing, so it can be removed after the write.
"""


class VersionWriter:
    """Writes versions of the backed-up bucket `source` into `bucket`. Thread-safe.

    If `bucket` has no Object Lock, `lost_locks` lists the revisions of the written versions that were locked in the
    backup.
    """

    def __init__(
        self, cluster: BlockingClusterConnection, saved: BackupRunReader, source: Bucket, bucket: Bucket
    ) -> None:
        config = cluster.admin.config
        self.lost_locks: list[int] = []
        self._cluster = cluster
        self._saved = saved
        self._bucket = bucket
        self.is_original_bucket = (source.name, source.owner) == (bucket.name, bucket.owner)
        self._classes = cluster.call(cluster.admin.read_space).classes
        self._keys = KeyService(cluster.client, ReloadingSealer(config.unresolved_path(config.identity.cluster_key)))

    def close(self) -> None:
        self._cluster.call(self._keys.aclose)

    def commit[R](self, command: Command[R]) -> R:
        """Commit a command, unless the bucket has been deleted and its name reused in the meantime."""

        async def send() -> R:
            deadline, buckets = self._cluster.admin.meta.deadline(), {self._bucket.name: self._bucket.bucket_id}
            return await self._cluster.client.commit(command, deadline=deadline, buckets=buckets)

        return self._cluster.call(send)

    def write(self, key: str, version: Version, original: OriginalAttributes, condition: Condition) -> ObjectDone:
        """Write one backed-up version under `key`, with the id and date in `original`, if `condition` holds.

        The errors of `BackupRunReader`, `store_chunk_files`, `KeyService` and the metadata commands propagate.
        """
        bucket, lock = self._bucket, version.lock or Lock()
        if bucket.lock is None or isinstance(version.body, DeleteMarker):
            done = self._write(key, replace(version, lock=None), original, condition)
            if unexpired_object_lock(lock, 1000 * time.time()) != Lock():
                self.lost_locks.append(done.revision)
            return done
        if bucket.lock.default is None or lock.retention is not None:
            return self._write(key, version, original, condition)
        done = self._write(key, replace(version, lock=Lock(_EXPIRED_RETENTION, lock.hold)), original, condition)
        self._remove_expired_retention(
            key, VersionSelector.from_version_id(version_id(done.revision, done.null, done.stored_id))
        )
        return done

    def finish_interrupted_write(self, key: str, which: VersionSelector) -> None:
        """Remove the placeholder retention `_EXPIRED_RETENTION` from a version, if an earlier command was killed before
        it could."""
        if self._bucket.lock is not None:
            with suppress_refused("NoSuchKey", "NoSuchVersion"):
                query = GetObject(self._bucket.name, key, with_holders=False, which=which)
                lock = self._cluster.call(self._cluster.admin.meta.read, query).version.lock
                if lock is not None and lock.retention == _EXPIRED_RETENTION:
                    self._remove_expired_retention(key, which)

    def _remove_expired_retention(self, key: str, which: VersionSelector) -> None:
        with suppress_refused("ObjectLocked"):  # a client has set a real retention in the meantime
            self.commit(SetRetention(self._bucket.name, key, None, which))

    def _write(self, key: str, version: Version, original: OriginalAttributes, condition: Condition) -> ObjectDone:
        bucket, body = self._bucket, version.body
        owner = version.owner if self.is_original_bucket else bucket.owner
        if isinstance(body, DeleteMarker):
            return self.commit(DeleteObject(bucket.name, key, condition, owner=owner, original=original))
        encryption, new_key = self._cluster.call(self._choose_encryption, key, version)
        defined = self._classes.get(version.storage_class.name) if version.storage_class else None
        scheme = defined.storage_class.scheme if defined else bucket.scheme
        command = PutObject(
            bucket.name,
            bucket.bucket_id,
            key,
            version.size,
            "" if version.has_given_etag else version.etag,
            version.content_type,
            body,
            headers=version.headers,
            user_metadata=version.user_metadata,
            checksums=version.checksums,
            owner=owner,
            condition=condition,
            tags=version.tags,
            acl=version.acl if self.is_original_bucket else None,
            lock=version.lock,
            encryption=encryption,
            storage_class=defined.storage_class.name if defined else "",
            original=original,
        )
        if isinstance(body, AssembledBody):
            return self._write_multipart(command, version, scheme, new_key)
        if isinstance(body, Parts):
            chunks = _PendingChunks(self._cluster, scheme_for_part(scheme, version.size))
            parts = tuple(
                self._store_part(number, part, chunks, new_key) for number, part in self._saved.parts(version)
            )
            command = replace(command, body=Parts(parts), chunks=chunks.stored_chunks_for_commit())
        elif new_key is not None:
            attempt = PartWriteAttempt(new_key, 1)
            data, md5 = (
                attempt.key.apply_keystream(0, body.data),
                hashlib.md5(body.data, usedforsecurity=False).digest(),
            )
            command = replace(command, body=Inline(data, attempt.finish(len(data), data, md5, {})[2]))
        return self.commit(command)

    async def _choose_encryption(self, key: str, version: Version) -> tuple[Encryption | None, ObjectKey | None]:
        """Return the encryption settings of the new version, and its object key if the content must still be
        encrypted."""
        call, old, body = Call(_OPERATOR, self._cluster.admin.meta.deadline(), ""), version.encryption, version.body
        if old is None:
            if (choice := resolve_encryption(None, self._bucket)) is None:
                return None, None
            keys = ObjectKeys(self._keys)
            # Use an encryption key that is not marked as hiding the object's digests (such as its MD5), so that the
            # restored version keeps its ETag.
            new = await keys.create_key(choice, (self._bucket.name, key), call, ObjectKey())
            sizes = [
                (number or position, size) for position, (number, size) in enumerate(part_numbers_and_sizes(body), 1)
            ]
            return new.encryption_for_object(sizes, {}), new.key
        if old.mode == "customer":
            resolve_encryption(EncryptionChoice(old.mode), self._bucket)  # only checks that the bucket allows SSE-C
            return old, None
        try:
            secret = await self._keys.unwrap(old, call)
        except Refused, Corrupt:
            secret = await trio.to_thread.run_sync(self._saved.keys.unwrap_object_key, old)
        call = Call(_OPERATOR, self._cluster.admin.meta.deadline(), "")
        return replace(old, key=await self._keys.wrap(old.mode, old.key.name, old.context, secret, call)), None

    def _write_multipart(
        self, put_command: PutObject, version: Version, scheme: Scheme, new_key: ObjectKey | None
    ) -> ObjectDone:
        """Write the object that the PutObject command `put_command` describes as a multipart upload."""
        bucket, key, encryption = put_command.bucket, put_command.key, put_command.encryption
        shared = {
            name: getattr(put_command, name) for name in CreateUpload.__struct_fields__ if hasattr(put_command, name)
        }
        upload_id = self.commit(CreateUpload(nonce=os.urandom(NONCE_BYTES), **shared)).upload.upload_id
        try:
            numbers = []
            for number, saved in self._saved.parts(version):
                chunks = _PendingChunks(self._cluster, scheme_for_part(scheme, saved.size))
                part = self._store_part(number, saved, chunks, new_key)
                self.commit(
                    PutPart(
                        bucket,
                        put_command.bucket_id,
                        key,
                        upload_id,
                        number,
                        part.md5.hex(),
                        part,
                        chunks.stored_chunks_for_commit(),
                    )
                )
                numbers.append(number)
            seals = (encryption.list_tag, encryption.checksums) if encryption else (b"", b"")
            described = (put_command.etag, put_command.checksums, put_command.condition, *seals, put_command.original)
            return self.commit(CompleteUpload(bucket, key, upload_id, len(numbers), tuple(numbers), *described))
        except BaseException:
            with suppress(TrilithError):  # if this abort fails, the steward aborts the upload later
                self.commit(AbortUpload(bucket, key, upload_id))
            raise

    def _store_part(self, number: int, part: Part, chunks: _PendingChunks, new_key: ObjectKey | None) -> Part:
        if new_key is None:
            for chunk_id in dict.fromkeys(ref.chunk_id for ref in part.chunks):
                chunks.store(self._saved.read_chunk(chunk_id))
            return replace(part, scheme=chunks.scheme)
        attempt, refs, offset = PartWriteAttempt(new_key, number), [], 0
        for ref in part.chunks:
            data = attempt.key.apply_keystream(offset, self._saved.read_plaintext(ref))
            chunks.store(content := ChunkContent(*compute_id_and_hashes(data), data))
            refs.append(ChunkRef(content.chunk_id, 0, len(data), len(data)))
            offset += len(data)
        seal = attempt.finish(part.size, refs, part.md5, part.checksums)[2]
        return Part(part.size, part.md5, tuple(refs), chunks.scheme, part.checksums, seal)


class _PendingChunks:
    """The chunks that were stored for one metadata command. As in a client's upload, their protection from garbage
    collection is renewed until the commit."""

    def __init__(self, cluster: BlockingClusterConnection, scheme: Scheme) -> None:
        self.scheme = scheme
        self._cluster = cluster
        self._files: dict[tuple[bytes, int], list[StoredChunk]] = {}  # keyed by chunk id and chunk size
        self._renewed_at = time.monotonic()

    def store(self, content: ChunkContent) -> None:
        admin, files = self._cluster.admin, (content.chunk_id, encode_chunk_files(self.scheme, content))
        space, timings = self._cluster.call(admin.nodes.space.read), admin.config.timings
        self._files[content.chunk_id, len(content.data)] = self._cluster.call(
            store_chunk_files, admin, space, self.scheme, files
        )
        if time.monotonic() - self._renewed_at > min(timings.renew_s, timings.horizon_full_s / RENEWALS_WHEN_FULL):
            self._cluster.call(self._renew_stored_chunks, admin)
            self._renewed_at = time.monotonic()

    def stored_chunks_for_commit(self) -> tuple[StoredChunk, ...]:
        if not isinstance(self.scheme, ErasureCoded):
            return tuple(files[0] for files in self._files.values())
        return tuple(
            StoredChunk(*chunk, (), tuple(StoredFragment(one.chunk_id, one.size, one.acks) for one in files))
            for chunk, files in self._files.items()
        )

    async def _renew_stored_chunks(self, admin: Admin) -> None:
        """Renew the garbage collection protection of the stored replicas and fragments, so that they are not deleted
        before the commit.

        If the renewal fails for a file, the disk's earlier acknowledgement of that file is used. The commit refuses an
        acknowledgement that is too old.
        """
        seen, held, renewed = (await admin.read_space()).revision, defaultdict[bytes, list[bytes]](list), set()
        for file in (file for files in self._files.values() for file in files):
            for ack in file.acks:
                held[ack.disk_id].append(file.chunk_id)
        for node in admin.nodes.responding_daemons():
            for ids in batched(held[node.disk_id], IDS_PER_QUERY_MAX, strict=False):
                with suppress(TrilithError):
                    found = await node.renew(ids, seen, deadline=admin.meta.deadline())
                    renewed |= {(node.disk_id, one) for one, is_there in zip(ids, found, strict=True) if is_there}
        for files in self._files.values():
            for position, file in enumerate(files):
                acks = (Ack(one.disk_id, seen) if (one.disk_id, file.chunk_id) in renewed else one for one in file.acks)
                files[position] = replace(file, acks=tuple(acks))
