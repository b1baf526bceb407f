"""The chunks of one upload between their first byte and the commit.

The chunks are renewed every `timings.renew_s` until the commit, and once more if the commit is refused with PutAgain.
While a disk is nearly full, the steward deletes unreferenced chunks after only `timings.horizon_full_s`. So the chunks
are renewed `RENEWALS_FULL` times in that period while any disk is nearly full or any daemon does not respond.
"""

from itertools import batched

import trio

from api.core.data.chunk_upload import ChunkUpload, NamedChunk, Put, Resources
from api.core.data.coding.fragments import Shape, buffer_bytes
from api.core.data.replica_upload import ReplicaUpload
from api.core.data.space import METADATA_SHARE
from api.core.data.stripe_upload import StripeUpload, encoded
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import CALL_BYTES_MAX
from cluster.errors import TrilithError, Unavailable
from cluster.limits import CHUNK_BYTES, MIB
from cluster.log import get_logger
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.compression import FRAMES_BYTES_MAX
from metaraft.protocol.model import Coded, Scheme, SpaceInfo, scheme_for

_log = get_logger("writer")

RENEWALS_FULL = 4
"""Renewals in `timings.horizon_full_s`.

They suffice even if a put took all of `timings.request_deadline_s` and one renewal fails.
"""

_RENEW_MAX = 1000
"""Ids in one call."""

type _File = tuple[ChunkUpload, Put]


