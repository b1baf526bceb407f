"""Listings of a bucket's objects, versions and multipart uploads: page by page, keys in byte order.

A page shows the bucket at one moment. One query to the metadata looks at a bounded number of rows, so a page may take
several queries. They continue until the page is full, its time is over (`listing_until`), or the metadata changes.
A page that ends early may be empty, as in Amazon S3.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import chain, compress
from typing import Any

import msgspec

from api.access.call import Call
from api.admission.places import take_large_place
from api.data.readability import Readability
from api.operations.commits import read
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Which
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, DiffFound
from metaraft.protocol.queries.chunks import GetSpace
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

type _Found = ObjectsFound | VersionsFound | UploadsFound | DiffFound

LISTING_S = 5.0
"""A page that is not full after this time is returned short, with its marker (sparse listings read many rows)."""

LISTING_SHARE = 0.5
"""The share of a request's time after which a page is also returned short (chosen). The last query needs time for its
response, even during an election."""


def listing_until(now: float, call: Call) -> float:
    """The time after which a listing sends no further query."""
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
        objects, prefixes, last = await self._fill(
            ListObjects(
                bucket=bucket, prefix=prefix, delimiter=delimiter, after=after, with_attributes=with_attributes
            ),
            limit,
            lambda found: found.objects,
            lambda after: {"after": after},
            call,
        )
        if with_attributes:
            _require_attributes(objects)
        return ObjectsFound(objects, prefixes, last.next_after, last.bucket)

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
            with_attributes=with_attributes,
        )
        versions, prefixes, last = await self._fill(
            query,
            limit,
            lambda found: found.versions,
            lambda after: {"after_key": after[0], "after_revision": after[1], "after_null": False, "after_id": ""},
            call,
        )
        if with_attributes:
            _require_attributes(versions)
        return VersionsFound(last.bucket, versions, prefixes, last.next_after)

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
        uploads, prefixes, last = await self._fill(
            ListUploads(bucket=bucket, prefix=prefix, delimiter=delimiter, after_key=after_key, after_id=after_id),
            limit,
            lambda found: found.uploads,
            lambda after: {"after_key": after[0], "after_id": after[1]},
            call,
        )
        return UploadsFound(last.bucket, uploads, prefixes, last.next_after)

    async def differences(self, query: DiffBucket, call: Call) -> DiffFound:
        """At most `query.limit` differences. Raises the errors of the query."""
        found, _, last = await self._fill(
            query, query.limit, lambda found: found.differences, lambda after: {"after": after}, call
        )
        return DiffFound(last.bucket, found, last.next_after)

    async def _fill[F: _Found, E](
        self,
        query: Query[F],
        limit: int,
        entries_of: Callable[[F], Sequence[E]],
        following: Callable[[Any], Mapping[str, object]],
        call: Call,
    ) -> tuple[tuple[E, ...], tuple[str, ...], F]:
        """Fill one page by as many queries as it takes. Returns entries, common prefixes and the last response.

        `limit` (1 or more) counts entries and prefixes together. `following` returns the fields of the query that
        continues at a response's `next_after`.
        """
        call.deadline += await take_large_place()
        until, query = listing_until(self._clock(), call), msgspec.structs.replace(query, limit=limit)

        def room(responses: Sequence[F]) -> int:
            if responses[-1].next_after is None or self._clock() >= until:
                return 0
            return limit - sum(len(entries_of(found)) + len(_prefixes(found)) for found in responses)

        first = await read(self._meta, query, call)
        joined: list[F] = []
        if room([first]) > 0:
            # Responses can only be joined if they were read between two equal revisions, so the first is read again.
            revision = await self._revision(query, first, call)
            while True:
                found = await read(self._meta, query, call)
                if await self._revision(query, first, call) != revision:
                    break
                joined.append(found)
                if (left := room(joined)) <= 0:
                    break
                query = msgspec.structs.replace(query, limit=left, **following(found.next_after))
        joined = joined or [first]
        return tuple(chain(*map(entries_of, joined))), tuple(chain(*map(_prefixes, joined))), joined[-1]

    async def _revision(self, query: Query[Any], found: _Found, call: Call) -> int:
        """A number that changes whenever the result of a listing may change. It is constant for an alias."""
        if isinstance(query, ListObjects | ListVersions) and found.bucket and found.bucket.name != query.bucket:
            return 0
        return (await read(self._meta, GetSpace(), call)).space.revision


def _require_attributes(entries: Sequence[ListedObject | ListedVersion]) -> None:
    if any(one.attributes is None for one in entries):  # the leader runs an older release
        raise level_too_low(4, "A listing with metadata")


def _prefixes(found: _Found) -> tuple[str, ...]:
    return () if isinstance(found, DiffFound) else found.prefixes
