"""Lists buckets together with their usage or some of their settings.

The leader returns these details with each page of buckets, so a listing of all buckets costs one query for each page.
A leader of an older release returns only the buckets, and then each detail of each bucket costs an additional query.
"""

from collections.abc import Awaitable, Callable
from typing import Any, cast

from msgspec.structs import replace

from cluster.errors import suppress_refused
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.model import Bucket, Usage
from metaraft.protocol.queries.buckets import BucketsFound, GetBucketSetting, GetUsage, ListBuckets

type Read = Callable[[Query[Any]], Awaitable[Any]]


async def read_buckets(read: Read, query: ListBuckets) -> BucketsFound:
    """Read one page of buckets, with the usage and the settings that the query requests.

    A bucket that is deleted during the read may be left out. Errors of `read` propagate.
    """
    page = cast(BucketsFound, await read(query))
    if not page.buckets or page.usages or page.settings or not (query.with_usage or query.settings):
        return page
    found: list[tuple[Bucket, Usage, dict[str, bytes]]] = []
    for bucket in page.buckets:
        with suppress_refused("NoSuchBucket"):
            usage = (await read(GetUsage(bucket.name))).usage if query.with_usage else Usage()
            values = {name: (await read(GetBucketSetting(bucket.name, name))).value for name in query.settings}
            found.append((bucket, usage, {name: value for name, value in values.items() if value is not None}))
    buckets, usages, settings = zip(*found, strict=True) if found else ((), (), ())
    return replace(page, buckets=buckets, usages=usages, settings=settings)


async def read_all_buckets(read: Read, query: ListBuckets) -> BucketsFound:
    """Read all pages of a bucket listing with `read_buckets`, and return them joined into one page."""
    joined = page = await read_buckets(read, query)
    while page.more:
        page = await read_buckets(read, replace(query, after=page.next_after or page.buckets[-1].name))
        joined = BucketsFound(
            joined.buckets + page.buckets, False, None, joined.usages + page.usages, joined.settings + page.settings
        )
    return joined


def usage_by_bucket_name(page: BucketsFound) -> dict[str, Usage]:
    """Return the usage of each bucket in a page, keyed by bucket name. The query for the page must have set
    `with_usage`."""
    return {bucket.name: usage for bucket, usage in zip(page.buckets, page.usages, strict=True)}