class PendingChunks:
    """An upload's chunks, each id once."""

    def __init__(self, shared: Resources, scheme: Scheme, *, space: int, trace_id: str) -> None:
        self._shared = shared
        self._timings = shared.config.timings
        self.scheme = scheme
        self._space = space
        self._trace_id = trace_id
        self._chunks: dict[bytes, ChunkUpload] = {}
        self._info: SpaceInfo | None = None

    async def check_disks(self) -> None:
        """Read the space. Raises Unavailable (NoSpace, TooFewDisks) if too few disks can take a chunk."""
        nodes = self._shared.nodes
        now = trio.current_time()
        deadline = now + METADATA_SHARE * self._timings.metadata_deadline_s
        info = await self._read_space(deadline=deadline)
        if nodes.too_few(info, self.scheme) is None:
            return
        info = await self._read_space(since=now, deadline=deadline)
        if (error := nodes.too_few(info, self.scheme)) is not None:
            raise error

    def buffer_bytes(self, length: int) -> int:
        """The size of the buffer for a chunk of this length: under a coded scheme it has room for the parity. There are
        few sizes, so that buffers are reused."""
        scheme = self.scheme
        if isinstance(scheme, Coded) and (length := Shape(scheme, length).stripe_bytes) > CHUNK_BYTES:
            return buffer_bytes(scheme)
        return max(MIB, 1 << (length - 1).bit_length())

    def chunks_max(self, *, compressed: bool) -> int:
        """About how many chunks fit into one command, with the most acknowledgements that they can have."""
        scheme = self.scheme
        acks, fragments = (
            (max(2 * scheme.k, scheme.disks), scheme.disks) if isinstance(scheme, Coded) else (scheme.n, 0)
        )
        each = 100 + 42 * fragments + 25 * acks + FRAMES_BYTES_MAX * compressed
        return self._shared.config.limits.command_bytes_max * 9 // 10 // each

    def fit(self, size: int) -> None:
        """Choose the scheme for a part of this size, before its first chunk."""
        assert not self._chunks, "all chunks of a part have one scheme"
        self.scheme = scheme_for(self.scheme, size)

    async def store(self, chunk: NamedChunk) -> ChunkUpload:
        """Encode a chunk if the scheme is coded, and `replicate` it."""
        if isinstance(self.scheme, Coded) and chunk.chunk_id not in self._chunks:
            chunk = await encoded(chunk, self.scheme, self._shared.threads)
        return self.replicate(chunk)

    def replicate(self, chunk: NamedChunk) -> ChunkUpload:
        """Send a chunk or its fragments to the disks, unless this upload has it already."""
        upload = self._chunks.get(chunk.chunk_id)
        if upload is None:
            shared, scheme, info = self._shared, self.scheme, self._info
            assert info is not None, "the space is read before the first chunk"
            if not self._chunks and chunk.size <= CALL_BYTES_MAX:
                shared.small_uploads.add(self)
            else:
                shared.small_uploads.discard(self)
            if isinstance(scheme, Coded):
                upload = StripeUpload(shared, chunk, scheme, info, space=self._space, trace_id=self._trace_id)
            else:
                upload = ReplicaUpload(shared, chunk, scheme, info, space=self._space, trace_id=self._trace_id)
            self._chunks[chunk.chunk_id] = upload
            upload.start()
        return upload

    def drop_stragglers(self, kept: int) -> None:
        """Cancel this upload's stragglers, except for the newest `kept`."""
        stragglers = [chunk for chunk in self._chunks.values() if chunk.is_straggling]
        for straggler in stragglers[: max(0, len(stragglers) - kept)]:
            straggler.drop()

    def for_commit(self) -> tuple[StoredChunk, ...]:
        """All chunks with all acknowledgements so far."""
        return tuple(chunk.for_commit() for chunk in self._chunks.values())

    def committed(self) -> None:
        """Note that the last `for_commit()` is committed. Later acknowledgements are reported separately."""
        self._shared.small_uploads.discard(self)
        self._shared.large_uploads.discard(self)
        for chunk in self._chunks.values():
            chunk.committed()

    def drop(self, *, is_refused: bool) -> None:
        """Cancel all transfers, because the upload has failed. If it was refused, nothing was committed."""
        self._shared.small_uploads.discard(self)
        self._shared.large_uploads.discard(self)
        for chunk in self._chunks.values():
            chunk.abandon(is_refused=is_refused)

    async def renew_forever(self) -> None:
        """Renew the chunks periodically.

        A failure is only logged, because the commit detects a chunk that was renewed too late.
        """
        often_s = min(self._timings.renew_s, self._timings.horizon_full_s / RENEWALS_FULL)
        due = trio.current_time() + self._timings.renew_s
        while True:
            await trio.sleep(often_s)
            nearly_full = any(node.nearly_full is not False for node in self._shared.nodes.status())
            if not nearly_full and trio.current_time() + often_s / 2 < due:
                continue
            due = trio.current_time() + self._timings.renew_s
            try:
                await self._renew()
            except TrilithError as error:
                _log.info("renew_failed", code=error.code, reason=error.message, trace_id=self._trace_id)

    async def put_again(self) -> None:
        """Renew every chunk under the present revision; acknowledgements that were not renewed no longer count.

        Raises Unavailable (PutAgain) if the remaining files of a chunk are not durable. The chunk cannot be sent
        again, because this process has released its bytes.
        """
        info, renewed = await self._renew()
        zones = self._shared.nodes.targets(info).zones
        for chunk in self._chunks.values():
            acks = {put: info.revision for put in chunk.acks if (chunk, put) in renewed}
            if not chunk.is_durable(zones, acks):
                text = f"a chunk has {chunk.lack(zones, acks)} left; retry the upload"
                raise Unavailable("PutAgain", text, retry_after_s=1.0)
            chunk.acks = acks

    async def _read_space(self, *, since: float | None = None, deadline: float | None = None) -> SpaceInfo:
        """The space as of `since`, or of about now; later puts carry its revision."""
        self._info = await self._shared.nodes.space.read(since=since, deadline=deadline, trace_id=self._trace_id)
        return self._info

    async def _renew(self) -> tuple[SpaceInfo, set[_File]]:
        """Renew all files. Returns the space whose revision was used, and the files that were renewed."""
        info = await self._read_space(since=trio.current_time())
        files_of: dict[bytes, list[_File]] = {}
        for chunk in self._chunks.values():
            for put in chunk.acks:
                files_of.setdefault(put.disk_id, []).append((chunk, put))
        renewed: set[_File] = set()
        async with trio.open_nursery() as nursery:
            for disk_id, files in files_of.items():
                node = self._shared.nodes.node(disk_id)
                if node is not None:  # else the disk was replaced meanwhile
                    nursery.start_soon(self._renew_at, node, files, info.revision, renewed)
        return info, renewed

    async def _renew_at(self, node: ChunkClient, files: list[_File], seen: int, renewed: set[_File]) -> None:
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
