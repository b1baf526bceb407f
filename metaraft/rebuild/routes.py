"""Builds a database with the newest state that can be reached from a database copy and some logs.

The rows of the copy are written into a new file, so that no damaged page survives. Then the log entries that follow are
applied. Applying is a pure function, so the result has the rows that the cluster had. The caller verifies the hash over
all rows. The functions block, and change none of the sources.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import batched
from pathlib import Path
from typing import NamedTuple

from metaraft.raft.log import Entry
from metaraft.rebuild.logs import EntrySpan, EntrySpanPart, LogPosition, join_spans_into_continuous_log
from metaraft.rows.lmdb import iter_verified_rows, open_environment, translate_lmdb_errors
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.database import Store

# Limits for one database transaction; a log entry has at most about 1 MiB.
_ROWS_PER_TRANSACTION, _ENTRIES_PER_TRANSACTION = 20_000, 256


class ReplayableLogRange(NamedTuple):
    """A continuous sequence of log entries from the position `start` to `end`. Of two such sequences, the one with the
    higher `rank` is better."""

    start: LogPosition
    pieces: Sequence[EntrySpanPart]
    end: LogPosition

    @property
    def rank(self) -> tuple[LogPosition, LogPosition]:
        return self.end, self.start

    def entries(self) -> Iterator[Entry]:
        """Yield the log entries from `start` to `end`, in order.

        Raises Corrupt if a file has changed since it was scanned, and OSError if it cannot be opened.
        """
        for span, first, last in self.pieces:
            yield from span.entries(first, last)


def find_longest_replayable_range(spans: Sequence[EntrySpan], start: LogPosition) -> ReplayableLogRange:
    """Return the longest continuous sequence of log entries that `spans` provide after the position `start`. Does no
    I/O.

    Damage before `start` does not matter.
    """
    for end in sorted({one.end for one in spans if one.end > start}, reverse=True):
        if (pieces := join_spans_into_continuous_log(spans, start, end)) is not None:
            return ReplayableLogRange(start, pieces, end)
    return ReplayableLogRange(start, (), start)


def copy_rows(file: Path, folder: Path, map_bytes: int | None) -> None:
    """Copy the rows of a database file into a new database in the new directory `folder`.

    Raises Corrupt if the file is damaged, and OSError if a drive fails. A damaged file may also crash the process.
    """
    folder.mkdir(mode=0o700)
    with open_snapshot(file) as source, closing(open_environment(folder, map_bytes, create=True)) as target:
        for rows in batched((row[:2] for row in iter_verified_rows(source)), _ROWS_PER_TRANSACTION, strict=False):
            with translate_lmdb_errors(folder), target.begin(write=True) as txn:
                txn.cursor().putmulti(rows, append=True)


def apply_entries_in_batches(store: Store, entries: Iterable[Entry]) -> None:
    for batch in batched(entries, _ENTRIES_PER_TRANSACTION, strict=False):
        store.apply(batch)
