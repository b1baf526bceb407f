"""Finds the objects that have lost chunks, so that the status can list them.

Rules:
* Nothing is read unless a replica scan or a daemon's report has found a lost chunk.
* A chunk is lost only if neither corrupt files nor the trash can supply it.
* No index leads from chunks to objects, so a search reads all references, throttled. It is repeated when other chunks
  are lost, and after a long pause if the metadata has changed.
* When a loss has shrunk, the replica scan is repeated. Only that scan clears the finding from the status.
"""

import math
from collections.abc import Callable, Iterable, Set
from dataclasses import dataclass

import trio

from api.core.data.chunk_rows import ChunkKey, batches_by_scheme, read_chunk_rows
from api.core.data.nodes import Nodes
from api.runtime.http.version_ids import version_id_of
from api.runtime.workers.states import LostObjects
from api.runtime.workers.throttle import throttled
from api.steward.repair.replicas import ReplicaManager
from api.steward.repair.scanner import REMEMBERED_IDS_MAX
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.chunks import ReleaseChunkReferences
from metaraft.protocol.queries.chunks import ChunkReferences, ListReferences
from metaraft.protocol.scans import ScanTally

NAMED_MAX = 5
"""Maximum number of lost objects that the status lists by name. It is low because the names are sent with every status
poll of a chunk daemon."""

PAUSE_PER_SEARCH = 10
"""The pause before repeating a search for the objects that reference the same lost chunks, as a multiple of the
search's duration."""

_REFERENCES = 1000


@dataclass(frozen=True, slots=True)
class _LastLostObjectSearch:
    """The last search for lost objects: it looked for `chunks`, began at `revision`, and found `references` references
    to lost chunks."""

    chunks: Set[ChunkKey] | None = None
    revision: int = -1
    references: int | None = None
    rests_until: float = -math.inf


class LostObjectSearch:
    """Tracks the lost chunks during one term of a steward's lease, and finds the objects that they belong to.

    `request_replica_scan` requests a replica scan.
    """

    def __init__(
        self,
        meta: MetaCalls,
        nodes: Nodes,
        replicas: ReplicaManager,
        epoch: int,
        request_replica_scan: Callable[[], None],
    ) -> None:
        self._meta = meta
        self._nodes = nodes
        self._replicas = replicas
        self._epoch = epoch
        self._request_replica_scan = request_replica_scan
        self._new: set[ChunkKey] = set()  # possibly lost chunks that have not been examined yet
        self._lost: set[ChunkKey] = set()
        self._lost_in_last_scan = 0
        self._has_unlisted = False  # the replica scan found more lost chunks than it could list
        self._last = _LastLostObjectSearch()
        nodes.workers.lost = None

    def record_replica_scan(self, found: ScanTally) -> None:
        """Record the lost chunks that a completed replica scan has found."""
        names = found.names.get(0, []) if found.lost else []
        self._lost_in_last_scan, self._has_unlisted = found.lost, bool(found.lost) and len(names) < found.by_spare[0]
        self._new.update(names)

    def record_lost_chunks(self, chunks: Iterable[ChunkKey]) -> None:
        """Record chunks that may be lost, because daemons have reported their last replicas as corrupt or missing."""
        if (new := set(chunks) - self._lost - self._new) and len(self._lost) + len(self._new) < REMEMBERED_IDS_MAX:
            self._new |= new
            self._request_replica_scan()

    async def step(self) -> None:
        """Update the list of lost objects in the status, if that is due. Raises the errors of the metadata client."""
        await self._update_lost_chunks()
        if not self._lost and not self._has_unlisted:
            self._nodes.workers.lost, self._last = None, _LastLostObjectSearch()
            return
        began, last = trio.current_time(), self._last
        revision = (await self._nodes.space.read(since=began)).revision
        chunks = None if self._has_unlisted else frozenset(self._lost)
        if chunks == last.chunks and (revision == last.revision or began < last.rests_until):
            return
        references = await self._find_lost_objects(chunks)
        rests_until = trio.current_time() + PAUSE_PER_SEARCH * (trio.current_time() - began)
        if references < (max(self._lost_in_last_scan, len(self._lost)) if last.references is None else last.references):
            await self._release_deleted_references()
            self._request_replica_scan()
        self._last = _LastLostObjectSearch(chunks, revision, references, rests_until)

    async def _update_lost_chunks(self) -> None:
        new = self._new.copy()
        lost = await self._filter_lost_chunks(new, salvage=True) | await self._filter_lost_chunks(
            self._lost - new, salvage=False
        )
        if not lost >= self._lost or (not self._has_unlisted and len(lost) < self._lost_in_last_scan):
            self._lost_in_last_scan = 0
            self._request_replica_scan()
        self._new -= new
        self._lost = lost

    async def _filter_lost_chunks(self, chunks: Iterable[ChunkKey], *, salvage: bool) -> set[ChunkKey]:
        """Return those of `chunks` that are referenced and lost. With `salvage`, first try to recover them."""
        lost: set[ChunkKey] = set()
        for scheme, chunk_ids in batches_by_scheme(sorted(chunks, key=lambda row_key: row_key[1])):
            async with throttled():
                located = await self._replicas.locate(await read_chunk_rows(self._meta, scheme, chunk_ids))
                if salvage:
                    await self._replicas.salvage_lost_chunks(located)
            lost.update(one.chunk.row_id for one in located if one.expected_redundancy().state == "lost")
        return lost

    async def _find_lost_objects(self, chunks: Set[ChunkKey] | None) -> int:
        """Find the objects that reference these chunks, or any lost chunk if `chunks` is None, and publish them for the
        status. Return the number of such references."""
        found, references, last = LostObjects(), 0, None
        # Publish the list of lost objects early, so that the first names appear in the status while the search runs.
        if self._nodes.workers.lost is None:
            self._nodes.workers.lost = found
        async for page in self._meta.pages(ListReferences(), throttled):
            row_keys = [{(one.scheme, chunk_id) for chunk_id in one.chunk_ids} for one in page.references]
            lost = await self._filter_lost_chunks(set().union(*row_keys), salvage=True) if chunks is None else chunks
            for one, hits in zip(page.references, (len(some & lost) for some in row_keys), strict=True):
                references += hits
                if hits and last != (version := (one.bucket, one.key, one.revision, one.upload_id)):
                    found.count, last = found.count + 1, version
                    found.names = [*found.names, _describe_object(one)][:NAMED_MAX]
                    found.oldest = min(found.oldest or one.revision, one.revision)
                    found.newest = max(found.newest, one.revision)
        found.is_complete = True
        self._nodes.workers.lost = found
        return references

    async def _release_deleted_references(self) -> None:
        """Remove the chunk references of deleted objects now. Their chunks count as lost until then, and garbage
        collection would remove the references only later."""
        more = True
        while more:
            async with throttled():
                more = (await self._meta.commit(ReleaseChunkReferences(_REFERENCES, self._epoch))).more


def _describe_object(reference: ChunkReferences) -> str:
    path = f"{reference.bucket}/{reference.key}"
    if reference.upload_id:
        return f"{path} (upload in progress)"
    if reference.ended:
        return f"{path} (in a snapshot or the history)"
    return path if reference.null else f"{path} (version {version_id_of(reference)})"
