"""The chunks of one upload between their first byte and the commit.

The chunks are renewed every `timings.renew_s` until the commit, and once more if the commit is refused with PutAgain.
While a disk is nearly full, the steward deletes unreferenced chunks after only `timings.horizon_full_s`. So the chunks
are renewed `RENEWALS_FULL` times in that period while any disk is nearly full or any daemon does not respond.
"""

import trio

from api.data.chunk_upload import ChunkUpload, NamedChunk, Resources
from api.data.space import METADATA_SHARE
from chunkd.protocol.client import ChunkClient
from cluster.errors import TrilithError, Unavailable
from cluster.log import get_logger
from metaraft.protocol.commands.chunks import StoredChunk
from metaraft.protocol.model import Replicated, SpaceInfo
from metaraft.protocol.zones import Zones

_log = get_logger("writer")

RENEWALS_FULL = 4
"""Renewals in `timings.horizon_full_s` (chosen).

They suffice even if a put took all of `timings.request_deadline_s` and one renewal fails.
"""

_RENEW_MAX = 1000
"""Ids in one call."""


class PendingChunks:
    """An upload's chunks, each id once."""

    def __init__(self, shared: Resources, scheme: Replicated, *, space: int, trace_id: str) -> None:
        self._shared = shared
        self._timings = shared.config.timings
        self._scheme = scheme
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
        if nodes.too_few(info, self._scheme) is not None:
            info = await self._read_space(since=now, deadline=deadline)
        if (error := nodes.too_few(info, self._scheme)) is not None:
            raise error

    def replicate(self, chunk: NamedChunk) -> ChunkUpload:
        """Send a chunk to its disks, unless this upload has it already."""
        replication = self._chunks.get(chunk.chunk_id)
        if replication is None:
            assert self._info is not None, "the space is read before the first chunk"
            replication = ChunkUpload(
                self._shared, chunk, self._scheme, self._info, space=self._space, trace_id=self._trace_id
            )
            self._chunks[chunk.chunk_id] = replication
            replication.start()
        return replication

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
        for chunk in self._chunks.values():
            chunk.committed()

    def drop(self, *, is_refused: bool) -> None:
        """Cancel all transfers, because the upload has failed. If it was refused, nothing was committed."""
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

        Raises Unavailable (PutAgain) if the remaining replicas of a chunk are not durable. The chunk cannot be sent
        again, because this process has released its bytes.
        """
        info, renewed = await self._renew()
        zones, quorum = Zones.of(info.disks), self._scheme.write_quorum
        for chunk_id, chunk in self._chunks.items():
            acks = dict.fromkeys(renewed.get(chunk_id, ()), info.revision)
            if not zones.is_durable(self._scheme, acks):
                left = (
                    f"{len(acks)} of {quorum} required replicas" if len(acks) < quorum else "replicas in only one zone"
                )
                raise Unavailable("PutAgain", f"a chunk has {left} left; retry the upload", retry_after_s=1.0)
            chunk.acks = acks

    async def _read_space(self, *, since: float | None = None, deadline: float | None = None) -> SpaceInfo:
        """The space as of `since`, or of about now; later puts carry its revision."""
        self._info = await self._shared.nodes.space.read(since=since, deadline=deadline, trace_id=self._trace_id)
        return self._info

    async def _renew(self) -> tuple[SpaceInfo, dict[bytes, set[bytes]]]:
        """Renew all chunks. Returns the space whose revision was used, and for each chunk the disks that renewed it."""
        info = await self._read_space(since=trio.current_time())
        ids_of: dict[bytes, list[bytes]] = {}
        for chunk_id, chunk in self._chunks.items():
            for disk_id in chunk.acks:
                ids_of.setdefault(disk_id, []).append(chunk_id)
        renewed: dict[bytes, set[bytes]] = {}
        async with trio.open_nursery() as nursery:
            for disk_id, ids in ids_of.items():
                node = self._shared.nodes.node(disk_id)
                if node is not None:  # else the disk was replaced meanwhile
                    nursery.start_soon(self._renew_at, node, ids, info.revision, renewed)
        return info, renewed

    async def _renew_at(self, node: ChunkClient, ids: list[bytes], seen: int, renewed: dict[bytes, set[bytes]]) -> None:
        for start in range(0, len(ids), _RENEW_MAX):
            batch = ids[start : start + _RENEW_MAX]
            deadline = trio.current_time() + self._timings.metadata_deadline_s
            try:
                answers = await node.renew(batch, seen, deadline=deadline, trace_id=self._trace_id, space=self._space)
            except TrilithError as error:
                _log.warning("renew_failed", node=node.name, code=error.code, reason=error.message)
                return
            for chunk_id, there in zip(batch, answers, strict=True):
                if there:
                    renewed.setdefault(chunk_id, set()).add(node.disk_id)
                    self._chunks[chunk_id].acks[node.disk_id] = seen
