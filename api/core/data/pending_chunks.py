"""Tracks the chunks of one upload from their first byte until the commit.

Renewing a chunk protects it from garbage collection. The chunks are renewed every `timings.renew_s` until the commit,
and once more if the commit is refused with PutAgain. While a disk is nearly full, the steward deletes unreferenced
chunks after only `timings.horizon_full_s`. So while any disk is nearly full or any daemon does not respond, the chunks
are renewed `RENEWALS_WHEN_FULL` times in that period. The stored parts of a multipart upload need no renewal, because
each is referenced as soon as it is acknowledged.
"""

from itertools import batched

import trio

from api.core.data.chunk_upload import ChunkUpload, DiskPut, HashedChunk, UploadResources
from api.core.data.coding.fragments import StripeLayout, stripe_buffer_bytes
from api.core.data.replica_upload import ReplicaUpload
from api.core.data.space import METADATA_SHARE
from api.core.data.stripe_upload import StripeUpload, encode_chunk_in_thread
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import CALL_BYTES_MAX
from cluster.errors import TrilithError, Unavailable
from cluster.limits import CHUNK_BYTES, MIB
from cluster.log import get_logger
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.compression import FRAME_INDEX_BYTES_MAX
from metaraft.protocol.model import ErasureCoded, Scheme, SpaceInfo, scheme_for_part

_log = get_logger("writer")

RENEWALS_WHEN_FULL = 4
"""How many times an upload renews its uncommitted chunks' protection from garbage collection within
`timings.horizon_full_s` while a disk is nearly full.

This is enough even if a put took all of `timings.request_deadline_s` and one renewal fails.
"""

_RENEW_MAX = 1000
"""The maximum number of chunk ids in one call that asks a daemon to renew their protection from garbage collection."""

type _StoredFile = tuple[ChunkUpload, DiskPut]


