"""Makes a database of the newest state that a copy and some logs reach together. Blocking, and changes no source.

The rows of the copy are written into a new file, so that no damaged page survives. They then get the entries that
follow. Apply is a pure function, so the rows are those that the cluster had. The caller verifies their set hash.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import batched
from pathlib import Path
from typing import NamedTuple

from metaraft.raft.log import Entry
from metaraft.rebuild.logs import EntrySpan, LogPosition, Piece, join
from metaraft.rows.lmdb import checked_rows, errors, open_environment
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.database import Store

_ROWS_AT_ONCE, _ENTRIES_AT_ONCE = 20_000, 256  # in one transaction (an entry has about 1 MiB at most)


class Route(NamedTuple):
    """The entries that lead from `start` to `end`. Of two routes, the better one has the higher `rank`."""

    start: LogPosition
    pieces: Sequence[Piece]
    end: LogPosition

    @property
    def rank(self) -> tuple[LogPosition, LogPosition]:
        return self.end, self.start

    def entries(self) -> Iterator[Entry]:
        """Raises as `EntrySpan.entries`."""
        for span, first, last in self.pieces:
            yield from span.entries(first, last)


def furthest(spans: Sequence[EntrySpan], start: LogPosition) -> Route:
    """The route to the highest position that can be reached. Damage before `start` does not matter. Pure."""
    for end in sorted({one.end for one in spans if one.end > start}, reverse=True):
        if (pieces := join(spans, start, end)) is not None:
            return Route(start, pieces, end)
    return Route(start, (), start)


def copy_rows(file: Path, folder: Path, map_bytes: int | None) -> None:
    """Create a database in a new folder. Raises Corrupt, OSError; a damaged file may also crash the process."""
    folder.mkdir(mode=0o700)
    with open_snapshot(file) as source, closing(open_environment(folder, map_bytes, create=True)) as target:
        for rows in batched((row[:2] for row in checked_rows(source)), _ROWS_AT_ONCE, strict=False):
            with errors(folder), target.begin(write=True) as txn:
                txn.cursor().putmulti(rows, append=True)


def apply_all(store: Store, entries: Iterable[Entry]) -> None:
    for batch in batched(entries, _ENTRIES_AT_ONCE, strict=False):
        store.apply(batch)
