"""The query for a page of a listing that has to skip more rows than one query reads."""

import msgspec

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, DiffFound
from metaraft.protocol.queries.objects import ListObjects, ListVersions, ObjectsFound, VersionsFound
from metaraft.protocol.queries.uploads import ListUploads, UploadsFound

type Listing = ListObjects | ListVersions | ListUploads | DiffBucket
type Page = ObjectsFound | VersionsFound | UploadsFound | DiffFound

FILL_S_MAX = 5.0
"""A page that is not full after this time is returned short, with its marker."""


class FillPage(Query[Page], frozen=True, tag="fill_page"):
    """The page of `listing`, which continues in one read transaction until it is full or `patience_ms` have passed. So
    the page shows one moment, whatever is written meanwhile. Refused: as `listing`."""

    listing: Listing
    patience_ms: int


def entries_field(page: Page) -> str:
    """The name of the field with a page's entries, which is the first that its type has of these."""
    return next(name for name in ("objects", "versions", "uploads", "differences") if hasattr(page, name))


def page_size(page: Page) -> int:
    """The number of entries and common prefixes."""
    return len(getattr(page, entries_field(page))) + len(getattr(page, "prefixes", ()))


def following(listing: Listing, page: Page, limit: int) -> Listing:
    """The query for the rows after a page that has a `next_after`."""
    match page:
        case VersionsFound(next_after=(key, revision)):
            fields: dict[str, object] = {"after_key": key, "after_revision": revision, "after_null": False}
            fields["after_id"] = ""
        case UploadsFound(next_after=(key, upload_id)):
            fields = {"after_key": key, "after_id": upload_id}
        case _:
            fields = {"after": page.next_after}
    return msgspec.structs.replace(listing, limit=limit, **fields)
