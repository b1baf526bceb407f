"""Makes the chunk daemons verify the stored bytes of all objects, or of the objects in a bucket or under a prefix.

Rules:
* Each daemon reads its own disk, and throttles itself (`chunkd.verifier`). Only chunk ids and verdicts are sent. All
  daemons work concurrently.
* A daemon quarantines a corrupt replica, and the steward may replace it within seconds. This module therefore keeps the
  results, because the comparison that follows may no longer find the damage.
* A daemon can only verify a fragment against the fragment's own id. This process therefore also reads each
  erasure-coded chunk, encodes it again, and compares the resulting ids with the stripe's fragment ids. Only that proves
  that any k fragments yield the chunk.
* The work runs in rounds. All daemons finish a round before the next begins, so one cursor describes the progress.
* A replica that could not be verified is counted, with the reason. Missing replicas are left to the comparison.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from itertools import batched
from typing import NamedTuple

import msgspec
import trio

from api.core.data.chunk_rows import IDS_PER_QUERY_MAX, ChunkKey, batches_by_scheme, read_chunk_rows
from api.operator.admin.action import Admin
from api.operator.admin.check import bookmarks
from api.operator.admin.check.bookmarks import Bookmarks, DiskStates, disk_states
from api.operator.admin.check.object_keys import KeyDecryptionResults
from api.runtime.workers.throttle import throttled
from api.steward.repair.decoding import encode_fragments, read_stripe
from api.steward.repair.located import LocatedChunk
from chunkd.protocol.client import ChunkClient, Verdict
from cluster.errors import TrilithError, Unavailable
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.queries.buckets import GetBucket
from metaraft.protocol.queries.chunks import GetSpace, ListChunks, ListedChunk, ListReferences
from metaraft.protocol.queries.objects import ListVersions
from trilith._client.names import Name

REMEMBERED_MAX = 1_000_000
"""The maximum number of chunks that are kept in memory (about 200 MB).

Beyond this limit, corrupt chunks are only counted, and a chunk that several objects under a prefix share may be
verified twice.
"""

_AHEAD_PAGES = 20
"""The number of pages by which a daemon's verification may run ahead of the slowest daemon."""


class _FileToVerify(NamedTuple):
    """A replica or fragment to verify. `chunk_key` is the key of its chunk's row: the scheme and the chunk id."""

    chunk_id: bytes
    size: int
    chunk_key: ChunkKey


class UnverifiedReplicas(msgspec.Struct):
    """The number of replicas that one daemon did not verify, and the reason."""

    node: str
    reason: str
    replicas: int = 0


class VerificationTotals(msgspec.Struct):
    """The totals of a verification: the daemons read `replicas` replicas with `bytes` bytes, and found `corrupt` ones.

    `scope` is the bucket and the prefix, or empty for all objects. `stripes` counts the erasure-coded chunks that were
    encoded again, and `disagreeing` counts those with a fragment that is inconsistent with the others.
    """

    scope: str = ""
    replicas: int = 0
    bytes: int = 0
    corrupt: int = 0
    unread: list[UnverifiedReplicas] = []
    stripes: int = 0
    disagreeing: int = 0
    keys: KeyDecryptionResults = msgspec.field(default_factory=KeyDecryptionResults)


class _VerificationProgress(msgspec.Struct):
    """The saved progress of a verification of the stored bytes. The fields mirror the attributes of `Verification`.
    `cursor` is None when the verification has finished."""

    disks: DiskStates
    total: int
    cursor: bytes | None
    read: VerificationTotals
    unread: dict[bytes, UnverifiedReplicas]
    corrupt: list[tuple[ChunkKey, list[str]]]
    disagreeing: list[ChunkKey]


