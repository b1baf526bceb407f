"""Answers the queries on named encryption keys. Only reads rows."""

import msgspec

from cluster.config import KEY_NAME
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.check import ObjectWithMissingKey
from metaraft.protocol.commands.named_keys import REWRAPS_MAX
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.named_keys import (
    FindOutdatedKeys,
    GetNamedKey,
    ListedNamedKey,
    ListNamedKeys,
    NamedKeyFound,
    NamedKeysFound,
    OutdatedKeysFound,
)
from metaraft.protocol.results import refused
from metaraft.query.key_ranges import PAGE_BYTES_MAX
from metaraft.rows.lookups import access_revision, decode_upload, decode_version
from metaraft.rows.named_keys import (
    ENCRYPTABLE_KINDS,
    describe_object_with_missing_key,
    find_named_key,
    is_encryptable_row,
    iter_named_keys_with_uses,
)
from metaraft.rows.schema import Kind, Reader, bucket_key, prefix_range_end, space_key


def get_named_key(rows: Reader, _space: int, query: GetNamedKey, _rows_max: int) -> QueryResult:
    """Return the named key with the query's name, if it exists."""
    return NamedKeyFound(find_named_key(rows, query.name), access_revision(rows))


def list_named_keys(rows: Reader, _space: int, query: ListNamedKeys, rows_max: int) -> QueryResult:
    """Return one page of named keys, with the usage of each key version."""
    if query.after and not KEY_NAME.fullmatch(query.after):
        return refused("InvalidArgument", f"{query.after[:200]!r} is not a valid name for an encryption key")
    listed: list[ListedNamedKey] = []
    rows_read = page_bytes = 0
    for one in iter_named_keys_with_uses(rows, query.after):
        if rows_read >= rows_max or page_bytes >= PAGE_BYTES_MAX:
            return NamedKeysFound(tuple(listed), more=True)
        rows_read += 1 + len(one.uses)
        page_bytes += len(msgspec.msgpack.encode(one))
        listed.append(one)
    return NamedKeysFound(tuple(listed), more=False)


def find_uses_of_outdated_keys(rows: Reader, space: int, query: FindOutdatedKeys, rows_max: int) -> QueryResult:
    """Scan one page of all versions and uploads, including versions in snapshots, for object keys that an outdated key
    version wraps."""
    if query.cursor and not is_encryptable_row(query.cursor):
        return refused("InvalidArgument", "the cursor is invalid; use the cursor of the previous page")
    if len(prefix := query.prefix.encode()) > KEY_BYTES_MAX or not 0 <= (query.bucket_id or 0) < 1 << 63:
        return refused("InvalidArgument", "the prefix is too long, or the bucket's id is not valid")
    names: dict[bytes, ObjectWithMissingKey] = {}
    found: dict[bytes, Encryption] = {}
    cursor, rows_read, page_bytes = query.cursor, 0, 0
    for kind in ENCRYPTABLE_KINDS:
        scope = space_key(space, kind) if query.bucket_id is None else bucket_key(space, query.bucket_id, kind) + prefix
        start, stop = max(scope, cursor + b"\x00"), prefix_range_end(scope)
        for row_key, value in rows.scan(start, stop) if start < stop else ():
            if rows_read == rows_max or len(found) == REWRAPS_MAX or page_bytes >= PAGE_BYTES_MAX:
                return OutdatedKeysFound(found, cursor, names)
            cursor, rows_read, page_bytes = row_key, rows_read + 1, page_bytes + len(value)
            row = decode_upload(value) if kind == Kind.UPLOAD else decode_version(value)
            encryption = row.encryption
            wrapped = None if encryption is None else encryption.key_wrapped_by_named_key
            if encryption is not None and wrapped is not None and wrapped.version < query.newest.get(wrapped.key_id, 0):
                found[row_key] = encryption
                if query.named:
                    names[row_key] = describe_object_with_missing_key(rows, row_key, row, wrapped.name)
    return OutdatedKeysFound(found, None, names)
