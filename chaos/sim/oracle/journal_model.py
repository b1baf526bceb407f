"""Pairs the real journal with a model of what its disk must still contain after a crash.

After a crash, the journal must contain everything that was synced, and may contain a prefix of what was added since,
because records are written in order. It must contain nothing else.
"""

from pathlib import Path
from typing import NamedTuple, Protocol

from metaraft.journal.journal import Journal
from metaraft.journal.records import RECORD_BYTES
from metaraft.raft.log import Entry


class JournalObserver(Protocol):
    """An observer that is notified of each entry that a journal adds."""

    def on_entry_added(self, entry: Entry, prev_term: int | None) -> None:
        """Handle an entry that a member has added to its log."""


class _Change(NamedTuple):
    kind: str
    number: int
    other: int | None


class JournalModel:
    """A model of what one member's journal must keep across a crash: the terms of the entries from index `first` on,
    the current term and the vote."""

    def __init__(self) -> None:
        self.first = 1
        self.terms = [0]
        self.term = 0
        self.voted_for: int | None = None
        self.pending: list[_Change] = []

    @property
    def last_index(self) -> int:
        """The index of the last durable log entry."""
        return self.first + len(self.terms) - 1

    def has_durable_entry(self, index: int, term: int) -> bool:
        """Return whether the entry is durable in this journal, or was durable before the log was compacted."""
        return index < self.first or (index <= self.last_index and self.terms[index - self.first] == term)

    def record_change(self, kind: str, number: int, other: int | None = None) -> None:
        """Record a change to the journal that is not durable yet."""
        self.pending.append(_Change(kind, number, other))

    def mark_changes_synced(self) -> None:
        """Mark all pending changes as durable."""
        for change in self.pending:
            self._apply_change(change)
        self.pending = []

    def _apply_change(self, change: _Change) -> None:
        kind, number, other = change
        if kind == "add":
            self.terms.append(other or 0)
        elif kind == "truncate":
            del self.terms[max(0, number - self.first) :]
        elif kind == "reset":
            self.first, self.terms = number, [other or 0]
        else:
            self.term, self.voted_for = number, other

    def record_compaction(self, first: int) -> None:
        """Record that the entries before index `first` were dropped from the log."""
        del self.terms[: max(0, first - self.first)]
        self.first = max(self.first, first)

    def check_journal_after_restart(self, journal: Journal) -> str | None:
        """Describe how a journal that was just opened differs from every state that it may legally have.

        If it matches one of these states, update the model to that state and return None.
        """
        kept = [journal.term_at(index) or 0 for index in range(journal.first_index, journal.last_index + 1)]
        promised = (
            f"entries {self.first} to {self.last_index} with terms up to {self.terms[-1]}, and current term {self.term}"
        )
        for change in (None, *self.pending):
            if change is not None:
                self._apply_change(change)
            terms = self.terms[max(0, journal.first_index - self.first) :] if self.first <= journal.first_index else []
            if (terms, self.term, self.voted_for) == (kept, journal.term, journal.voted_for):
                self.record_compaction(journal.first_index)
                self.pending = []
                return None
        return (
            f"after a restart, the journal has entries {journal.first_index} to {journal.last_index} with terms up to "
            f"{kept[-1]}, current term {journal.term} and vote {journal.voted_for}, but it had synced {promised}"
        )


class ModelCheckedJournal(Journal):
    """The real journal, extended to report every change to `twin`, the model of what the journal must keep across a
    crash."""

    twin: JournalModel
    watch: JournalObserver
    synced_ranges: list[tuple[Path, int]]
    """The segment files, each with the number of bytes that were synced when the journal was opened. The journal must
    detect any flipped bit in these ranges."""

    def attach_model(self, twin: JournalModel, watch: JournalObserver) -> None:
        """Attach the durability model and the observer to a journal that was just opened."""
        self.twin, self.watch = twin, watch
        active = self._active
        self.synced_ranges = [
            (segment.path, segment.end) for segment in self._segments.values() if segment is not active
        ]
        # Excludes the last record, which only marks the end of the journal segment.
        self.synced_ranges.append((active.path, active.end - RECORD_BYTES))

    def add(self, index: int, term: int, data: bytes) -> None:
        prev_term = self.term_at(index - 1)
        super().add(index, term, data)
        self.twin.record_change("add", index, term)
        self.watch.on_entry_added(Entry(index, term, data), prev_term)

    def truncate_from(self, index: int) -> None:
        if index <= self.last_index:
            self.twin.record_change("truncate", index)
        super().truncate_from(index)

    def reset(self, index: int, term: int) -> None:
        super().reset(index, term)
        self.twin.record_change("reset", index, term)

    def set_term(self, term: int, voted_for: int | None) -> None:
        if (term, voted_for) != (self.term, self.voted_for):
            self.twin.record_change("term", term, voted_for)
        super().set_term(term, voted_for)

    def sync(self) -> None:
        super().sync()
        self.twin.mark_changes_synced()

    def compact(self, below_index: int, segments_max: int | None = None) -> bool:
        more = super().compact(below_index, segments_max)
        self.twin.record_compaction(self.first_index)
        return more
