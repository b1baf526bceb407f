"""An overlay of uncommitted changes on top of the stored rows, for dry runs (the query `DryRunCommand`)."""

import heapq
from collections.abc import Iterator

from metaraft.protocol.queries.dry_run import RowChanges
from metaraft.rows.schema import Reader


class DryRunOverlay:
    """Implements `metaraft.rows.schema.Rows` for a dry run, without storing any change. It records the changes in
    `written`, and the key ranges that were read in `read`."""

    def __init__(self, stored: Reader, changes: RowChanges) -> None:
        self._stored = stored
        self._changes = dict(changes)
        self.written: RowChanges = {}
        self.read: set[tuple[bytes, bytes]] = set()

    def get(self, key: bytes) -> bytes | None:
        self.read.add((key, key + b"\0"))
        return self._changes[key] if key in self._changes else self._stored.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        return next(self.scan(start, stop), None)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        self.read.add((start, stop))
        changed = [(key, value) for key, value in self._changes.items() if start <= key < stop and value is not None]
        unchanged = (row for row in self._stored.scan(start, stop) if row[0] not in self._changes)
        yield from heapq.merge(sorted(changed), unchanged)

    def put(self, key: bytes, value: bytes) -> None:
        self._changes[key] = self.written[key] = value

    insert = put

    def delete(self, key: bytes) -> None:
        self._changes[key] = self.written[key] = None
