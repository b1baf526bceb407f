"""Searches a bucket by tags, metadata and listing attributes, and decides which objects' tags and headers a caller may
see.

A match reveals a tag, and so do the length of a page, its cursor and the time that it takes. So the members only get
the conditions on tags and metadata if the caller may read these on every key under the prefix. Otherwise the members
apply the other conditions, and this process compares the tags and metadata of the objects that it has authorized.
"""

from collections.abc import Sequence
from itertools import compress
from typing import NamedTuple

from msgspec.structs import replace

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.check import Check
from api.core.access.principal import Context
from api.core.operations.commits import read
from api.runtime.http.version_ids import version_id_of
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import Version, VersionSelector
from metaraft.protocol.queries.objects import FindObjects, ListedObject, ListedVersion
from metaraft.protocol.search import FilterMatcher

INDIVIDUALLY_AUTHORIZED_MAX = 128
"""The maximum number of objects on a page of search results that are authorized individually.

They fit in one response even with the largest tags and headers, so the cursor does not depend on the size of the tags
and headers.
"""

type Entry = ListedObject | ListedVersion

_TAGS, _HEADERS = "s3:GetObjectTagging", "s3:GetObject"
_VERSION_ACTIONS = {_TAGS: "s3:GetObjectVersionTagging", _HEADERS: "s3:GetObjectVersion"}


class SearchResultPage(NamedTuple):
    """One page of search results. `denied` counts the objects that were left out, matching or not, because the caller
    may not read their tags or metadata."""

    objects: Sequence[ListedObject]
    denied: int
    next_after: str | None
    folders: Sequence[str] = ()


class ReadableAttributes(NamedTuple):
    """Whether a caller may read the tags and the headers of one object. The `headers` include its user metadata."""

    tags: bool
    headers: bool


async def search(
    meta: Metadata, authorizer: Authorizer, query: FindObjects, call: Call, context: Context
) -> SearchResultPage:
    """Return one page of search results. The caller must already be authorized to list the prefix.

    Raises Refused (NoSuchBucket, InvalidArgument).
    """
    wanted = query.filter
    actions = [*compress((_TAGS, _HEADERS), (wanted.tags, wanted.metadata))]

    async def may_read_all() -> bool:
        return all(
            [await authorizer.allows_on_prefix(one, query.bucket, query.prefix, call, context) for one in actions]
        )

    if await may_read_all():
        found = await read(meta, query, call)
        if await may_read_all():  # check the permission again, because the search may have revealed newer access rules
            return SearchResultPage(found.objects, 0, found.next_after, found.prefixes)
    public, limit = replace(wanted, tags={}, metadata={}), min(query.limit, INDIVIDUALLY_AUTHORIZED_MAX)
    found = await read(meta, replace(query, filter=public, limit=limit, with_attributes=True), call)
    allowed: Sequence[ListedObject] = found.objects
    for action in actions:
        allowed = [
            *compress(allowed, await _authorize_each_entry(authorizer, action, query.bucket, allowed, call, context))
        ]
    accepts = FilterMatcher(wanted).accepts_tags_and_metadata
    matches = [one for one in allowed if accepts(_entry_attributes(one).tags, _entry_attributes(one).user_metadata)]
    return SearchResultPage(matches, len(found.objects) - len(allowed), found.next_after)


async def readable_attributes(
    authorizer: Authorizer, bucket: str, entries: Sequence[Entry], call: Call, context: Context
) -> list[ReadableAttributes]:
    """Return for each listing entry whether the caller may read its tags and its headers. The call must have just read
    the listing `with_attributes`."""
    verdicts = [
        await _authorize_each_entry(authorizer, action, bucket, entries, call, context) for action in (_TAGS, _HEADERS)
    ]
    return [*map(ReadableAttributes, *verdicts, strict=False)]


async def _authorize_each_entry(
    authorizer: Authorizer, action: str, bucket: str, entries: Sequence[Entry], call: Call, context: Context
) -> list[bool]:
    def check(one: Entry) -> Check:
        if isinstance(one, ListedObject):
            return Check(action, bucket, one.key, context)
        return Check(
            _VERSION_ACTIONS[action], bucket, one.key, context, VersionSelector.from_version_id(version_id_of(one))
        )

    return await authorizer.check_access_to_listed_versions(
        bucket, [(check(one), _entry_attributes(one)) for one in entries], call
    )


def _entry_attributes(entry: Entry) -> Version:
    assert entry.attributes is not None, "the listing was requested with attributes"
    return entry.attributes
