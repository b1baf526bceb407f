"""The rows of named keys and of their uses. Pure.

All rows of a name are adjacent: first the key, and then the use of each version. A use outlives its key.
"""

from collections.abc import Iterator

import msgspec

from metaraft.protocol.named_keys import KEY_NAME, KeyUse, NamedKey
from metaraft.rows.schema import Kind, Reader, prefix, successor

decode_key = msgspec.msgpack.Decoder(NamedKey).decode
decode_use = msgspec.msgpack.Decoder(KeyUse).decode

_START = prefix(Kind.NAMED_KEY)


def named_key_key(name: str, version_id: bytes = b"") -> bytes:
    """Key of the row of a named key, or of the use of one of its versions."""
    return _START + name.encode() + b"\x00" + version_id


def find_named_key(rows: Reader, name: str) -> NamedKey | None:
    """The key of that name."""
    row = rows.get(named_key_key(name)) if KEY_NAME.fullmatch(name) else None
    return None if row is None else decode_key(row)


def key_uses(rows: Reader, key: NamedKey) -> dict[bytes, KeyUse]:
    """The use of each version of a key that has any, by its id."""
    found = {version.version_id: rows.get(named_key_key(key.name, version.version_id)) for version in key.versions}
    return {version_id: decode_use(row) for version_id, row in found.items() if row is not None}


def named_key_rows(rows: Reader, after: str = "") -> Iterator[tuple[str, bytes, bytes]]:
    """The name, version id (empty for a key) and value of each row, from the first name after `after`."""
    for row_key, value in rows.scan(successor(named_key_key(after)), successor(_START)):
        name, _, version_id = row_key[1:].partition(b"\x00")
        yield name.decode(), version_id, value
