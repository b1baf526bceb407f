"""Finds the schemes that the buckets of a cluster use."""

from metaraft.protocol.client import Metadata
from metaraft.protocol.model import Scheme
from metaraft.protocol.queries.buckets import ListBuckets


async def buckets_by_scheme(meta: Metadata, deadline: float) -> dict[Scheme, list[str]]:
    """The names of all buckets, in order. Raises the errors of the metadata client."""
    found: dict[Scheme, list[str]] = {}
    after, more = "", True
    while more:
        page = await meta.read(ListBuckets(after), deadline=deadline)
        for bucket in page.buckets:
            found.setdefault(bucket.scheme, []).append(bucket.name)
        if more := page.more:
            after = page.next_after or page.buckets[-1].name
    return found
