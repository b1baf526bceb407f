"""Maintains the TWIN rows, which make quotas count a restored version and its source only once.

Such versions share their content, and are called **twins** (`metaraft.protocol.quotas`).
"""

from metaraft.protocol.model import Bucket, Version
from metaraft.rows.encoding import encode_row
from metaraft.rows.quotas import revisions_sharing_content, twin_row_key
from metaraft.state.counters import Counters


def record_restored_shared_content(counters: Counters, bucket: Bucket, source: Version, revision: int) -> None:
    """Record that the restored version `revision` shares its content with `source`, and refund its quota usage so that
    both count once."""
    _write_twin_rows(
        counters,
        bucket,
        (*revisions_sharing_content(counters.rows, bucket, source.revision), source.revision, revision),
    )
    _discount_shared_usage_from_quotas(counters, bucket, source.size, 1)


def release_restored_shared_content(counters: Counters, bucket: Bucket, version: Version) -> None:
    """Remove a permanently deleted version from its twins (restored versions that share its content). The remaining
    twins take over its quota usage."""
    if twins := revisions_sharing_content(counters.rows, bucket, version.revision):
        counters.rows.delete(twin_row_key(bucket, version.revision))
        _write_twin_rows(counters, bucket, twins)
        _discount_shared_usage_from_quotas(counters, bucket, -version.size, -1)


def _write_twin_rows(counters: Counters, bucket: Bucket, revisions: tuple[int, ...]) -> None:
    for revision in revisions:
        if others := tuple(other for other in revisions if other != revision):
            counters.rows.put(twin_row_key(bucket, revision), encode_row(others))
        else:
            counters.rows.delete(twin_row_key(bucket, revision))


def _discount_shared_usage_from_quotas(counters: Counters, bucket: Bucket, size: int, objects: int) -> None:
    counters.charge_quotas(bucket, -size, -objects)
    counters.add_to_usage_row(twin_row_key(bucket), size, objects)
