"""Finds the schemes that the buckets of a cluster use."""

from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import Scheme
from metaraft.protocol.queries.buckets import ListBuckets
from metaraft.protocol.queries.stripes import ListCodings


async def buckets_by_scheme(meta: MetaCalls) -> dict[Scheme, list[str]]:
    """The names of all buckets, in order. Raises the errors of the metadata client."""
    found: dict[Scheme, list[str]] = {}
    async for page in meta.pages(ListBuckets()):
        for bucket in page.buckets:
            found.setdefault(bucket.scheme, []).append(bucket.name)
    return found


async def schemes_in_use(meta: MetaCalls) -> dict[Scheme, list[str]]:
    """Like `buckets_by_scheme`. A coding that only objects have, which await their rewrite, has no names."""
    found = await buckets_by_scheme(meta)
    if (listed := await meta.read_or(ListCodings(), None)) is not None:
        for coding in listed.codings:
            if not coding.pool:  # a coding with a pool belongs to a storage class
                found.setdefault(coding, [])
    return found
