"""The query that fills one page of a listing, even if that requires skipping more rows than an ordinary query may
read."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, DiffFound
from metaraft.protocol.queries.objects import ListObjects, ListVersions, ObjectsFound, VersionsFound
from metaraft.protocol.queries.uploads import ListUploads, UploadsFound

type Listing = ListObjects | ListVersions | ListUploads | DiffBucket
type Page = ObjectsFound | VersionsFound | UploadsFound | DiffFound

FILL_PAGE_S_MAX = 5.0
"""The maximum time to spend on filling a page. After this time, the incomplete page is returned with its continuation
marker."""


class FillPage(Query[Page], frozen=True, tag="fill_page"):
    """Run `listing` repeatedly in one read transaction until its page is full or `patience_ms` have passed. The page is
    therefore consistent, whatever is written meanwhile. The refusals are those of `listing`."""

    listing: Listing
    patience_ms: int


def page_entries_field_name(page: Page) -> str:
    """Return the name of the field that holds the entries of this type of page."""
    return next(name for name in ("objects", "versions", "uploads", "differences") if hasattr(page, name))


def page_size(page: Page) -> int:
    """Return the number of entries and common prefixes in a page."""
    return len(getattr(page, page_entries_field_name(page))) + len(getattr(page, "prefixes", ()))


def next_page_query(listing: Listing, page: Page, limit: int) -> Listing:
    """Return the query for the page after `page`, which must have a `next_after`."""
    match page:
        case VersionsFound(next_after=(key, revision)):
            fields: dict[str, object] = {"after_key": key, "after_revision": revision, "after_null": False}
            fields["after_id"] = ""
        case UploadsFound(next_after=(key, upload_id)):
            fields = {"after_key": key, "after_id": upload_id}
        case _:
            fields = {"after": page.next_after}
    return msgspec.structs.replace(listing, limit=limit, **fields)
