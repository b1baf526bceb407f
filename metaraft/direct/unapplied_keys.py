"""Tracks the object keys that a leader's proposed entries may change, until the leader has applied them. Does no I/O.

A key is tracked from the proposal on, and not only from the response to the client. This is needed because a follower
may apply a committed entry before the leader does. The follower may then show the effect in a backup, or in a read that
it confirmed when it was the leader itself. The keys of the last applied entries are kept too, for readers of a
follower's database.
"""

from collections import deque
from functools import reduce
from itertools import takewhile
from operator import or_

from metaraft.direct.notices import ALL_KEYS, key_to_bitmap
from metaraft.protocol.envelope import DecodedBatch

APPLIED_ENTRIES_KEPT = 256
"""For this many already applied log entries, remember which keys they changed. Readers of a follower's database need
this, because that database lags by about 0.1 s."""


class UnappliedKeys:
    """The object keys that the leader's proposed but unapplied entries may change.

    `keys` is a bitmap with one bit set for the hash of each key (`metaraft.direct.notices`).
    """

    def __init__(self) -> None:
        self.keys = 0
        self._by_index: dict[int, int] = {}
        self._kept: deque[tuple[int, int]] = deque()
        self._forgotten = 0

    def record_proposed_batch(self, index: int, batch: DecodedBatch) -> None:
        """Add the keys of the batch that was proposed at `index`. It may replace a batch of an earlier term."""
        keys = 0
        for envelope in batch.envelopes:
            if (changed := envelope.command.changed_keys) is None:
                keys = ALL_KEYS
                break
            for key in changed:
                keys |= key_to_bitmap(key)
        self._by_index[index] = keys
        self.keys |= keys

    def record_applied_index(self, applied: int) -> None:
        """Remove the keys of all entries up to index `applied`, which are now visible in the database."""
        self._kept.extend(sorted(entry for entry in self._by_index.items() if entry[0] <= applied))
        while len(self._kept) > APPLIED_ENTRIES_KEPT:
            self._forgotten = self._kept.popleft()[0]
        self._by_index = {index: keys for index, keys in self._by_index.items() if index > applied}
        self.keys = reduce(or_, self._by_index.values(), 0)

    def keys_changed_after_index(self, index: int) -> int:
        """Return the bitmap of the keys in all entries that this member has proposed after `index`."""
        if index < self._forgotten:
            return ALL_KEYS
        newer = takewhile(lambda entry: entry[0] > index, reversed(self._kept))
        unapplied = [keys for proposed, keys in self._by_index.items() if proposed > index]
        return reduce(or_, [*unapplied, *(keys for _, keys in newer)], 0)
