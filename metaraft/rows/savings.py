"""The row keys and lookups of the SAVING rows, which count the bytes that compression saves. Only reads rows.

Like the usage counters, a row counts each live version in full, even if the version shares its chunks. It does not
count preserved versions.
"""

from metaraft.rows.lookups import decode_usage
from metaraft.rows.schema import Kind, Reader, bucket_key, space_key


def compression_saving_key(space: int, bucket_id: int | None = None) -> bytes:
    """Return the key of the row with the compression savings of a bucket, or of the entire space (metadata partition)
    if `bucket_id` is None."""
    return space_key(space, Kind.SAVING) if bucket_id is None else bucket_key(space, bucket_id, Kind.SAVING)


def read_compression_saving(rows: Reader, space: int, bucket_id: int | None = None) -> int:
    """Return the bytes that compression saves per copy of the data in a bucket, or in the entire space (metadata
    partition) if `bucket_id` is None."""
    row = rows.get(compression_saving_key(space, bucket_id))
    return 0 if row is None else decode_usage(row).bytes
