"""Keeps the TWIN rows, by which quotas count a restored version and its source once (`metaraft.protocol.quotas`)."""

from metaraft.protocol.model import Bucket, Version
from metaraft.rows.encoding import encode_row
from metaraft.rows.quotas import twin_key, twins_of
from metaraft.state.counters import Counters


def add_twin(counters: Counters, bucket: Bucket, source: Version, revision: int) -> None:
    """Take back what the quotas have counted for the new version with this revision."""
    _write(counters, bucket, (*twins_of(counters.rows, bucket, source.revision), source.revision, revision))
    _discount(counters, bucket, source.size, 1)


def release_twin(counters: Counters, bucket: Bucket, version: Version) -> None:
    """If a version that is deleted for good has twins, let these count in its place."""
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
