"""Rewrites one queued version: stages its parts one after the other as a draft, and then swaps the draft in.

* A part that only changes its scheme is stored chunk by chunk, and needs no key. A part that already has the right
  scheme is staged without moving any data.
* A part that is to be encrypted, compressed or decompressed gets new chunks. They are staged in batches once the part
  is complete, because one seal covers them all. An encrypted version keeps its object key.
* A draft of an earlier attempt is continued after its last complete part, if its chunks are still on the disks. They
  may be missing after the metadata was restored from a backup.

A change of the scheme keeps the chunk ids, so copies of an object still share their chunks. After an encryption or a
change of the compression, each copy has its own.
"""

import hashlib
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import batched

from msgspec.structs import replace

from api.core.data.pending_chunks import PendingChunks
from api.core.encryption.cipher import ObjectKey, PartWriteAttempt
from api.core.kms.object_keys import NewObjectKey
from api.steward.rewrites.content import RewriteContent
from api.steward.rewrites.free_space import RewriteAdmission
from cluster.errors import Corrupt, Refused, Unavailable
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.rewrites import ATTEMPT_ID_BYTES, Rewrite, StagePart, staged_references_max
from metaraft.protocol.model import AssembledBody, Bucket, ChunkRef, Inline, Part, Parts, Version
from metaraft.protocol.queries.named_keys import GetNamedKey
from metaraft.protocol.queries.objects import GetParts
from metaraft.protocol.queries.rewrites import GetQueuedVersion, ListedRewrite
from metaraft.protocol.rewrites import RewriteDraft, locked_unencrypted_message, part_sizes, target_storage_format

