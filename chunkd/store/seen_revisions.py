"""Tracks the highest `seen` revision with which each chunk was put or renewed, so that garbage collection cannot delete
a chunk that a writer still relies on.

A writer sends the metadata revision that it has read (`seen`) with every put and renew. The metadata refuses a commit
that relies on an acknowledgement whose `seen` is below the space's horizon. So a chunk may be deleted under horizon z
only if every acknowledgement for it had `seen < z`.

The values are kept in memory. After a restart they are unknown, and the cluster's current revision is used for all
chunks, since no writer can have read a higher revision before. That revision must have been read after this process
started. The caller proves this by sending the process's `boot` id; a `seen` that arrives with a put is no such proof.
Until the revision arrives, nothing is deleted.

Only recent puts need their own entry. Entries below the horizon are dropped and replaced by a floor value, because a
deletion under an older horizon may still arrive. So the upper bound for a chunk never decreases.

Dropping entries from a full table delays deletions, but makes none too early. A disk that receives more than 16 million
puts within `timings.horizon_s` therefore needs a shorter `horizon_s`.
"""

import threading
from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict

from cluster.errors import Refused, Unavailable

type ChunkName = tuple[int, bytes]
"""Identifies a chunk on a disk: (space number, chunk id)."""

SHARDS = 4096
"""Number of shards into which the recent puts of each space (chunk namespace) are divided. Searching a full shard then
takes a few microseconds."""

ENTRIES_MAX = 4096
"""Maximum number of entries in a shard; beyond it the oldest entry is dropped. When full, all shards together use 256
MiB, and cover one hour at more than 4,000 puts per second."""

_PREFIX_BYTES = 8


class SeenRevisions:
    """Tracks, for each chunk, the highest metadata revision (`seen`) that a writer has sent with a put or renewal,
    using 16 bytes per recent put. Thread-safe."""

    def __init__(self, boot: bytes) -> None:
        self.boot = boot
        self._guard = threading.Lock()
        # Space (chunk namespace) -> shard number -> shard.
        self._shards = defaultdict[int, defaultdict[int, RevisionShard]](lambda: defaultdict(RevisionShard))
        # The metadata revision of each space (chunk namespace), as first reported after startup.
        self._at_start: dict[int, int] = {}
        self._horizons: dict[int, int] = {}

    def record(self, name: ChunkName, seen: int) -> None:
        """Record a put or renewal of a chunk by a writer that had read the metadata revision `seen`. This protects the
        chunk from garbage collection, so call it before acknowledging the request."""
        with self._guard:
            self._shard(name).record(name[1][:_PREFIX_BYTES], seen)

    def set_current_revision(self, space: int, boot: bytes, revision: int) -> None:
        """Set the cluster's current metadata revision. `boot` is the id that this process chose at its start, and the
        caller must have read the revision after it received that id.

        Raises Refused (StaleBoot) if `boot` is the id of another process.
        """
        if boot != self.boot:
            raise Refused("StaleBoot", "the daemon has restarted since it sent this boot id; read its status again")
        with self._guard:
            self._at_start.setdefault(space, revision)

    def upper_bound(self, name: ChunkName) -> int:
        """Return an upper bound on the metadata revisions (`seen`) that writers have sent with all puts and renewals of
        this chunk.

        Raises Unavailable (RevisionUnknown) until `set_current_revision` has been called.
        """
        with self._guard:
            if name[0] not in self._at_start:
                raise Unavailable(
                    "RevisionUnknown",
                    "the daemon cannot delete chunks yet: it has not received the current revision of space "
                    f"{name[0]} since it started",
                )
            return max(self._shard(name).upper_bound(name[1][:_PREFIX_BYTES]), self._at_start[name[0]])

    def record_gc_horizon(self, space: int, horizon: int) -> None:
        """Record the garbage collection horizon (the metadata revision below which chunks may be deleted). If it has
        risen, drop the entries below the previous horizon. Any value is safe.

        Dropping entries raises the floor, the revision assumed for chunks without an entry. Newer entries are kept,
        because deletions under the previous horizon may still be in flight, and a higher floor would refuse them.
        """
        with self._guard:
            if space in self._shards and horizon > (previous := self._horizons.get(space, 0)):
                self._horizons[space] = horizon
                for shard in self._shards[space].values():
                    shard.drop_oldest_entries(bisect_left(shard.revisions, previous))

    def count(self) -> int:
        """Return the total number of entries in all shards."""
        with self._guard:
            return sum(len(shard.revisions) for shards in self._shards.values() for shard in shards.values())

    def _shard(self, name: ChunkName) -> RevisionShard:
        return self._shards[name[0]][int.from_bytes(name[1][:2]) % SHARDS]


class RevisionShard:
    """One shard of the table of recent puts: prefixes of chunk ids with the metadata revisions that their writers had
    read, sorted by revision. Chunks with equal prefixes share an entry."""

    __slots__ = ("floor", "prefixes", "revisions")

    def __init__(self) -> None:
        self.prefixes = bytearray()
        self.revisions = array("q")
        self.floor = 0

    def record(self, prefix: bytes, seen: int) -> None:
        """Raise the revision recorded for a chunk id prefix to at least `seen`."""
        if (index := self._index_of(prefix)) is not None:
            if self.revisions[index] >= seen:
                return
            self._remove(index, index + 1)
        index = bisect_right(self.revisions, seen)
        self.revisions.insert(index, seen)
        self.prefixes[index * _PREFIX_BYTES : index * _PREFIX_BYTES] = prefix
        if len(self.revisions) > ENTRIES_MAX:
            self.drop_oldest_entries(1)

    def upper_bound(self, prefix: bytes) -> int:
        """Return an upper bound on all metadata revisions that writers have sent for the chunks with this id prefix."""
        index = self._index_of(prefix)
        return self.floor if index is None else max(self.floor, self.revisions[index])

    def drop_oldest_entries(self, count: int) -> None:
        """Drop the `count` entries with the lowest revisions, and raise `floor`, the revision assumed for chunks
        without an entry, to at least their revisions."""
        if count:
            self.floor = max(self.floor, self.revisions[count - 1])
            self._remove(0, count)

    def _index_of(self, prefix: bytes) -> int | None:
        offset = self.prefixes.find(prefix)
        while offset > 0 and offset % _PREFIX_BYTES:  # skip a misaligned match, which spans two entries
            offset = self.prefixes.find(prefix, offset + 1)
        return None if offset < 0 else offset // _PREFIX_BYTES

    def _remove(self, start: int, stop: int) -> None:
        del self.revisions[start:stop]
        del self.prefixes[start * _PREFIX_BYTES : stop * _PREFIX_BYTES]
