"""The chunks that writers have stored on too few disks, kept until the steward has dealt with them. Pure.

They are in memory only. The steward counts all chunks when `dropped` has grown, as after a restart that lost some.
"""

from collections.abc import Iterable
from itertools import islice

SHORT_MAX = 10_000
PAGE = 1000
"""Chunk ids that are kept, and that are returned at once."""


class ShortChunks:
    """A bounded set of chunk ids, oldest first. `dropped` grows whenever one is lost, here or at a writer.
    The steward's last count has made up for `counted` of these losses."""

    def __init__(self) -> None:
        self.dropped = self.counted = 0
        self._ids: dict[bytes, None] = {}

    def __len__(self) -> int:
        return len(self._ids)

    @property
    def awaits_count(self) -> bool:
        return self.counted < self.dropped

    def add(self, ids: Iterable[bytes], *, dropped: bool) -> None:
        """Keep what there is room for. `dropped`: the writer has lost some."""
        self.dropped += dropped
        for chunk_id in ids:
            if len(self._ids) < SHORT_MAX:
                self._ids[chunk_id] = None
            elif chunk_id not in self._ids:
                self.dropped += 1

    def next_page(self, done: Iterable[bytes], counted: int = 0) -> tuple[tuple[bytes, ...], bool]:
        """Forget those that are done; the oldest of the others, and whether more follow."""
        if self.counted < counted <= self.dropped:  # a higher number is from before a restart
            self.counted = counted
        for chunk_id in done:
            self._ids.pop(chunk_id, None)
        return tuple(islice(self._ids, PAGE)), len(self._ids) > PAGE