type _Visit = Callable[[int, Part], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Rewriter:
    """Rewrites object versions for the steward with this `epoch`. Its methods raise the errors of the metadata
    client."""

    meta: MetaCalls
    content: RewriteContent
    admission: RewriteAdmission
    epoch: int

    async def rewrite(self, bucket: str, listed: ListedRewrite) -> None:
        """Rewrite one queued version of an object.

        Raises Refused (NotQueued) if the version does not need this rewrite any more, and the errors of
        `RewriteContent` and `RewriteAdmission`.
        """
        found = await self.meta.read(GetQueuedVersion(bucket, listed.key, listed.revision))
        # The queued target format must still match the bucket's settings, because the writer compresses by these
        # settings.
        if target_storage_format(found.bucket, found.version) != listed.queued.goal:
            raise Refused(
                "NotQueued", "the bucket's settings have changed since the object version was queued for a rewrite"
            )
        await _RewriteAttempt(self, found.bucket, found.version, listed).run()


class _RewriteAttempt:
    """One attempt to rewrite one object version."""

    def __init__(self, rewriter: Rewriter, bucket: Bucket, version: Version, listed: ListedRewrite) -> None:
        self._rewriter = rewriter
        self._content = rewriter.content
        self._bucket = bucket
        self._version = version
        self._listed = listed
        self._goal = listed.queued.goal
        self._name = os.urandom(ATTEMPT_ID_BYTES)
        self._key: NewObjectKey | None = None
        self._object_key: ObjectKey | None = None

    async def run(self) -> None:
        version, draft, sizes = self._version, self._listed.queued.draft, part_sizes(self._version.body)
        if self._goal.encrypt:
            await self._refuse_vault_key_if_locked()
            drafted = None if draft is None else draft.encryption
            self._key, is_kept = await self._content.new_object_key(self._bucket, self._listed.key, drafted)
            self._object_key, draft = self._key.key, draft if is_kept else None
        elif self._goal.needs_new_chunks and version.encryption is not None:
            self._object_key = await self._content.unwrap_object_key(self._bucket, self._listed.key, version)
        left = [number for number, _ in sizes]
        if draft is not None and await self._are_staged_parts_readable(draft, left[: draft.parts]):
            self._name, left = draft.attempt, left[draft.parts :]
        if isinstance(version.body, Inline):
            await self._commit_rewritten_content(((1, version.size),), self._encrypt_inline_body(version.body))
            return
        if left:
            left_bytes = sum(size for _, size in sizes[-len(left) :])
            await self._rewriter.admission.check_capacity(self._goal.scheme_for_size(version.size), left_bytes)
        for number, part in enumerate(version.body.parts, 1) if isinstance(version.body, Parts) else ():
            if number in left:
                await self._stage_part(number, part)
        if isinstance(version.body, AssembledBody):
            await self._for_each_part(version.body.upload_id, left, self._stage_part)
        # Check the disks' capacity again, because disks may have failed during the rewrite.
        await self._rewriter.admission.check_capacity(self._goal.scheme_for_size(version.size), 0)
        await self._commit_rewritten_content(sizes, None)

    async def _refuse_vault_key_if_locked(self) -> None:
        """Refuse to encrypt a locked version with a key that is stored in Vault.

        Raises Refused (ObjectLocked) before any data is moved. The command `Rewrite` also checks this, by the cluster's
        clock.
        """
        lock, default = self._version.lock, self._bucket.encryption
        if lock is None or default is None or default.protection_level < 2:
            return
        if lock.hold or (lock.retention is not None and lock.retention.until_ms > time.time() * 1000):
            key = (await self._rewriter.meta.read(GetNamedKey(default.key_name))).key
            if key is not None and key.vault is not None:
                raise Refused("ObjectLocked", locked_unencrypted_message(key.name))

    async def _for_each_part(self, upload_id: bytes, numbers: Sequence[int], visit: _Visit) -> None:
        """Call `visit` for each of the numbered parts of a multipart upload, in order."""
        while numbers:
            query = GetParts(upload_id, tuple(numbers[:LIST_LIMIT_MAX]), with_holders=False)
            parts = (await self._rewriter.meta.read(query)).parts
            for one in parts:
                await visit(one.head.number, one.head.with_chunks(one.chunks))
            numbers = numbers[len(parts) :]

    async def _are_staged_parts_readable(self, draft: RewriteDraft, numbers: Sequence[int]) -> bool:
        """Return whether the chunks of the parts that an earlier attempt has finished rewriting (`draft`) can still be
        read."""

        async def probe(_number: int, part: Part) -> None:
            for ref in part.chunks:
                await self._content.probe(self._bucket, part.scheme, ref)

        try:
            await self._for_each_part(draft.upload_id, numbers, probe)
        except Corrupt:
            return False
        return True

    # ---- staging

    async def _stage_part(self, number: int, source: Part) -> None:
        scheme, listed, admission = self._goal.scheme_for_size(source.size), self._listed, self._rewriter.admission
        encryption = None if self._key is None else self._key.encryption
        names = (self._bucket.name, listed.key, listed.revision, self._name, number)
        command = StagePart(*names, scheme, 0, (), (), b"", encryption, self._rewriter.epoch)
        if self._goal.needs_new_chunks:
            command = replace(command, compress=self._goal.compress, decompress=self._goal.decompress)
            paced = partial(admission.wait_for_rate_limit, scheme)
            storing = self._content.store(self._bucket, source, number, scheme, self._object_key, paced)
            async with storing as (part, pending):
                await self._stage_references(replace(command, seal=part.seal), part.chunks, pending)
        elif source.scheme == scheme or not source.chunks:
            await self._stage_references(command, source.chunks, None)
        else:
            for start, ref in enumerate(source.chunks):
                await admission.wait_for_rate_limit(scheme, ref.chunk_bytes)
                async with self._content.store_chunk_under_scheme(self._bucket, source.scheme, ref, scheme) as pending:
                    await self._stage_references(replace(command, start=start), (ref,), pending)

    async def _stage_references(
        self, command: StagePart, references: Sequence[ChunkRef], pending: PendingChunks | None
    ) -> None:
        """Add chunk references to the version's unfinished new content in the metadata, starting at `command.start`. If
        the disks' acknowledgements have expired, renew them and retry once."""
        try:
            await self._stage_references_in_batches(command, references, pending)
        except Unavailable as error:
            if error.code != "PutAgain" or pending is None:
                raise
            await pending.renew_chunks_after_refused_commit()
            await self._stage_references_in_batches(command, references, pending)

    async def _stage_references_in_batches(
        self, command: StagePart, references: Sequence[ChunkRef], pending: PendingChunks | None
    ) -> None:
        stored = {} if pending is None else {chunk.chunk_id: chunk for chunk in pending.prepare_commit()}
        for batch in [*batched(references, staged_references_max(command.scheme), strict=False)] or [()]:
            chunks = tuple(stored[ref.chunk_id] for ref in batch) if stored else ()
            await self._rewriter.meta.commit(replace(command, references=batch, chunks=chunks))
            command = replace(command, start=command.start + len(batch))
            if command.compress or command.decompress:
                command = replace(command, offset=command.offset + sum(ref.length for ref in batch))

    # ---- swapping

    def _encrypt_inline_body(self, body: Inline) -> Inline:
        assert self._key is not None, "an inline body is only rewritten in order to encrypt it, so there must be a key"
        attempt = PartWriteAttempt(self._key.key, 1)
        data = attempt.key.apply_keystream(0, body.data)
        _, _, seal = attempt.finish(len(data), data, hashlib.md5(body.data, usedforsecurity=False).digest(), {})
        return Inline(data, seal)

    async def _commit_rewritten_content(self, sizes: Sequence[tuple[int, int]], inline: Inline | None) -> None:
        encryption = None if self._key is None else self._key.encryption_for_object(sizes, {})
        names = (self._bucket.name, self._listed.key, self._listed.revision, self._name)
        await self._rewriter.meta.commit(Rewrite(*names, encryption, inline, self._rewriter.epoch))
