"""Maintains the TWIN rows, which make quotas count a restored version and its source only once.

Such versions share their content, and are called **twins** (`metaraft.protocol.quotas`).
"""

from metaraft.protocol.model import Bucket, Version
from metaraft.rows.encoding import encode_row
from metaraft.rows.quotas import twin_key, twins_of
from metaraft.state.counters import Counters


def add_twin(counters: Counters, bucket: Bucket, source: Version, revision: int) -> None:
    """Record that the restored version `revision` shares its content with `source`, and refund its quota usage so that
    both count once."""
    _write(counters, bucket, (*twins_of(counters.rows, bucket, source.revision), source.revision, revision))
    _discount(counters, bucket, source.size, 1)


def release_twin(counters: Counters, bucket: Bucket, version: Version) -> None:
    """Remove a permanently deleted version from its twins (restored versions that share its content). The remaining
    twins take over its quota usage."""
    if twins := twins_of(counters.rows, bucket, version.revision):
        counters.rows.delete(twin_key(bucket, version.revision))
        _write(counters, bucket, twins)
        _discount(counters, bucket, -version.size, -1)


def _write(counters: Counters, bucket: Bucket, revisions: tuple[int, ...]) -> None:
    for revision in revisions:
        if others := tuple(other for other in revisions if other != revision):
            counters.rows.put(twin_key(bucket, revision), encode_row(others))
        else:
            counters.rows.delete(twin_key(bucket, revision))


def _discount(counters: Counters, bucket: Bucket, size: int, objects: int) -> None:
    counters.charge(bucket, -size, -objects)
    counters.add_preserved(twin_key(bucket), size, objects)