class PendingChunks:
    """The uncommitted chunks of one upload. Identical chunks are stored only once."""

    def __init__(self, shared: UploadResources, scheme: Scheme, *, space: int, trace_id: str) -> None:
        self._shared = shared
        self._timings = shared.config.timings
        self.scheme = scheme
        self._space = space
        self._trace_id = trace_id
        self._chunks: dict[bytes, ChunkUpload] = {}
        self._info: SpaceInfo | None = None
        self._is_abandoned = False
        self.is_small = False  # whether the upload may use the reserve of a full disk

    async def check_enough_disks(self) -> None:
        """Read the list of disks from the metadata, and check that enough disks can accept a chunk.

        Raises Unavailable (NoSpace, TooFewDisks) otherwise.
        """
        nodes = self._shared.nodes
        now = trio.current_time()
        deadline = now + METADATA_SHARE * self._timings.metadata_deadline_s
        info = nodes.space.recent_info(now) or await self._read_disks_and_revision(deadline=deadline)
        self._info = info
        if nodes.too_few_disks_error(info, self.scheme, is_small=self.is_small) is None:
            return
        info = await self._read_disks_and_revision(since=now, deadline=deadline)
        if (error := nodes.too_few_disks_error(info, self.scheme, is_small=self.is_small)) is not None:
            raise error

    async def wait_for_space(self, refusal: Unavailable, since: float) -> None:
        """Wait until enough disks have space, after a step of the upload that began at `since` was refused.

        Raises the last refusal unless it is NoSpace and deleted objects free their space in time.
        """
        while self._shared.space_waits is not None:
            await self._shared.space_waits.wait(refusal, since)
            try:
                return await self.check_enough_disks()
            except Unavailable as error:
                refusal = error
        raise refusal

    async def wait_while_disks_are_full(self) -> None:
        """Keep a large upload out of the disks' reserve, which its small chunks and fragments could otherwise use.
        Raises the same errors as `wait_for_space`."""
        self.is_small = False
        refusal = None if self._info is None else self._shared.nodes.too_few_disks_error(self._info, self.scheme)
        if refusal is not None and refusal.code == "NoSpace":
            await self.wait_for_space(refusal, trio.current_time())

    async def store_again(self, chunk: HashedChunk, failed: ChunkUpload, refusal: Unavailable) -> None:
        """Wait for space, and store a chunk whose upload was refused. Raises the same errors as `wait_for_space`."""
        since = trio.current_time()
        while True:
            await self.wait_for_space(refusal, since)
            if self._chunks.get(chunk.chunk_id) is failed:  # an identical chunk of this body may have been first
                del self._chunks[chunk.chunk_id]
            failed = await self.store(chunk)
            try:
                return await failed.wait_stored()
            except Unavailable as error:
                refusal = error

    @property
    def count(self) -> int:
        """The number of distinct chunks."""
        return len(self._chunks)

    def chunk_ids(self) -> list[bytes]:
        """Return the ids of the replicas and fragments that this upload has stored or is storing."""
        return [file_id for chunk in self._chunks.values() for file_id, _ in chunk.files]

    def buffer_bytes(self, length: int) -> int:
        """Return the buffer size for a chunk of this length, including its parity if the scheme is erasure-coded.

        The size is rounded up to one of a few values, so that buffers can be reused.
        """
        scheme = self.scheme
        if isinstance(scheme, ErasureCoded) and (length := StripeLayout(scheme, length).stripe_bytes) > CHUNK_BYTES:
            return stripe_buffer_bytes(scheme)
        return max(MIB, 1 << (length - 1).bit_length())

    def max_chunks_per_commit(self, *, compressed: bool) -> int:
        """Estimate how many chunks fit in one metadata command, assuming that each has the maximum number of
        acknowledgements."""
        scheme = self.scheme
        acks, fragments = (
            (max(2 * scheme.k, scheme.disks), scheme.disks) if isinstance(scheme, ErasureCoded) else (scheme.n, 0)
        )
        each = 100 + 42 * fragments + 25 * acks + FRAME_INDEX_BYTES_MAX * compressed
        return self._shared.config.limits.command_bytes_max * 9 // 10 // each

    def choose_scheme_for_size(self, size: int) -> None:
        """Choose the storage scheme for a part of this size. Must be called before the part's first chunk is stored."""
        assert not self._chunks, "the scheme must be chosen before the first chunk of a part is stored"
        self.scheme = scheme_for_part(self.scheme, size)

    async def store(self, chunk: HashedChunk) -> ChunkUpload:
        """Erasure-code a chunk if the scheme requires it, then start sending the chunk to its disks."""
        if isinstance(self.scheme, ErasureCoded) and chunk.chunk_id not in self._chunks:
            chunk = await encode_chunk_in_thread(chunk, self.scheme, self._shared.threads)
        return self.start_upload(chunk)

    def start_upload(self, chunk: HashedChunk) -> ChunkUpload:
        """Start sending a chunk's replicas or fragments to the disks, unless this upload already contains the same
        chunk."""
        upload = self._chunks.get(chunk.chunk_id)
        if upload is None:
            shared, scheme, info = self._shared, self.scheme, self._info
            assert info is not None, "check_disks() must be called before the first chunk is stored"
            if not (self._chunks or self._is_abandoned) and chunk.size <= CALL_BYTES_MAX:
                shared.small_uploads.add(self)
            else:
                shared.small_uploads.discard(self)
            if isinstance(scheme, ErasureCoded):
                upload = StripeUpload(shared, chunk, scheme, info, space=self._space, trace_id=self._trace_id)
            else:
                upload = ReplicaUpload(shared, chunk, scheme, info, space=self._space, trace_id=self._trace_id)
            self._chunks[chunk.chunk_id] = upload
            upload.start()
        return upload

    def cancel_leftover_transfers(self, kept: int) -> None:
        """Cancel the unfinished replica and fragment transfers of this upload's chunks that are already durable. The
        newest `kept` of these chunks keep their transfers."""
        stragglers = [chunk for chunk in self._chunks.values() if chunk.has_leftover_transfers]
        for straggler in stragglers[: max(0, len(stragglers) - kept)]:
            straggler.cancel_transfers()

    def prepare_commit(self) -> tuple[StoredChunk, ...]:
        """Return all chunks with the acknowledgements that their disks have sent so far, for inclusion in a metadata
        commit."""
        return tuple([chunk.prepare_commit() for chunk in self._chunks.values()])

    def mark_committed(self) -> None:
        """Record that the result of the last `prepare_commit()` has been committed. Later acknowledgements are reported
        separately."""
        self._shared.small_uploads.discard(self)
        self._shared.large_uploads.discard(self)
        for chunk in self._chunks.values():
            chunk.mark_committed()

    def abandon(self, *, is_refused: bool) -> None:
        """Cancel all transfers because the upload has failed. `is_refused` means that the commit has certainly not
        taken effect."""
        self._is_abandoned = True
        self._shared.small_uploads.discard(self)
        self._shared.large_uploads.discard(self)
        for chunk in self._chunks.values():
            chunk.abandon(is_refused=is_refused)

    async def keep_protected_from_gc(self) -> None:
        """Periodically renew the chunks' protection from garbage collection until the upload is committed.

        A failure is only logged, because the commit detects a chunk that was renewed too late.
        """
        often_s = min(self._timings.renew_s, self._timings.horizon_full_s / RENEWALS_WHEN_FULL)
        due = trio.current_time() + self._timings.renew_s
        while True:
            await trio.sleep(often_s)
            nearly_full = any(node.nearly_full is not False for node in self._shared.nodes.status())
            if not nearly_full and trio.current_time() + often_s / 2 < due:
                continue
            due = trio.current_time() + self._timings.renew_s
            try:
                await self._renew_gc_protection()
            except TrilithError as error:
                _log.info("renew_failed", code=error.code, reason=error.message, trace_id=self._trace_id)

    async def renew_chunks_after_refused_commit(self) -> None:
        """Renew every chunk's protection from garbage collection with the current metadata revision, and discard the
        acknowledgements of the replicas and fragments that could not be renewed.

        Raises Unavailable (PutAgain) if the remaining replicas or fragments are too few to make a chunk durable. The
        chunk cannot be sent again, because this process has released its bytes.
        """
        info, renewed = await self._renew_gc_protection()
        zones = self._shared.nodes.write_targets(info).zones
        for chunk in self._chunks.values():
            acks = {put: info.revision for put in chunk.acks if (chunk, put) in renewed}
            if not chunk.is_durable(zones, acks):
                text = f"a chunk has {chunk.describe_durability_shortfall(zones, acks)} left; retry the upload"
                raise Unavailable("PutAgain", text, retry_after_s=1.0)
            chunk.acks = acks

    async def _read_disks_and_revision(self, *, since: float | None = None, deadline: float | None = None) -> SpaceInfo:
        """Read the disks and the metadata revision, at least as fresh as `since`, or recent if `since` is None. Later
        puts use this revision."""
        self._info = await self._shared.nodes.space.read(since=since, deadline=deadline, trace_id=self._trace_id)
        return self._info

    async def _renew_gc_protection(self) -> tuple[SpaceInfo, set[_StoredFile]]:
        """Renew the garbage collection protection of all replicas and fragments. Return the `SpaceInfo` whose metadata
        revision was used, and the files that were renewed."""
        info = await self._read_disks_and_revision(since=trio.current_time())
        files_of: dict[bytes, list[_StoredFile]] = {}
        for chunk in self._chunks.values():
            for put in chunk.acks:
                files_of.setdefault(put.disk_id, []).append((chunk, put))
        renewed: set[_StoredFile] = set()
        async with trio.open_nursery() as nursery:
            for disk_id, files in files_of.items():
                node = self._shared.nodes.node(disk_id)
                if node is not None:  # None if the disk was replaced meanwhile
                    nursery.start_soon(self._renew_gc_protection_on_disk, node, files, info.revision, renewed)
        return info, renewed

    async def _renew_gc_protection_on_disk(
        self, node: ChunkClient, files: list[_StoredFile], seen: int, renewed: set[_StoredFile]
    ) -> None:
        for batch in batched(files, _RENEW_MAX, strict=False):
            ids = [chunk.files[put.number][0] for chunk, put in batch]
            deadline = trio.current_time() + self._timings.metadata_deadline_s
            try:
                answers = await node.renew(ids, seen, deadline=deadline, trace_id=self._trace_id, space=self._space)
            except TrilithError as error:
                _log.warning("renew_failed", node=node.name, code=error.code, reason=error.message)
                return
            for (chunk, put), there in zip(batch, answers, strict=True):
                if there:
                    renewed.add((chunk, put))
                    chunk.acks[put] = seen
