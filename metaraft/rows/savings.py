"""Keys and lookups of the SAVING rows, which count the bytes that compression saves. Pure reads.

Like the usage, a row counts each version in full, even if it shares its chunks, and leaves out preserved versions.
"""

from metaraft.rows.lookups import decode_usage
from metaraft.rows.schema import Kind, Reader, bucket_key, space_key


def saving_key(space: int, bucket_id: int | None = None) -> bytes:
    """Key of the row of a bucket, or of the whole space."""
    return space_key(space, Kind.SAVING) if bucket_id is None else bucket_key(space, bucket_id, Kind.SAVING)


def find_saving(rows: Reader, space: int, bucket_id: int | None = None) -> int:
    """The bytes that compression saves in each replica of a bucket, or of the whole space."""
    row = rows.get(saving_key(space, bucket_id))
    return 0 if row is None else decode_usage(row).bytes
