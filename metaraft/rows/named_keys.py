"""The row keys and lookups of named encryption keys and of their use counts. Does no I/O.

All rows of a name are adjacent: first the key, and then the use count of each key version. A use count remains after
its key is removed.
"""

from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter

import msgspec

from cluster.config import KEY_NAME
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.check import ObjectWithMissingKey
from metaraft.protocol.model import Upload, Version
from metaraft.protocol.named_keys import KeyVersionUsage, NamedKey
from metaraft.protocol.queries.named_keys import ListedNamedKey
from metaraft.rows.lookups import decode_bucket
from metaraft.rows.schema import UPLOAD_ID_BYTES, VERSION_HEAD_BYTES, Kind, Reader, kind_prefix, prefix_range_end

_decode_key = msgspec.msgpack.Decoder(NamedKey).decode
decode_use = msgspec.msgpack.Decoder(KeyVersionUsage).decode

ENCRYPTABLE_KINDS = (Kind.VERSION, Kind.UPLOAD, Kind.PAST)
"""The kinds of rows that may contain a wrapped encryption key, in the order of their row keys."""

_ROW_KEY_BYTES_MAX = VERSION_HEAD_BYTES + KEY_BYTES_MAX + 1 + UPLOAD_ID_BYTES
_NAMED_KEY_PREFIX = kind_prefix(Kind.NAMED_KEY)


def named_key_row_key(name: str) -> bytes:
    """Return the row key of a named encryption key."""
    return _NAMED_KEY_PREFIX + name.encode() + b"\x00"


def key_use_row_key(name: str, key_id: str, version: int) -> bytes:
    """Return the key of the row that counts the uses of one version of a named key."""
    return named_key_row_key(name) + key_id.encode() + version.to_bytes(8)


def is_encryptable_row(row_key: bytes) -> bool:
    """Return whether `row_key`, which comes from a command or a query, can be the row key of a version or an upload."""
    return 0 < len(row_key) <= _ROW_KEY_BYTES_MAX and row_key[0] in ENCRYPTABLE_KINDS


def find_named_key(rows: Reader, name: str) -> NamedKey | None:
    """Return the named encryption key with this name, or None."""
    row = rows.get(named_key_row_key(name)) if KEY_NAME.fullmatch(name) else None
    return None if row is None else _decode_key(row)


def named_key_use_counts(rows: Reader, key: NamedKey) -> list[KeyVersionUsage]:
    """Return the use counts of all versions of a named key that are in use."""
    found = (rows.get(key_use_row_key(key.name, key.key_id, version.number)) for version in key.versions)
    return [decode_use(row) for row in found if row is not None]


def named_key_rows(rows: Reader, after: str = "") -> Iterator[tuple[str, bool, bytes]]:
    """Yield (name, is_key, value) for each row of the named keys whose names sort after `after`.

    `is_key` is true for the row of the key itself, and false for a row with a use count.
    """
    for row_key, value in rows.scan(prefix_range_end(named_key_row_key(after)), prefix_range_end(_NAMED_KEY_PREFIX)):
        name, _, rest = row_key[1:].partition(b"\x00")
        yield name.decode(), not rest, value


def iter_named_keys_with_uses(rows: Reader, after: str = "") -> Iterator[ListedNamedKey]:
    """Yield each named key whose name sorts after `after`, with its use counts. Removed keys are included while they
    still have uses."""
    for name, group in groupby(named_key_rows(rows, after), itemgetter(0)):
        values = [(is_key, value) for _, is_key, value in group]
        key = next((_decode_key(value) for is_key, value in values if is_key), None)
        yield ListedNamedKey(name, key, tuple(decode_use(value) for is_key, value in values if not is_key))


def describe_object_with_missing_key(
    rows: Reader, row_key: bytes, row: Version | Upload, named_key: str
) -> ObjectWithMissingKey:
    """Return the bucket, key and version or upload id of a row whose named key is missing, for a report."""
    found = rows.get(bytes([Kind.BUCKET]) + row_key[1:VERSION_HEAD_BYTES])
    bucket = "" if found is None else decode_bucket(found).name
    if isinstance(row, Upload):
        return ObjectWithMissingKey(bucket, row.key, named_key, upload_id=row.upload_id.hex())
    key = row_key[VERSION_HEAD_BYTES:].partition(b"\x00")[0].decode()
    return ObjectWithMissingKey(
        bucket, key, named_key, None if row.null else row.revision, ended=bool(row.ended), stored_id=row.stored_id
    )
