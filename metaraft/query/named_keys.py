"""Queries on named keys. Pure."""

from itertools import groupby
from operator import itemgetter

from metaraft.protocol.named_keys import KEY_NAME
from metaraft.protocol.queries import QueryResult
from metaraft.protocol.queries.named_keys import GetNamedKey, ListedKey, ListNamedKeys, NamedKeyFound, NamedKeysFound
from metaraft.protocol.results import refused
from metaraft.query.key_ranges import PAGE_BYTES_MAX
from metaraft.rows.lookups import access_revision
from metaraft.rows.named_keys import decode_key, decode_use, find_named_key, named_key_rows
from metaraft.rows.schema import Reader


def get_named_key(rows: Reader, _space: int, query: GetNamedKey, _rows_max: int) -> QueryResult:
    """The key of a name."""
    return NamedKeyFound(find_named_key(rows, query.name), access_revision(rows))


def list_named_keys(rows: Reader, _space: int, query: ListNamedKeys, rows_max: int) -> QueryResult:
    """One page of keys with their uses."""
    if query.after and not KEY_NAME.fullmatch(query.after):
        return refused("InvalidArgument", f"{query.after[:200]!r} is not the name of a key")
    listed: list[ListedKey] = []
    rows_read = page_bytes = 0
    for name, group in groupby(named_key_rows(rows, query.after), itemgetter(0)):
        if rows_read >= rows_max or page_bytes >= PAGE_BYTES_MAX:
            return NamedKeysFound(tuple(listed), more=True)
        values = [(is_key, value) for _, is_key, value in group]
        rows_read += len(values)
        page_bytes += sum(len(value) for _, value in values)
        key = next((decode_key(value) for is_key, value in values if is_key), None)
        listed.append(ListedKey(name, key, tuple(decode_use(value) for is_key, value in values if not is_key)))
    return NamedKeysFound(tuple(listed), more=False)
