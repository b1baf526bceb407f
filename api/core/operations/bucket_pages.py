"""Lists buckets together with their usage or some of their settings.

The leader returns these details with each page of buckets, so a listing of all buckets costs one query for each page.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from msgspec.structs import replace

from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Usage
from metaraft.protocol.queries.buckets import BucketsFound, ListBuckets

type Read = Callable[[Query[Any]], Awaitable[Any]]


async def read_all_buckets(read: Read, query: ListBuckets) -> BucketsFound:
    """Read all pages of a bucket listing, and return them joined into one page."""
    page: BucketsFound = await read(query)
    joined = page
    while page.more:
        page = await read(replace(query, after=page.next_after))
        joined = BucketsFound(
            joined.buckets + page.buckets, False, None, joined.usages + page.usages, joined.settings + page.settings
        )
    return joined


def usage_by_bucket_name(page: BucketsFound) -> dict[str, Usage]:
    """Return the usage of each bucket in a page, keyed by bucket name. The query for the page must have set
    `with_usage`."""
    return {bucket.name: usage for bucket, usage in zip(page.buckets, page.usages, strict=True)}