class Verification:
    """One verification of the stored bytes by the chunk daemons.

    `corrupt` maps each damaged chunk to the names of the daemons whose replica was corrupt. `total` is the number of
    bytes to verify, once they have been counted.
    """

    def __init__(self, admin: Admin, scope: Name | None, marks: Bookmarks | None = None) -> None:
        self._bookmarks = marks or Bookmarks()
        self._listed: set[ChunkKey] = set()
        self._meta = admin.meta
        self._nodes = admin.nodes
        self._timings = admin.config.timings
        self._scope = scope
        self._progress = admin.progress
        self._unread: dict[bytes, UnverifiedReplicas] = {}
        self.read = VerificationTotals(scope="" if scope is None else str(scope))
        self.total = 0
        self.corrupt: dict[ChunkKey, list[str]] = {}
        self.disagreeing: set[ChunkKey] = set()

    async def run(self) -> None:
        """Verify all replicas in the selected bucket and prefix (`scope`), or in the whole cluster.

        Raises Refused (NoSuchBucket) if the selected bucket does not exist, Refused (PartialName) if the name matches
        only siblings, and the errors of the metadata client.
        """
        await self._refuse_only_siblings()
        disks = disk_states((await self._meta.read(GetSpace())).space)
        cursor: bytes | None = b""
        old = self._bookmarks.load("read", _VerificationProgress)
        if (
            old
            and old.disks == disks
            and old.unread.keys().isdisjoint(one.disk_id for one in self._nodes.responding_daemons())
        ):
            self.total, cursor, self.read, self._unread = old.total, old.cursor, old.read, old.unread
            self.corrupt, self.disagreeing = dict(old.corrupt), {*old.disagreeing}
        else:
            self.total = await self._count_bytes_to_verify()
        self._progress.start("verifying", self.total)
        self._progress.add(self.read.bytes)
        while cursor is not None:
            async with open_unwrapping_nursery() as workers:
                cursor = await self._queue_next_chunk_batch(workers, cursor)
            faults = [*self.corrupt.items()], [*self.disagreeing]
            self._bookmarks.update(
                "read", _VerificationProgress(disks, self.total, cursor, self.read, self._unread, *faults)
            )
        self.read.unread = sorted(self._unread.values(), key=lambda one: one.node)

    async def _refuse_only_siblings(self) -> None:
        if (scope := self._scope) is None or scope.selection.is_prefix:
            return
        first_keys = [
            one.key
            for prefix in (scope.key, scope.selection.folder)
            for one in (await self._meta.read(ListVersions(scope.bucket, prefix, limit=1))).versions
        ]
        if first_keys and not any(map(scope.selection.selects, first_keys)):
            raise scope.selection.only_siblings_error(first_keys[0])

    async def _count_bytes_to_verify(self) -> int:
        self._progress.start("counting", None)
        total = 0
        async with aclosing(self._chunk_pages(b"")) as pages:
            async for page, _ in pages:
                size = sum(file.size * len(file.holders) for chunk in page for file in chunk.files)
                size += sum(chunk.size for chunk in page if chunk.fragments)
                self._progress.add(size)
                total += size
        self._listed.clear()
        return total

    async def _queue_next_chunk_batch(self, workers: trio.Nursery, start: bytes) -> bytes | None:
        """Queue the next batch of chunks, each for verification on every disk that stores it. Return the cursor of the
        following batch."""
        queues: dict[bytes, trio.MemorySendChannel[list[_FileToVerify]]] = {}
        until, cursor = trio.current_time() + bookmarks.SAVE_INTERVAL_S, None
        async with aclosing(self._chunk_pages(start)) as pages:
            async for page, cursor in pages:  # noqa: B007 - the last cursor is the result
                for disk_id in {disk_id for chunk in page for disk_id in chunk.holders}:
                    if disk_id not in queues:
                        disks = (await self._meta.read(GetSpace())).space.disks
                        name = next((disk.node for disk in disks if disk.disk_id == disk_id), disk_id.hex())
                        queues[disk_id], queued = trio.open_memory_channel[list[_FileToVerify]](_AHEAD_PAGES)
                        workers.start_soon(self._verify_disk, disk_id, name, queued)
                    files = [(one, file) for one in page for file in one.files if disk_id in file.holders]
                    for batch in batched(files, IDS_PER_QUERY_MAX, strict=False):
                        await queues[disk_id].send(
                            [_FileToVerify(file.chunk_id, file.size, one.row_id) for one, file in batch]
                        )
                for stripe in (chunk for chunk in page if chunk.fragments):
                    await self._compare_fragments(stripe)
                if trio.current_time() >= until:
                    break
        for queue in queues.values():
            queue.close()
        return cursor

    async def _compare_fragments(self, stripe: ListedChunk) -> None:
        """Encode a stripe's chunk again, and compare the resulting fragment ids with the stored ones.

        A stripe that cannot be read is skipped; `MetadataDiskComparison` reports it.
        """
        disks = {node.disk_id: node for node in self._nodes.responding_daemons()}
        async with throttled(sleep_per_step=1.0):
            content = await read_stripe(LocatedChunk.of(stripe, {}), disks, self._timings, set())
            if content is not None:
                self.read.stripes += 1
                if len(encode_fragments(stripe, content, range(len(stripe.fragments)))) < len(stripe.fragments):
                    self.read.disagreeing += 1
                    if len(self.disagreeing) < REMEMBERED_MAX:
                        self.disagreeing.add(stripe.row_id)
        self._progress.add(stripe.size)

    # ---- verifying one disk

    async def _verify_disk(
        self, disk_id: bytes, name: str, queued: trio.MemoryReceiveChannel[list[_FileToVerify]]
    ) -> None:
        node = next((node for node in self._nodes.responding_daemons() if node.disk_id == disk_id), None)
        if node is None:
            self._unread.setdefault(disk_id, UnverifiedReplicas(name, "the chunk daemon did not respond"))
        async for batch in queued:
            left = batch
            while left and node is not None and disk_id not in self._unread:
                try:
                    verdicts = await self._verify_files_with_retries(node, left)
                except TrilithError as error:
                    self._unread[disk_id] = UnverifiedReplicas(name, f"{error.code}: {error.message}")
                else:
                    for chunk, verdict in zip(left, verdicts, strict=False):
                        self._record_replica_result(chunk, name, verdict)
                    left = left[len(verdicts) :]
            if left:
                self._unread[disk_id].replicas += len(left)
                self._progress.add(sum(chunk.size for chunk in left))

    async def _verify_files_with_retries(self, node: ChunkClient, chunks: Sequence[_FileToVerify]) -> Sequence[Verdict]:
        """Have a daemon verify chunks, and return its result for each chunk. The results may cover only the first few
        chunks.

        The call is retried for long enough that the daemon can restart.
        """
        deadline = trio.current_time() + self._timings.request_deadline_s
        while True:
            try:
                return await node.verify([chunk.chunk_id for chunk in chunks], deadline=deadline)
            except Unavailable:
                if trio.current_time() + self._timings.reconnect_s >= deadline:
                    raise
            await trio.sleep(self._timings.reconnect_s)

    def _record_replica_result(self, chunk: _FileToVerify, name: str, verdict: Verdict) -> None:
        self._progress.add(chunk.size)
        if verdict != "missing":
            self.read.replicas += 1
            self.read.bytes += chunk.size
        if verdict == "bad":
            self.read.corrupt += 1
            if chunk.chunk_key in self.corrupt or len(self.corrupt) < REMEMBERED_MAX:
                self.corrupt.setdefault(chunk.chunk_key, []).append(name)

    # ---- listing the chunks

    async def _chunk_pages(self, cursor: bytes) -> AsyncGenerator[tuple[Sequence[ListedChunk], bytes | None]]:
        """Yield the pages of chunks in the scope, starting after `cursor`. Each page comes with the next cursor."""
        if (scope := self._scope) is None:
            async for found in self._meta.pages(ListChunks(cursor), throttled):
                yield found.chunks, found.cursor
            return
        bucket = (await self._meta.read(GetBucket(scope.bucket))).bucket
        listed, query = self._listed, ListReferences(cursor, bucket_id=bucket.bucket_id, prefix=scope.key)
        async for page in self._meta.pages(query, throttled):
            selected = (one for one in page.references if scope.selection.selects(one.key))
            new = {(one.scheme, chunk_id) for one in selected for chunk_id in one.chunk_ids} - listed
            if len(listed) < REMEMBERED_MAX:
                listed |= new
            chunks: list[ListedChunk] = []
            for scheme, chunk_ids in batches_by_scheme(sorted(new, key=lambda chunk_key: chunk_key[1])):
                chunks += await read_chunk_rows(self._meta, scheme, chunk_ids)
            yield chunks, page.cursor
