"""Advances the stored clock to the current time, for queries that report ages or due work. The time stored in the rows
of an idle cluster may be minutes old.

No stored result depends on this estimate, because the command that does the work carries its own clock reading.
"""

from collections.abc import Iterator

from metaraft.rows.encoding import encode_row
from metaraft.rows.lookups import read_cluster_state
from metaraft.rows.schema import STATE_KEY, Reader


class RowsAtCurrentTime:
    """A `Reader` that returns the stored clocks advanced by the time that has elapsed since the last log entry."""

    def __init__(self, rows: Reader, elapsed_ms: int) -> None:
        self._rows = rows
        state = read_cluster_state(rows)
        state.state_time_ms += elapsed_ms
        if state.clock is not None:
            state.clock = state.clock.after(elapsed_ms)
        self._state = encode_row(state)

    def get(self, key: bytes) -> bytes | None:
        return self._state if key == STATE_KEY else self._rows.get(key)

    def first(self, start: bytes, stop: bytes) -> tuple[bytes, bytes] | None:
        return self._rows.first(start, stop)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._rows.scan(start, stop)
