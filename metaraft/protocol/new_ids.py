"""Generates the ids of new object versions from feature level 5 on (see `metaraft.protocol.originals`). Does no I/O."""

from functools import lru_cache

from blake3 import blake3

from metaraft.protocol.model import Bucket
from metaraft.protocol.originals import revision_from_version_id


def new_version_id(bucket: Bucket, revision: int) -> str:
    """Return the id for a new version whose writer supplies none: the revision in hex, followed by digits that identify
    the bucket."""
    return revision.to_bytes(8).hex() + _bucket_id_suffix(bucket.bucket_id, bucket.created_ms)


@lru_cache(maxsize=256)
def _bucket_id_suffix(bucket_id: int, created_ms: int) -> str:
    """Return 16 hex digits that identify a bucket across clusters. No row has the cluster's id, so the bucket's
    creation time serves to distinguish clusters."""
    return blake3(f"{bucket_id}/{created_ms}".encode()).hexdigest(8)


def revision_of_generated_id(bucket: Bucket, version_id: str) -> int:
    """Return the revision that a version id encodes if `new_version_id` generated the id for this bucket, or 0
    otherwise."""
    revision = revision_from_version_id(version_id)
    return revision if version_id == new_version_id(bucket, revision) else 0
