"""Omits from a listing of versions the keys that meet no condition of a `LifecycleFilter`. Only reads rows.

Most keys have a single version that is too young to expire. For these rows only the date is decoded.
"""

from collections.abc import Iterator, Sequence
from itertools import chain
from math import inf

import msgspec

from metaraft.protocol.commands.lifecycle import is_colder_storage_class
from metaraft.protocol.queries.lifecycle_filter import FilterCondition, LifecycleFilter
from metaraft.query.list_objects import ENCODED_DELETE_MARKER, VersionHead, decode_version_head
from metaraft.rows.schema import VERSION_HEAD_BYTES, VERSION_TAIL_BYTES, Reader, versions_range_end

_REVISION_BYTES = VERSION_TAIL_BYTES - 1
_MARKER = bytes(ENCODED_DELETE_MARKER)
_END = ((b"", b""),)  # a row of no key, which completes the last key of a scan


class _VersionTimestamp(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The first two fields of a stored `Version`, for decoding its creation time cheaply."""

    revision: int
    created_ms: int


_decode_date = msgspec.msgpack.Decoder(_VersionTimestamp).decode
_decode_tags = msgspec.msgpack.Decoder(dict[str, str]).decode


class LifecycleFilteredRows:
    """Scans the version rows that pass a lifecycle filter, for one page of `limit` entries.

    `skipped` counts the rows that `scan` has omitted so far. If `scan` stopped early because it had omitted too many
    rows, `ended_after` is the last key that it examined.
    """

    def __init__(self, rows: Reader, key_filter: LifecycleFilter, limit: int, rows_max: int) -> None:
        self._rows = rows
        self._conditions = key_filter.conditions
        self._limit = limit
        self._skipped_max = max(1, min(key_filter.skipped_max, rows_max))
        self.skipped = 0
        self.ended_after: str | None = None

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield all rows of the keys that pass the filter. A key whose rows continue on another page passes without
        being examined."""
        rows, conditions, limit = self._rows, self._conditions, self._limit
        young_ms = max((one.before_ms for one in conditions if one.of == "current"), default=-inf)
        last = b""  # the `versions_prefix` of the last examined key
        versions, values = b"", list[bytes]()  # the `versions_prefix` and the rows of the key that is being collected
        for row_key, value in chain(rows.scan(start, stop), _END):
            if (following := row_key[:-_REVISION_BYTES]) == versions and values:
                values.append(value)
                if len(values) <= limit:
                    continue
            if values:
                if self.skipped >= self._skipped_max:
                    self.ended_after = _object_key(last)
                    return
                last, is_cut = versions, len(values) > limit
                is_young = (
                    len(values) == 1 and _decode_date(values[0]).created_ms >= young_ms and _MARKER not in values[0]
                )
                if versions < start or is_cut or (not is_young and _meets_any_condition(conditions, versions, values)):
                    yield from rows.scan(max(versions, start), versions_range_end(versions))
                else:
                    self.skipped += len(values)
                if is_cut:
                    return
            versions, values = following, [value]


def _object_key(versions: bytes) -> str:
    return versions[VERSION_HEAD_BYTES:-1].decode()


def _meets_any_condition(conditions: Sequence[FilterCondition], versions: bytes, values: Sequence[bytes]) -> bool:
    key, heads = _object_key(versions), [*map(decode_version_head, values)]
    for condition in conditions:  # noqa: SIM110 - any() with a generator would take 20 % longer
        if key.startswith(condition.prefix) and _meets_condition(condition, heads):
            return True
    return False


def _meets_condition(condition: FilterCondition, heads: Sequence[VersionHead]) -> bool:
    before_ms, newest = condition.before_ms, heads[0]
    if condition.of == "current":
        return (
            newest.created_ms < before_ms
            and not newest.is_delete_marker
            and _matches_size_class_and_tag(condition, newest)
        )
    if condition.of == "marker":
        return len(heads) == 1 and newest.created_ms < before_ms and newest.is_delete_marker
    for successor in heads[:-1]:
        if successor.created_ms < before_ms or 0 < successor.arrived_ms < before_ms:
            return any(_matches_size_class_and_tag(condition, head) for head in heads[1 + condition.newer :])
    return False


def _matches_size_class_and_tag(condition: FilterCondition, head: VersionHead) -> bool:
    if head.is_delete_marker:
        return not condition.storage_class
    if head.size <= condition.above or (condition.below is not None and head.size >= condition.below):
        return False
    if condition.storage_class and not is_colder_storage_class(condition.storage_class, head.storage_class_name):
        return False
    return condition.tag is None or condition.tag in _decode_tags(head.tags).items()
