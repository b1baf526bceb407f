"""Fills a page of a listing by running several scans in one read transaction. A member runs this in a thread."""

import time
from collections.abc import Callable

import msgspec

from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.queries.full_pages import (
    FILL_PAGE_S_MAX,
    FillPage,
    Listing,
    Page,
    next_page_query,
    page_entries_field_name,
    page_size,
)
from metaraft.protocol.results import Failed
from metaraft.query.key_ranges import PAGE_BYTES_MAX
from metaraft.rows.cold_pages import MayBlock
from metaraft.rows.schema import Reader
from metaraft.rows.thread_reader import ThreadReader
from metaraft.rows.verified_rows import VerifyingReader

_SCANS_WITHOUT_THREAD = 16
"""The maximum number of scans per page when the rows are not read in a thread, as on a member whose drive is full."""


def fill_listing_page(rows: Reader, query: FillPage, scan: Callable[[Listing], Page | Failed]) -> Page | Failed:
    """Call `scan` repeatedly and merge the results, until the page is full or the time is up. Raises MayBlock if called
    on a member's event loop."""
    if isinstance(rows, VerifyingReader) and not isinstance(rows, ThreadReader):
        raise MayBlock
    until = time.monotonic() + min(query.patience_ms / 1000, FILL_PAGE_S_MAX)
    listing, left, size = query.listing, min(query.listing.limit, LIST_LIMIT_MAX), 0
    pages: list[Page] = []
    while not isinstance(page := scan(listing), Failed):
        pages.append(page)
        left, size = left - page_size(page), size + len(msgspec.msgpack.encode(page))
        is_late = time.monotonic() > until if isinstance(rows, ThreadReader) else len(pages) == _SCANS_WITHOUT_THREAD
        # Stop at half of PAGE_BYTES_MAX, so that one more scan still leaves the page below the RPC frame limit of twice
        # PAGE_BYTES_MAX.
        if page.next_after is None or left <= 0 or is_late or size > PAGE_BYTES_MAX // 2:
            names = {page_entries_field_name(page), "prefixes"} & {*page.__struct_fields__}
            joined = {name: tuple(entry for one in pages for entry in getattr(one, name)) for name in names}
            return msgspec.structs.replace(page, **joined)
        listing = next_page_query(listing, page, left)
    return page
