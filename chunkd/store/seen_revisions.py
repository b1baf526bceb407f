"""The highest `seen` revision with which each chunk was put or renewed: garbage collection must not overtake it.

A writer sends the metadata revision it has read (`seen`) with every put and renew. The metadata refuses a commit that
relies on an acknowledgement whose `seen` is below the space's horizon. So a chunk may be deleted under horizon z only
if every acknowledgement for it had `seen < z`.

The values are kept in memory. After a start they are unknown, and the cluster's current revision stands in for all of
them: no writer can have read a higher one before. That revision must have been read after this process started. The
caller proves it by sending the process's `boot` id; a `seen` that arrives with a put proves nothing of the kind. Until
then nothing is deleted.

Only recent puts need an entry of their own. Entries below the horizon are dropped, and a floor stands in for them,
because a deletion under an older horizon may still arrive. So the bound of a chunk never falls.
"""

import threading
from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict

from cluster.errors import Refused, Unavailable

type Name = tuple[int, bytes]
"""Space and chunk id."""

SHARDS = 4096
"""Shards of a space (the search of a full shard takes some microseconds)."""

ENTRIES_MAX = 4096
"""Entries of a shard; beyond it the oldest entry is dropped. All shards then take 256 MiB, and hold an hour of more
than 4,000 puts a second."""

_PREFIX_BYTES = 8


class Seen:
    """Highest `seen` per chunk, in 16 bytes for each recent put. Thread-safe."""

    def __init__(self, boot: bytes) -> None:
        self.boot = boot
        self._guard = threading.Lock()
        self._shards = defaultdict[int, defaultdict[int, Shard]](lambda: defaultdict(Shard))  # by space and number
        self._at_start: dict[int, int] = {}  # the current revision of each space, as first reported
        self._horizons: dict[int, int] = {}

    def note(self, name: Name, seen: int) -> None:
        """Call before a put or renew with this `seen` is acknowledged."""
        with self._guard:
            self._shard(name).note(name[1][:_PREFIX_BYTES], seen)

    def set_current_revision(self, space: int, boot: bytes, revision: int) -> None:
        """Set the cluster's current revision, read by a caller that had got `boot` from this process before.

        Raises Refused (StaleBoot) for the boot id of another process.
        """
        if boot != self.boot:
            raise Refused("StaleBoot", "the daemon has restarted since it sent this boot id; read its status again")
        with self._guard:
            self._at_start.setdefault(space, revision)

    def of(self, name: Name) -> int:
        """An upper bound of `seen` over all acknowledgements for this chunk. Raises Unavailable (RevisionUnknown)."""
        with self._guard:
            if name[0] not in self._at_start:
                raise Unavailable(
                    "RevisionUnknown",
                    f"this daemon has not received the current revision of space {name[0]} since it started",
                )
            return max(self._shard(name).of(name[1][:_PREFIX_BYTES]), self._at_start[name[0]])

    def note_horizon(self, space: int, horizon: int) -> None:
        """If the horizon has risen, drop the entries below the previous horizon. Any value is safe.

        Deletions under the previous horizon may still be on their way, and a higher floor would refuse them.
        """
        with self._guard:
            if space in self._shards and horizon > (previous := self._horizons.get(space, 0)):
                self._horizons[space] = horizon
                for shard in self._shards[space].values():
                    shard.drop_oldest(bisect_left(shard.revisions, previous))

    def count(self) -> int:
        """The number of entries."""
        with self._guard:
            return sum(len(shard.revisions) for shards in self._shards.values() for shard in shards.values())

    def _shard(self, name: Name) -> "Shard":
        return self._shards[name[0]][int.from_bytes(name[1][:2]) % SHARDS]


class Shard:
    """Prefixes of chunk ids with their revisions, sorted by revision. Chunks with equal prefixes share an entry."""

    __slots__ = ("floor", "prefixes", "revisions")

    def __init__(self) -> None:
        self.prefixes = bytearray()
        self.revisions = array("q")
        self.floor = 0

    def note(self, prefix: bytes, seen: int) -> None:
        """Raise the revision of a prefix to `seen`."""
        if (index := self._index(prefix)) is not None:
            if self.revisions[index] >= seen:
                return
            self._remove(index, index + 1)
        index = bisect_right(self.revisions, seen)
        self.revisions.insert(index, seen)
        self.prefixes[index * _PREFIX_BYTES : index * _PREFIX_BYTES] = prefix
        if len(self.revisions) > ENTRIES_MAX:
            self.drop_oldest(1)

    def of(self, prefix: bytes) -> int:
        """An upper bound of all revisions that were noted for a prefix."""
        index = self._index(prefix)
        return self.floor if index is None else max(self.floor, self.revisions[index])

    def drop_oldest(self, count: int) -> None:
        """Replace the first entries by the floor."""
        if count:
            self.floor = max(self.floor, self.revisions[count - 1])
            self._remove(0, count)

    def _index(self, prefix: bytes) -> int | None:
        offset = self.prefixes.find(prefix)
        while offset > 0 and offset % _PREFIX_BYTES:  # the match spans two entries
            offset = self.prefixes.find(prefix, offset + 1)
        return None if offset < 0 else offset // _PREFIX_BYTES

    def _remove(self, start: int, stop: int) -> None:
        del self.revisions[start:stop]
        del self.prefixes[start * _PREFIX_BYTES : stop * _PREFIX_BYTES]
