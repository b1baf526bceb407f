"""Finds the schemes that the buckets of a cluster use."""

from cluster.errors import Refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.model import Scheme
from metaraft.protocol.queries.buckets import ListBuckets
from metaraft.protocol.queries.stripes import ListCodings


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


async def schemes_in_use(meta: Metadata, deadline: float) -> dict[Scheme, list[str]]:
    """Like `buckets_by_scheme`. A coding that only objects have, which await their rewrite, has no names."""
    found = await buckets_by_scheme(meta, deadline)
    try:
        for coding in (await meta.read(ListCodings(), deadline=deadline)).codings:
            if not coding.pool:  # a coding with a pool belongs to a storage class
                found.setdefault(coding, [])
    except Refused as error:
        if error.code != "BadQuery":  # from a member of a release without stripes
            raise
    return found
