"""Lists a bucket's objects, versions and multipart uploads, page by page, with keys in byte order.

A page shows the bucket at one moment. One scan of the metadata examines a bounded number of rows. If a page has to skip
more rows, the leader continues to scan in one read transaction, until the page is full or `LISTING_S` have passed. A
page that ends early may be empty, as in Amazon S3.
"""

from collections.abc import Callable
from itertools import compress
from typing import cast

from api.core.access.call import Call
from api.core.data.readability import ReadabilityChecker
from api.core.operations.commits import read
from api.runtime.admission.request_slots import acquire_large_document_slot
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, DiffFound
from metaraft.protocol.queries.full_pages import FILL_PAGE_S_MAX, FillPage, Page, page_size
from metaraft.protocol.queries.full_pages import Listing as AnyListing
from metaraft.protocol.queries.objects import (
    ListedObject,
    ListedVersion,
    ListObjects,
    ListVersions,
    ObjectsFound,
    VersionsFound,
)
from metaraft.protocol.queries.uploads import ListUploads, UploadsFound

LISTING_S = FILL_PAGE_S_MAX
"""The time after which a listing returns an incomplete page with its continuation marker. Filling a page can take long
if few of the metadata rows that it reads match."""

LISTING_TIME_FRACTION = 0.5
"""The fraction of a request's remaining time after which an incomplete page is returned. The rest is reserved for the
response to the last query, even during an election."""


def listing_deadline(now: float, call: Call) -> float:
    """Return the time after which a listing must not send another query."""
    return now + min(LISTING_S, LISTING_TIME_FRACTION * (call.deadline - now))


class Listing:
    """Operations that list objects, versions and multipart uploads."""

    def __init__(
        self, meta: Metadata, clock: Callable[[], float], readability: ReadabilityChecker | None = None
    ) -> None:
        self._readability = readability
        self._meta = meta
        self._clock = clock

    async def list_objects(
        self,
        bucket: str,
        prefix: str,
        delimiter: str,
        after: str,
        limit: int,
        call: Call,
        *,
        with_attributes: bool = False,
    ) -> ObjectsFound:
        """List up to `limit` objects and common prefixes after the key `after`.

        Raises Refused (NoSuchBucket).
        """
        query = ListObjects(bucket, prefix, delimiter, after, limit, with_attributes)
        return await self._read_full_page(query, call)

    async def list_versions(
        self,
        bucket: str,
        prefix: str,
        delimiter: str,
        after_key: str,
        after: VersionSelector | None,
        limit: int,
        call: Call,
        *,
        with_attributes: bool = False,
    ) -> VersionsFound:
        """List up to `limit` versions and common prefixes, with the newest version of each key first.

        The page starts after the version `after` of `after_key`, or after all versions of that key if `after` is None.
        Raises the same errors as `list_objects`.
        """
        query = ListVersions(
            bucket=bucket,
            prefix=prefix,
            delimiter=delimiter,
            after_key=after_key,
            after_revision=None if after is None else after.revision,
            after_null=after is not None and after.revision is None,
            after_id="" if after is None else after.version_id,
            limit=limit,
            with_attributes=with_attributes,
        )
        return await self._read_full_page(query, call)

    async def find_unreadable_objects(
        self, bucket: str, page: ObjectsFound, call: Call
    ) -> tuple[ObjectsFound, set[int]]:
        """Check which objects of a page are readable. Return the part of the page that was checked in time, and the
        revisions of its unreadable objects."""
        objects, unreadable = await self._find_unreadable_entries(bucket, page.objects, call)
        if len(objects) < len(page.objects):
            last = objects[-1].key
            page = ObjectsFound(objects, tuple(one for one in page.prefixes if one < last), last, page.bucket)
        return page, unreadable

    async def find_unreadable_versions(
        self, bucket: str, page: VersionsFound, call: Call
    ) -> tuple[VersionsFound, set[int]]:
        """Check which versions of a page are readable. Return the part of the page that was checked in time, and the
        revisions of its unreadable versions."""
        versions, unreadable = await self._find_unreadable_entries(bucket, page.versions, call)
        if len(versions) < len(page.versions):
            last = versions[-1]
            prefixes = tuple(one for one in page.prefixes if one < last.key)
            page = VersionsFound(page.bucket, versions, prefixes, (last.key, last.revision))
        return page, unreadable

    async def _find_unreadable_entries[E: ListedObject | ListedVersion](
        self, bucket: str, entries: tuple[E, ...], call: Call
    ) -> tuple[tuple[E, ...], set[int]]:
        """Return the entries whose readability was checked in time, and the revisions of the unreadable entries.

        Nothing is checked for anonymous callers, because one request can cause thousands of disk seeks.
        """
        if (readability := self._readability) is None or call.principal.kind == "anonymous":
            return entries, set()

        def object_to_check(one: ListedObject | ListedVersion) -> ObjectName | None:
            if isinstance(one, ListedObject) and one.is_inline:
                return None
            which = VersionSelector(None if one.null else one.revision) if isinstance(one, ListedVersion) else None
            return ObjectName(bucket, one.key, which) if readability.may_have_chunks(one.size, one.etag) else None

        verdicts = await readability.check_which_objects_unreadable([*map(object_to_check, entries)], call.deadline)
        return entries[: len(verdicts)], {one.revision for one in compress(entries, verdicts)}

    async def list_uploads(
        self, bucket: str, prefix: str, delimiter: str, after_key: str, after_id: bytes, limit: int, call: Call
    ) -> UploadsFound:
        """List up to `limit` uploads and common prefixes, ordered by key and then by start time.

        The page starts after the upload `after_id` of `after_key`, or after all uploads of that key if `after_id` is
        empty. Raises Refused (NoSuchBucket).
        """
        query = ListUploads(
            bucket=bucket, prefix=prefix, delimiter=delimiter, after_key=after_key, after_id=after_id, limit=limit
        )
        return await self._read_full_page(query, call)

    async def list_differences(self, query: DiffBucket, call: Call) -> DiffFound:
        """Return up to `query.limit` differences between two states of a bucket. Raises the errors of the query."""
        return await self._read_full_page(query, call)

    async def _read_full_page[F: Page](self, query: Query[F], call: Call) -> F:
        """Run a listing query and return its page. If one scan does not fill the page, ask the leader to repeat the
        query and scan more rows."""
        call.deadline += await acquire_large_document_slot()
        until, listing = listing_deadline(self._clock(), call), cast(AnyListing, query)
        first = await read(self._meta, query, call)
        if first.next_after is not None and page_size(first) < listing.limit and self._clock() < until:
            call.deadline += LISTING_S
            return cast(F, await read(self._meta, FillPage(listing, int(LISTING_S * 1000)), call))
        return first
