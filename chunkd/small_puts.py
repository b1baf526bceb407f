"""Gathers the small puts of many concurrent clients, so that they share a thread and a sync.

On a fast disk few puts arrive during one sync, so the pack's writer finds nothing to group. Each API process therefore
says how many small uploads it has for this disk. A put waits for at most a third of these uploads, and the others keep
the cluster busy meanwhile. So the put of a single client never waits. PostgreSQL's `commit_siblings` is the same idea.
"""

import trio

from chunkd.store.seen_revisions import Name
from chunkd.store.store import Store
from chunkd.threads import ClientThreads
from cluster.errors import TrilithError, Unavailable

PUTS_MAX = 4
WAIT_S = 0.01
"""The wait ends with this number of puts, or after this time (chosen)."""

REMEMBERED_S = 0.05
"""The uploads of an API process count for this time after its last put (chosen)."""


class _Group:
    def __init__(self) -> None:
        self.chunks: list[tuple[Name, memoryview, bytes]] = []
        self.seen = 0  # the highest, which only delays the deletion of the other chunks
        self.errors: list[TrilithError | None] = []
        self.filled = trio.Event()
        self.ended = trio.Event()


class SmallPuts:
    """The puts of chunks whose bytes are in memory."""

    def __init__(self, store: Store, threads: ClientThreads) -> None:
        self._store = store
        self._threads = threads
        self._group: _Group | None = None
        self._uploads: dict[str, tuple[int, float]] = {}  # by API process: the number, and until when it counts

    async def put(self, chunk: tuple[Name, memoryview, bytes], seen: int, peer: str, uploads: int) -> None:
        """As `Store.put`. A cancel waits for the group, whose thread reads the chunk's memory."""
        wanted = self._wanted(peer, uploads)
        if not self._store.packs.takes(len(chunk[1])) or (wanted <= 1 and self._group is None):
            await self._threads.write(self._store.put, *chunk, seen)
            return
        group = self._group = self._group or _Group()
        index, group.seen = len(group.chunks), max(group.seen, seen)
        group.chunks.append(chunk)
        if len(group.chunks) >= wanted:
            group.filled.set()
        with trio.CancelScope(shield=True):
            await (group.ended.wait() if index else self._lead(group))
        if not group.errors:
            raise Unavailable("DiskError", "a put of the same group has failed")
        if error := group.errors[index]:
            raise error

    def _wanted(self, peer: str, uploads: int) -> int:
        now = trio.current_time()
        self._uploads = {other: entry for other, entry in self._uploads.items() if entry[1] > now}
        if uploads > 1:  # a single client may go from one process to the next
            self._uploads[peer] = uploads, now + REMEMBERED_S
        else:
            self._uploads.pop(peer, None)
        return min(PUTS_MAX, sum(count for count, _ in self._uploads.values()) // 3)

    async def _lead(self, group: _Group) -> None:
        with trio.move_on_after(WAIT_S):
            await group.filled.wait()
        self._group = None
        try:
            group.errors = await self._threads.write(self._store.put_many, group.chunks, group.seen)
        finally:
            group.ended.set()
