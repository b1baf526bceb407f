"""Reads a database that is not in the page cache from a thread, without holding the GIL while it waits for a page."""

import time
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator
from math import inf
from typing import override

from metaraft.rows.ordered_rows import PrefetchingReader
from metaraft.rows.verified_rows import VerifyingReader

LISTING_TIME_LIMIT_S = 0.5
"""The time after which a page of a listing is cut off, so that the client requests the rest. It is far below the
timeout of one attempt."""

_ROWS_BEFORE_READ_AHEAD = 8  # so that lookups and short ranges cost nothing


class _ReadAhead:
    """The state of `PrefetchingReader.follow_listing` for one key range."""

    rows = 0
    due = b""
    steps: Generator[bytes, bytes] | None = None


class _ListingTimeout(Exception):
    pass


class ThreadReader(VerifyingReader):
    """A row reader for use in a thread, which prefetches the pages ahead of a scan. Its `VerifiedPages` must have
    `may_be_cold`."""

    _read_aheads: defaultdict[bytes, _ReadAhead] | None = None  # during a listing, by the end of each key range

    @override
    def first(self, start: bytes, stop: bytes, skips_long: bool = False) -> tuple[bytes, bytes] | None:
        if (row := super().first(start, stop, skips_long)) is not None and self._read_aheads is not None:
            self._read_ahead(self._read_aheads[stop], row[0], stop)
        return row

    @override
    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        ahead = _ReadAhead()
        for row in super().scan(start, stop):
            if row[0] >= ahead.due:
                self._read_ahead(ahead, row[0], stop)
            yield row

    def _read_ahead(self, ahead: _ReadAhead, key: bytes, stop: bytes) -> None:
        ahead.rows += 1
        if key >= ahead.due and ahead.rows > _ROWS_BEFORE_READ_AHEAD:
            if ahead.steps is None:
                ahead.steps = PrefetchingReader(self.pages.tree, self._txn, self.pages.commit.root).follow_listing(stop)
                next(ahead.steps)
            ahead.due = ahead.steps.send(key)

    def read_listing_page[T](self, read: Callable[[int], T], rows_max: int) -> T:
        """Read one page of a listing by calling `read` with a row limit.

        The limit is `rows_max`, or the number of rows that the drive delivers within `LISTING_TIME_LIMIT_S` if that is
        lower.
        """
        lookups, until = 0, time.monotonic() + LISTING_TIME_LIMIT_S

        def count_lookup() -> float:
            nonlocal lookups
            lookups += 1
            if time.monotonic() > until:
                raise _ListingTimeout
            return -inf

        self.check_at, self._check, self._read_aheads = -inf, count_lookup, defaultdict(_ReadAhead)
        try:
            return read(rows_max)
        except _ListingTimeout:
            pass
        finally:
            self.check_at, self._read_aheads = inf, None
        # This second call of `read` is fast, because the first call, which timed out, has loaded these rows into the
        # page cache.
        return read(min(lookups, rows_max))
