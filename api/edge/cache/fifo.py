"""The eviction policy of the cache: S3-FIFO with item sizes. Does no I/O.

A new item enters a small queue. If it is not used again before it reaches the end of that queue, it is evicted, and
only its name is remembered as a ghost. An item that was used again, or that is added again while it is a ghost, enters
the main queue. There, each use lets the item pass through the queue one more time. So a sequential scan only affects
the small queue.

Source: Yang et al., 'FIFO queues are all you need for cache eviction', SOSP 2023.
"""

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass

_SMALL_SHARE = 0.1
_USES_MAX = 3


@dataclass(slots=True)
class _Item:
    size: int
    uses: int = 0


class S3Fifo:
    """Tracks the names and sizes of cached items, and chooses which to evict. `size` is their total size."""

    def __init__(self) -> None:
        self._small: OrderedDict[bytes, _Item] = OrderedDict()
        self._main: OrderedDict[bytes, _Item] = OrderedDict()
        # The recently evicted items, stored as hashes of their names, which need less memory than the names.
        self._ghosts: OrderedDict[int, None] = OrderedDict()
        self._small_size = 0
        self.size = 0

    def __contains__(self, name: bytes) -> bool:
        return name in self._main or name in self._small

    def put(self, name: bytes, size: int, *, skip_small_queue: bool = False) -> None:
        """Add an item, or change its size. With `skip_small_queue`, a new item goes directly into the main queue."""
        item = self._main.get(name) or self._small.get(name)
        if item is None:
            is_ghost = hash(name) in self._ghosts
            self._ghosts.pop(hash(name), None)
            item = (self._main if skip_small_queue or is_ghost else self._small)[name] = _Item(0)
        if name in self._small:
            self._small_size += size - item.size
        self.size += size - item.size
        item.size = size

    def record_hit(self, name: bytes) -> None:
        """Record a cache hit for an item."""
        if item := self._main.get(name) or self._small.get(name):
            item.uses = min(item.uses + 1, _USES_MAX)

    def discard(self, name: bytes) -> None:
        """Remove an item if it is there."""
        if item := self._small.pop(name, None):
            self._small_size -= item.size
        if item := item or self._main.pop(name, None):
            self.size -= item.size

    def evict(self, capacity: int) -> Iterator[bytes]:
        """Evict items until the total size is within `capacity`, and yield their names."""
        while self.size > capacity:
            is_small = self._small_size > _SMALL_SHARE * capacity or not self._main
            name, item = (self._small if is_small else self._main).popitem(last=False)
            if is_small:
                self._small_size -= item.size
            if item.uses:
                item.uses = 0 if is_small else item.uses - 1
                self._main[name] = item
                continue
            self.size -= item.size
            if is_small:
                self._ghosts[hash(name)] = None
                while len(self._ghosts) > len(self._main) + len(self._small):
                    self._ghosts.popitem(last=False)
            yield name
