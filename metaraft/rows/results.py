"""The results of recent commands by idempotency key, by which a repeated command has no second effect. Pure.

* The results of one log entry are stored in *one* row. The row's key is the minute in which the last of these results
  expires, followed by a running number. So a commit costs no random write.
* From level 3 on, additional entries add their results to the newest row while it is small and has their minute. That
  row is written once per transaction, so a member that catches up writes one row for many entries.
* Each entry deletes at most `SWEEP_ROWS` expired rows, which is more than it adds. From level 3 on an expired result
  does not count, even if its row is still there.
* The minutes are those of `State.results_ms`, so a wall clock that is ahead does not shorten the time for a retry.
* An index in memory maps idempotency keys to the rows. It is rebuilt at start, so it is not part of the replicated
  state.
"""

import math
import struct

import msgspec

from metaraft.rows.schema import Kind, Rows, State, prefix, results_key, successor

SWEEP_ROWS = 4
"""Expired rows that one entry deletes."""

SHARING_LEVEL = 3

SHARED_BYTES_MAX = 1024
"""A row with this many bytes of keys and results takes no additional ones (LMDB keeps it within its page)."""

_MINUTE_MS = 60_000
_START = prefix(Kind.RESULTS)
_STOP = successor(_START)

_unpack_key = struct.Struct(">xQQ").unpack
_encode = msgspec.msgpack.Encoder().encode  # the results in a row are encoded already
_decode = msgspec.msgpack.Decoder(list[tuple[bytes, bytes]]).decode


class KeptResults:
    """The kept results in `rows`, which are consistent only after `flush`. `turn` is that of their `State`."""

    def __init__(self, rows: Rows, turn: int) -> None:
        self._rows = rows
        self._row_keys: dict[bytes, bytes] = {}  # by idempotency key
        self._begin_row(b"", -1)
        self._first_expiry_ms = self._find_first_expiry_ms()
        for row_key, row in rows.scan(_START, _STOP):
            results = dict(_decode(row))
            self._row_keys.update(dict.fromkeys(results, row_key))
            minute, number = _unpack_key(row_key)
            if number == turn:
                self._begin_row(row_key, minute)
                self._add(results)
        self._is_written = True

    def __len__(self) -> int:
        return len(self._row_keys)

    def recall(self, key: bytes, state: State) -> bytes | None:
        """The encoded result that an earlier entry has kept under an idempotency key."""
        row_key = self._row_keys.get(key)
        if row_key is None or (state.level >= SHARING_LEVEL and _expiry_ms(row_key) <= state.results_ms):
            return None
        return self._newest[key] if row_key == self._newest_key else dict(self._stored(row_key))[key]

    def keep(self, results: dict[bytes, bytes], expiry_ms: int, state: State) -> None:
        """Keep the encoded results of one entry until this state time at least."""
        minute = -(-(expiry_ms - state.gained_ms) // _MINUTE_MS)
        if minute != self._newest_minute or self._newest_bytes >= SHARED_BYTES_MAX or state.level < SHARING_LEVEL:
            self.flush()
            state.turn += 1
            self._begin_row(results_key(minute, state.turn), minute)
            self._first_expiry_ms = min(self._first_expiry_ms, minute * _MINUTE_MS)
        self._add(results)
        self._is_written = False

    def sweep(self, state: State) -> None:
        """Delete rows whose minute has passed, at most `SWEEP_ROWS`."""
        swept = 0
        while self._first_expiry_ms <= state.results_ms and swept < SWEEP_ROWS:
            self.flush()
            oldest = self._rows.first(_START, _STOP)
            assert oldest is not None, "a row expires"
            row_key, row = oldest
            for key, _ in _decode(row):
                if self._row_keys.get(key) == row_key:  # else the key was used again after it had expired
                    del self._row_keys[key]
            self._rows.delete(row_key)
            self._first_expiry_ms = self._find_first_expiry_ms()
            swept += 1

    def flush(self) -> None:
        """Write the newest row, if it has changed."""
        if not self._is_written:
            self._rows.put(self._newest_key, _encode(list(self._newest.items())))
            self._is_written = True

    def _begin_row(self, row_key: bytes, minute: int) -> None:
        self._newest: dict[bytes, bytes] = {}
        self._newest_key, self._newest_minute, self._newest_bytes = row_key, minute, 0

    def _add(self, results: dict[bytes, bytes]) -> None:
        self._newest |= results
        self._newest_bytes += sum(map(len, results)) + sum(map(len, results.values()))
        self._row_keys |= dict.fromkeys(results, self._newest_key)

    def _stored(self, row_key: bytes) -> list[tuple[bytes, bytes]]:
        row = self._rows.get(row_key)
        assert row is not None, "the index of results matches the rows"
        return _decode(row)

    def _find_first_expiry_ms(self) -> float:
        oldest = self._rows.first(_START, _STOP)
        return math.inf if oldest is None else _expiry_ms(oldest[0])


def _expiry_ms(row_key: bytes) -> int:
    minute: int = _unpack_key(row_key)[0]
    return minute * _MINUTE_MS
