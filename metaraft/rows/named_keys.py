"""The rows of named keys and of their uses. Pure.

All rows of a name are adjacent: first the key, and then the use of each version. A use outlives its key.
"""

from collections.abc import Iterator
from itertools import groupby
from operator import itemgetter

import msgspec

from cluster.config import KEY_NAME
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.check import Keyless
from metaraft.protocol.model import Upload, Version
from metaraft.protocol.named_keys import KeyUse, NamedKey
from metaraft.protocol.queries.named_keys import ListedKey
from metaraft.rows.lookups import decode_bucket
from metaraft.rows.schema import UPLOAD_ID_BYTES, VERSION_HEAD_BYTES, Kind, Reader, prefix, successor

_decode_key = msgspec.msgpack.Decoder(NamedKey).decode
decode_use = msgspec.msgpack.Decoder(KeyUse).decode

ENCRYPTABLE = (Kind.VERSION, Kind.UPLOAD, Kind.PAST)
"""The kinds of rows that may have wrapped keys, in their order."""

_ROW_KEY_BYTES_MAX = VERSION_HEAD_BYTES + KEY_BYTES_MAX + 1 + UPLOAD_ID_BYTES
_START = prefix(Kind.NAMED_KEY)


def named_key_key(name: str) -> bytes:
    """Key of the row of a named key."""
    return _START + name.encode() + b"\x00"


def key_use_key(name: str, key_id: str, version: int) -> bytes:
    """Key of the row with the use of one version."""
    return named_key_key(name) + key_id.encode() + version.to_bytes(8)


def is_encryptable_row(row_key: bytes) -> bool:
    """Whether bytes from a command or a query can be the key of a version's or an upload's row."""
    return 0 < len(row_key) <= _ROW_KEY_BYTES_MAX and row_key[0] in ENCRYPTABLE


def find_named_key(rows: Reader, name: str) -> NamedKey | None:
    """The key of that name."""
    row = rows.get(named_key_key(name)) if KEY_NAME.fullmatch(name) else None
    return None if row is None else _decode_key(row)


def key_uses(rows: Reader, key: NamedKey) -> list[KeyUse]:
    """The use of each version of a key that has any."""
    found = (rows.get(key_use_key(key.name, key.key_id, version.number)) for version in key.versions)
    return [decode_use(row) for row in found if row is not None]


def named_key_rows(rows: Reader, after: str = "") -> Iterator[tuple[str, bool, bytes]]:
    """The name and the value of each row after the name `after`, and whether the row is a key rather than a use."""
    for row_key, value in rows.scan(successor(named_key_key(after)), successor(_START)):
        name, _, rest = row_key[1:].partition(b"\x00")
        yield name.decode(), not rest, value


def listed_keys(rows: Reader, after: str = "") -> Iterator[ListedKey]:
    """Each name after `after` that has a key or a use."""
    for name, group in groupby(named_key_rows(rows, after), itemgetter(0)):
        values = [(is_key, value) for _, is_key, value in group]
        key = next((_decode_key(value) for is_key, value in values if is_key), None)
        yield ListedKey(name, key, tuple(decode_use(value) for is_key, value in values if not is_key))


def object_in(rows: Reader, row_key: bytes, row: Version | Upload, named_key: str) -> Keyless:
    """Names the version or upload of a row."""
    found = rows.get(bytes([Kind.BUCKET]) + row_key[1:VERSION_HEAD_BYTES])
    bucket = "" if found is None else decode_bucket(found).name
    if isinstance(row, Upload):
        return Keyless(bucket, row.key, named_key, upload_id=row.upload_id.hex())
    key = row_key[VERSION_HEAD_BYTES:].partition(b"\x00")[0].decode()
    return Keyless(
        bucket, key, named_key, None if row.null else row.revision, ended=bool(row.ended), stored_id=row.stored_id
    )
