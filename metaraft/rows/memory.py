"""Stores rows in memory, for tests and for the simulator.

Equal rows have the same `set_hash` here and in the LMDB store, so the two stores can be compared.
"""

import bisect
from collections.abc import Iterator

from metaraft.rows.checksums import SET_HASH_MODULUS, append_checksum, row_hash
from metaraft.rows.schema import Kind


class MemoryRows:
    """An ordered map that implements `metaraft.rows.schema.Rows`."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self.set_hash = 0

    def __len__(self) -> int:
        return len(self._keys)

    def __repr__(self) -> str:
        return f"MemoryRows({len(self)} rows)"

    def copy(self) -> MemoryRows:
        other = MemoryRows()
        other._values = dict(self._values)
        other._keys = list(self._keys)
        other.set_hash = self.set_hash
        return other

    def items(self) -> list[tuple[bytes, bytes]]:
        return [(key, self._values[key]) for key in self._keys]

    def get(self, key: bytes) -> bytes | None:
        return self._values.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        return next(self.scan(start, stop), None)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        index = bisect.bisect_left(self._keys, start)
        while index < len(self._keys) and self._keys[index] < stop:
            yield self._keys[index], self._values[self._keys[index]]
            index += 1

    def put(self, key: bytes, value: bytes) -> None:
        if key in self._values:
            self._update_set_hash(key, -1)
        else:
            bisect.insort(self._keys, key)
        self._values[key] = value
        self._update_set_hash(key, 1)

    def insert(self, key: bytes, value: bytes) -> None:
        assert key not in self._values, "an inserted row is new"
        self.put(key, value)

    def delete(self, key: bytes) -> None:
        self._update_set_hash(key, -1)
        del self._values[key]
        del self._keys[bisect.bisect_left(self._keys, key)]

    def _update_set_hash(self, key: bytes, sign: int) -> None:
        if key[0] != Kind.LOCAL:
            term = row_hash(key, append_checksum(key, self._values[key]))
            self.set_hash = (self.set_hash + sign * term) % SET_HASH_MODULUS
