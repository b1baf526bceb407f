"""Keeps the ids of the chunks that writers have stored on too few disks, until the steward has handled them. Does no
I/O.

The ids are only in memory, so some can be lost, for example in a restart. `dropped` counts such losses. When it has
grown, the steward scans all replicas to find the chunks.
"""

from collections.abc import Iterable
from itertools import islice

UNDER_REPLICATED_MAX = 10_000
PAGE_CHUNKS = 1000
"""Maximum number of chunk ids returned in one page."""


class UnderReplicatedChunks:
    """A bounded set of the ids of under-replicated chunks, oldest first.

    `dropped` grows whenever an id is lost, here or at a writer. `dropped_before_scan` is the number of these losses
    that the steward's last replica scan has covered.
    """

    def __init__(self) -> None:
        self.dropped = self.dropped_before_scan = 0
        self._ids: dict[bytes, None] = {}

    def __len__(self) -> int:
        return len(self._ids)

    @property
    def needs_replica_scan(self) -> bool:
        return self.dropped_before_scan < self.dropped

    def add(self, ids: Iterable[bytes], *, dropped: bool) -> None:
        """Add the ids of under-replicated chunks up to the size limit, and count the rest as lost. `dropped` means that
        the writer that reports them has lost some ids too."""
        self.dropped += dropped
        for chunk_id in ids:
            if len(self._ids) < UNDER_REPLICATED_MAX:
                self._ids[chunk_id] = None
            elif chunk_id not in self._ids:
                self.dropped += 1

    def next_page(self, done: Iterable[bytes], dropped_before_scan: int = 0) -> tuple[tuple[bytes, ...], bool]:
        """Forget the ids in `done`. Return the oldest remaining ids, and whether more follow."""
        # A value above `self.dropped` dates from before this daemon's restart, and is ignored.
        if self.dropped_before_scan < dropped_before_scan <= self.dropped:
            self.dropped_before_scan = dropped_before_scan
        for chunk_id in done:
            self._ids.pop(chunk_id, None)
        return tuple(islice(self._ids, PAGE_CHUNKS)), len(self._ids) > PAGE_CHUNKS
