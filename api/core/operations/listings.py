"""Listings of a bucket's objects, versions and multipart uploads: page by page, keys in byte order.

A page shows the bucket at one moment. One scan of the metadata looks at a bounded number of rows. For a page that has
to skip more, the leader scans on in one read transaction, until the page is full or `LISTING_S` have passed.
A page that ends early may be empty, as in Amazon S3.
"""

from collections.abc import Callable, Sequence
from itertools import compress
from typing import cast

from api.core.access.call import Call
from api.core.data.readability import Readability
from api.core.operations.commits import read
from api.runtime.admission.request_slots import take_large_place
from cluster.errors import suppress_refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Which
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, DiffFound
from metaraft.protocol.queries.full_pages import FILL_S_MAX, FillPage, Page, page_size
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
from metaraft.protocol.retry import level_too_low

LISTING_S = FILL_S_MAX
"""A page that is not full after this time is returned short, with its marker (sparse listings read many rows)."""

LISTING_SHARE = 0.5
"""The share of a request's time after which a page is also returned short. The last query needs time for its
response, even during an election."""


def listing_until(now: float, call: Call) -> float:
    """The time after which a listing sends no additional query."""
    return now + min(LISTING_S, LISTING_SHARE * (call.deadline - now))


class Listing:
    """Operations that list objects, versions and multipart uploads."""

    def __init__(self, meta: Metadata, clock: Callable[[], float], readability: Readability | None = None) -> None:
        self._readability = readability
        self._meta = meta
        self._clock = clock

    async def page(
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
        """At most `limit` entries after `after`. Raises Refused (NoSuchBucket; LevelTooLow for attributes)."""
        query = ListObjects(bucket, prefix, delimiter, after, limit, with_attributes)
        found = await self._fill(query, call)
        if with_attributes:
            _require_attributes(found.objects)
        return found

    async def versions(
        self,
        bucket: str,
        prefix: str,
        delimiter: str,
        after_key: str,
        after: Which | None,
        limit: int,
        call: Call,
        *,
        with_attributes: bool = False,
    ) -> VersionsFound:
        """At most `limit` versions and common prefixes after the version `after` of `after_key` (None: after all of
        them), the newest of a key first. Raises as `page`."""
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
        found = await self._fill(query, call)
        if with_attributes:
            _require_attributes(found.versions)
        return found

    async def checked_page(self, bucket: str, page: ObjectsFound, call: Call) -> tuple[ObjectsFound, set[int]]:
        """As much of a page as could be checked in time, and the revisions of its objects that cannot be read."""
        objects, unreadable = await self._check(bucket, page.objects, call)
        if len(objects) < len(page.objects):
            last = objects[-1].key
            page = ObjectsFound(objects, tuple(one for one in page.prefixes if one < last), last, page.bucket)
        return page, unreadable

    async def checked_versions(self, bucket: str, page: VersionsFound, call: Call) -> tuple[VersionsFound, set[int]]:
        """As `checked_page`."""
        versions, unreadable = await self._check(bucket, page.versions, call)
        if len(versions) < len(page.versions):
            last = versions[-1]
            prefixes = tuple(one for one in page.prefixes if one < last.key)
            page = VersionsFound(page.bucket, versions, prefixes, (last.key, last.revision))
        return page, unreadable

    async def _check[E: ListedObject | ListedVersion](
        self, bucket: str, entries: tuple[E, ...], call: Call
    ) -> tuple[tuple[E, ...], set[int]]:
        """Callers without a key get no check, because one request can cause thousands of seeks."""
        if (readability := self._readability) is None or call.principal.kind == "anonymous":
            return entries, set()

        def name(one: ListedObject | ListedVersion) -> ObjectName | None:
            which = Which(None if one.null else one.revision) if isinstance(one, ListedVersion) else None
            return ObjectName(bucket, one.key, which) if readability.needs_disks(one.size, one.etag) else None

        verdicts = await readability.unreadable([*map(name, entries)], call.deadline)
        return entries[: len(verdicts)], {one.revision for one in compress(entries, verdicts)}

    async def uploads(
        self, bucket: str, prefix: str, delimiter: str, after_key: str, after_id: bytes, limit: int, call: Call
    ) -> UploadsFound:
        """At most `limit` uploads and common prefixes after the upload `after_id` of `after_key` (empty: after all of
        that key), by key, then by start. Raises Refused (NoSuchBucket)."""
        query = ListUploads(
            bucket=bucket, prefix=prefix, delimiter=delimiter, after_key=after_key, after_id=after_id, limit=limit
        )
        return await self._fill(query, call)

    async def differences(self, query: DiffBucket, call: Call) -> DiffFound:
        """At most `query.limit` differences. Raises the errors of the query."""
        return await self._fill(query, call)

    async def _fill[F: Page](self, query: Query[F], call: Call) -> F:
        """The page of a query. If one scan leaves it short, the leader reads it again and goes on."""
        call.deadline += await take_large_place()
        until, listing = listing_until(self._clock(), call), cast(AnyListing, query)
        first = await read(self._meta, query, call)
        if first.next_after is not None and page_size(first) < listing.limit and self._clock() < until:
            call.deadline += LISTING_S
            with suppress_refused("BadQuery"):  # the leader runs an older release
                return cast(F, await read(self._meta, FillPage(listing, int(LISTING_S * 1000)), call))
        return first


def _require_attributes(entries: Sequence[ListedObject | ListedVersion]) -> None:
    if any(one.attributes is None for one in entries):  # the leader runs an older release
        raise level_too_low(4, "A listing with metadata")
