"""Stores the results of recent commands by idempotency key, so that a repeated command has no second effect. Does no
I/O.

* The results of one log entry are stored in *one* row. The row's key is the minute in which the last of these results
  expires, followed by a sequence number. So a commit needs no random write.
* From feature level 3 on, later entries add their results to the newest row while that row is small and expires in the
  same minute. The row is written once per transaction, so a member that catches up writes one row for many entries.
* Each entry deletes at most `EXPIRED_ROWS_PER_ENTRY` expired rows, which is more than it adds. From feature level 3 on,
  an expired result is ignored, even if its row still exists.
* Expiry uses the clock `State.results_ms`, so a wall clock that is ahead does not shorten the time for a retry.
* An index in memory maps idempotency keys to the rows. It is rebuilt at startup, so it is not part of the replicated
  state.
"""

import struct
from heapq import heappop, heappush

import msgspec

from metaraft.rows.schema import Kind, Rows, State, command_results_key, kind_prefix, prefix_range_end

EXPIRED_ROWS_PER_ENTRY = 4
"""The maximum number of expired result rows that are deleted when one log entry is applied."""

SHARED_ROWS_LEVEL = 3

SHARED_ROW_BYTES_MAX = 1024
"""The size at which a row of results stops accepting the results of more entries. A row of this size still fits within
an LMDB page."""

_MINUTE_MS = 60_000
_START = kind_prefix(Kind.RESULTS)
_STOP = prefix_range_end(_START)

_unpack_key = struct.Struct(">xQQ").unpack
# `encode_row` is not needed, because the results in a row are already encoded.
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode


class CommandResultStore:
    """The results of recent commands, stored in `rows` by idempotency key.

    The rows are consistent only after `flush`. `turn` is `State.turn`, the sequence number of the newest row of
    results.
    """

    def __init__(self, rows: Rows, turn: int) -> None:
        self._rows = rows
        self._row_keys: dict[bytes, bytes] = {}  # maps an idempotency key to the key of the row with its result
        self._last_read: tuple[bytes, dict[bytes, bytes]] = b"", {}
        self._begin_results_row(b"", -1)
        self._expiries: list[tuple[int, bytes]] = []  # a heap with the expiry and the key of each row
        for row_key, row in rows.scan(_START, _STOP):
            heappush(self._expiries, (_expiry_ms(row_key), row_key))
            results = dict(_decode(row))
            self._row_keys.update(dict.fromkeys(results, row_key))
            minute, number = _unpack_key(row_key)
            if number == turn:
                self._begin_results_row(row_key, minute)
                self._add_to_newest_row(results)
        self._is_written = True

    def __len__(self) -> int:
        return len(self._row_keys)

    def find_result(self, key: bytes, state: State) -> bytes | None:
        """Return the encoded result that is stored under an idempotency key, or None if there is none or it has
        expired."""
        row_key = self._row_keys.get(key)
        if row_key is None or (state.level >= SHARED_ROWS_LEVEL and _expiry_ms(row_key) <= state.results_ms):
            return None
        if row_key == self._newest_key:
            return self._newest[key]
        # The commands of one entry time out together, so their retries need the same row, which changes no more.
        if self._last_read[0] != row_key:
            self._last_read = row_key, dict(self._read_results_row(row_key))
        return self._last_read[1][key]

    def store_results(self, results: dict[bytes, bytes], expiry_ms: int, state: State) -> None:
        """Store the encoded results of one log entry by idempotency key, at least until `expiry_ms` on the cluster
        clock (state time)."""
        minute = -(-(expiry_ms - state.gained_ms) // _MINUTE_MS)
        if (
            minute != self._newest_minute
            or self._newest_bytes >= SHARED_ROW_BYTES_MAX
            or state.level < SHARED_ROWS_LEVEL
        ):
            self.flush()
            state.turn += 1
            self._begin_results_row(command_results_key(minute, state.turn), minute)
            heappush(self._expiries, (minute * _MINUTE_MS, self._newest_key))
        self._add_to_newest_row(results)
        self._is_written = False

    def delete_expired_results(self, state: State) -> None:
        """Delete up to `EXPIRED_ROWS_PER_ENTRY` rows of expired results."""
        swept = 0
        while self._expiries and self._expiries[0][0] <= state.results_ms and swept < EXPIRED_ROWS_PER_ENTRY:
            self.flush()
            _, row_key = heappop(self._expiries)
            for key, _ in self._read_results_row(row_key):
                # Skips an idempotency key that was reused after its result had expired, because its new result is in a
                # newer row.
                if self._row_keys.get(key) == row_key:
                    del self._row_keys[key]
            self._rows.delete(row_key)
            swept += 1

    def flush(self) -> None:
        """Write the newest row of results, if it has changed."""
        if not self._is_written:
            self._rows.put(self._newest_key, _encode(list(self._newest.items())))
            self._is_written = True

    def _begin_results_row(self, row_key: bytes, minute: int) -> None:
        self._newest: dict[bytes, bytes] = {}
        self._newest_key, self._newest_minute, self._newest_bytes = row_key, minute, 0

    def _add_to_newest_row(self, results: dict[bytes, bytes]) -> None:
        self._newest |= results
        self._newest_bytes += sum(map(len, results)) + sum(map(len, results.values()))
        self._row_keys |= dict.fromkeys(results, self._newest_key)

    def _read_results_row(self, row_key: bytes) -> list[tuple[bytes, bytes]]:
        row = self._rows.get(row_key)
        assert row is not None, "the index of results matches the rows"
        return _decode(row)


def _expiry_ms(row_key: bytes) -> int:
    minute: int = _unpack_key(row_key)[0]
    return minute * _MINUTE_MS
