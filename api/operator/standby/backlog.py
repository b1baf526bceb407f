"""The log entries that a standby has received but not applied. Does no I/O."""

from collections import deque
from itertools import islice
from typing import NamedTuple

from cluster.limits import MIB
from metaraft.mirror.effects import EntryEffect, classify_log_entry_effect
from metaraft.protocol.commands.objects import PutObject
from metaraft.protocol.commands.uploads import PutPart
from metaraft.raft.history import Landmark, fingerprint_log_entry
from metaraft.raft.log import Entry
from metaraft.raft.membership import is_command_batch
from metaraft.recovery.changes import affects_access
from metaraft.state.machine import decode_batch

LOG_BYTES_MAX = 16 * MIB
"""The size of the entries that a standby keeps in memory. The primary's log has the others."""

BATCH_ENTRIES_MAX, BATCH_LOG_BYTES_MAX, BATCH_BYTES_MAX = 1000, MIB, 64 * MIB


class _Waiting(NamedTuple):
    entry: Entry
    size: int  # including the content that the entry's commands have uploaded
    is_change: bool


class Backlog:
    """The entries up to `last` that follow a database.

    `changes` counts the entries that are not routine.
    """

    def __init__(self, last: Landmark) -> None:
        self.last = last
        self.log_bytes = self.size = self.changes = 0
        self.is_cut_off = False
        """Whether the primary has compacted the entries after `last`."""
        self._waiting = deque[_Waiting]()

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def entries(self) -> list[Entry]:
        return [one.entry for one in self._waiting]

    @property
    def has_full_batch(self) -> bool:
        return len(self._waiting) >= BATCH_ENTRIES_MAX or self.log_bytes >= BATCH_LOG_BYTES_MAX

    @property
    def complete_index(self) -> int:
        """The index up to which the database lacks only routine entries."""
        return self._waiting[0].entry.index - 1 if self.changes else self.last.entry

    def add(self, entries: list[Entry]) -> list[Entry]:
        """Append entries, and return those that change users, keys or policies. Raises UnknownMeaning for a later
        release's."""
        with_access = []
        for entry in entries:
            commands = (
                [one.command for one in decode_batch(entry.data).envelopes] if is_command_batch(entry.data) else []
            )
            uploaded = sum(
                chunk.size for one in commands if isinstance(one, PutObject | PutPart) for chunk in one.chunks
            )
            is_change = classify_log_entry_effect(entry.data) is not EntryEffect.ROUTINE
            self._waiting.append(waiting := _Waiting(entry, is_change * (len(entry.data) + uploaded), is_change))
            self._count(waiting, 1)
            self.last = fingerprint_log_entry(entry)
            with_access += [entry] * any(map(affects_access, commands))
        return with_access

    def next_batch(self) -> list[Entry]:
        """Return the oldest entries. A large upload begins a batch, so that earlier changes do not wait for it."""
        batch, size, log_bytes = list[Entry](), 0, 0
        for one in islice(self._waiting, BATCH_ENTRIES_MAX):
            size, log_bytes = size + one.size, log_bytes + len(one.entry.data)
            if batch and (size > BATCH_BYTES_MAX or log_bytes > BATCH_LOG_BYTES_MAX):
                break
            batch.append(one.entry)
        return batch

    def remove(self, count: int) -> None:
        """Remove the oldest entries, which the database has applied."""
        for _ in range(count):
            self._count(self._waiting.popleft(), -1)

    def _count(self, one: _Waiting, sign: int) -> None:
        self.log_bytes += sign * len(one.entry.data)
        self.size += sign * one.size
        self.changes += sign * one.is_change
