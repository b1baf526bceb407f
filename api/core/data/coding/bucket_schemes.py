"""Finds the schemes that the buckets of a cluster use."""

from cluster.errors import suppress_refused
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import Coded, Replicated, Scheme
from metaraft.protocol.queries.buckets import GetBucketSetting, ListBuckets
from metaraft.protocol.queries.stripes import ListCodings

CHOSEN = "scheme-chosen"
"""The setting of a server's bucket whose owner has named its copies or its coding. An additional drive changes
neither."""


def parse_scheme(text: str) -> Scheme:
    """The scheme of a text such as `3` or `2+2`."""
    first, _, parity = text.partition("+")
    return Coded(int(first), int(parity)) if parity else Replicated(int(first))


def losses_survived(scheme: Scheme) -> int:
    """How many disks may be lost."""
    return scheme.m if isinstance(scheme, Coded) else scheme.n - 1


def space_factor(scheme: Scheme) -> float:
    """The bytes on the disks for each byte of a large object."""
    return scheme.disks / (scheme.disks - losses_survived(scheme))


async def is_chosen(meta: MetaCalls, bucket: str) -> bool:
    """Whether a bucket has the setting `CHOSEN`, or is gone. Raises the errors of the metadata client."""
    with suppress_refused("NoSuchBucket"):
        return (await meta.read(GetBucketSetting(bucket, CHOSEN))).value is not None
    return True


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
