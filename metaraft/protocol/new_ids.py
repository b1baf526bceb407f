"""Makes the ids of new versions from level 5 on (`metaraft.protocol.originals`). Pure."""

from functools import lru_cache

from blake3 import blake3

from metaraft.protocol.model import Bucket
from metaraft.protocol.originals import revision_in


def new_id(bucket: Bucket, revision: int) -> str:
    """The id of a version that is given none."""
    return revision.to_bytes(8).hex() + _bucket_digits(bucket.bucket_id, bucket.created_ms)


@lru_cache(maxsize=256)
def _bucket_digits(bucket_id: int, created_ms: int) -> str:
    """No row has the id of the cluster, so the millisecond of a bucket's creation tells clusters apart."""
    return blake3(f"{bucket_id}/{created_ms}".encode()).hexdigest(8)


def own_revision(bucket: Bucket, version_id: str) -> int:
    """The revision for which `new_id` returns this id, or 0."""
    revision = revision_in(version_id)
    return revision if version_id == new_id(bucket, revision) else 0
