"""An in-memory cache of the newest log entries, with a size limit in bytes. Does no I/O."""

from metaraft.raft.log import Entry


class EntryCache:
    """A cache of the newest log entries, which are always consecutive.

    Above `bytes_max`, the oldest entries are evicted. An entry that is not durable yet is never evicted, because the
    cache has its only readable copy.
    """

    OVERHEAD_BYTES = 200
    """The memory that a cached entry uses besides its data: a tuple, two ints, a bytes header and a dict slot (measured
    with sys.getsizeof)."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._entries: dict[int, Entry] = {}
        self._oldest = 0
        self._durable = 0

    def get(self, index: int) -> Entry | None:
        """Return the entry at `index`, or None if it is not cached."""
        return self._entries.get(index)

    def append(self, entry: Entry) -> None:
        """Add the entry that follows the newest cached entry."""
        if not self._entries:
            self._oldest = entry.index
        assert entry.index == self._oldest + len(self._entries)
        self._entries[entry.index] = entry
        self._bytes += len(entry.data) + self.OVERHEAD_BYTES
        self._evict()

    def mark_entries_durable_up_to(self, index: int) -> None:
        """Record that the entries up to `index` are durable, which allows them to be evicted."""
        self._durable = index
        self._evict()

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on."""
        self._durable = min(self._durable, index - 1)
        newest = self._oldest + len(self._entries) - 1
        for at in range(max(index, self._oldest), newest + 1):
            self._remove(at)

    def reset(self, entry: Entry) -> None:
        """Remove all entries and add this one."""
        self._entries.clear()
        self._bytes = 0
        self.append(entry)

    def truncate_below(self, index: int) -> None:
        """Remove the entries below `index`."""
        while self._entries and self._oldest < index:
            self._remove_oldest()

    def _evict(self) -> None:
        while self._bytes > self._bytes_max and self._entries and self._oldest <= self._durable:
            self._remove_oldest()

    def _remove_oldest(self) -> None:
        self._remove(self._oldest)
        self._oldest += 1

    def _remove(self, index: int) -> None:
        self._bytes -= len(self._entries.pop(index).data) + self.OVERHEAD_BYTES
