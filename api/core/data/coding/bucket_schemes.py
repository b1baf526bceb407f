"""Finds the storage schemes (replication or erasure coding) that the buckets of a cluster use."""

from cluster.errors import suppress_refused
from cluster.planner.model import Redundancy
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import ErasureCoded, Replicated, Scheme
from metaraft.protocol.queries.buckets import GetBucketSetting, ListBuckets
from metaraft.protocol.queries.stripes import ListErasureSchemes

SCHEME_CHOSEN_SETTING = "scheme-chosen"
"""The bucket setting that marks a scheme as explicitly chosen by the bucket's owner.

When a drive is added to a server, the number of copies or the erasure coding of such a bucket does not change.
"""


def parse_storage_scheme(text: str) -> Scheme:
    """Parse a storage scheme, such as `3` for three replicas or `2+2` for erasure coding."""
    first, _, parity = text.partition("+")
    return ErasureCoded(int(first), int(parity)) if parity else Replicated(int(first))


def redundancy_of_scheme(scheme: Scheme) -> Redundancy:
    """Return a scheme in the form that the planner of a server's layout uses."""
    return Redundancy(scheme.k, scheme.m) if isinstance(scheme, ErasureCoded) else Redundancy(1, scheme.n - 1)


def tolerated_disk_losses(scheme: Scheme) -> int:
    """Return how many disks can be lost without losing data stored with this scheme."""
    return scheme.m if isinstance(scheme, ErasureCoded) else scheme.n - 1


async def has_owner_chosen_scheme(meta: MetaCalls, bucket: str) -> bool:
    """Return whether the bucket's owner has explicitly chosen its scheme. Also returns True if the bucket does not
    exist.

    Raises the errors of the metadata client.
    """
    with suppress_refused("NoSuchBucket"):
        return (await meta.read(GetBucketSetting(bucket, SCHEME_CHOSEN_SETTING))).value is not None
    return True


async def buckets_by_scheme(meta: MetaCalls) -> dict[Scheme, list[str]]:
    """Return the sorted names of all buckets, grouped by storage scheme. Raises the errors of the metadata client."""
    found: dict[Scheme, list[str]] = {}
    async for page in meta.pages(ListBuckets()):
        for bucket in page.buckets:
            found.setdefault(bucket.scheme, []).append(bucket.name)
    return found


async def storage_schemes_in_use(meta: MetaCalls) -> dict[Scheme, list[str]]:
    """Return every storage scheme in use, with the names of the buckets that use it.

    Unlike `buckets_by_scheme`, this includes erasure coding schemes that no bucket uses, but that objects still have
    until they are rewritten. Their lists of names are empty.
    """
    found = await buckets_by_scheme(meta)
    for coding in (await meta.read(ListErasureSchemes())).codings:
        if not coding.pool:  # an erasure coding scheme that specifies a disk pool belongs to a storage class
            found.setdefault(coding, [])
    return found
