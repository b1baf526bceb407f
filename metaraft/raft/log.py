"""The Raft log interface that the core uses, and the rules by which a follower appends a leader's entries.

This module changes only the journal that is passed in, and does no I/O.

Rules:
* The first entry of every new journal has index 1, and counts as committed on all members.
* Entries that the log already has are skipped. The log is truncated only at an entry whose term differs from the
  leader's (Raft 5.3). It is never truncated at or below the commit index. That would undo an acknowledged write, so the
  process exits instead (`BrokenInvariant`).
* The hint in a conflict response skips an entire term, or points to the follower's last index. Terms never decrease
  along the log, so both sides find the hint by bisection.
* Committed entries are the same in every leader's log, so no hint is below the commit index.

Source: Ongaro and Ousterhout (2014), figure 2 and section 5.3; the hint is etcd raft's `findConflictByTerm`.
"""

import bisect
from collections.abc import Sequence
from typing import Protocol

import msgspec

from cluster.errors import FatalProcessError
from metaraft.raft.messages import AppendEntries


class Entry(msgspec.Struct, frozen=True, gc=False):
    index: int
    term: int
    data: bytes


class BrokenInvariant(FatalProcessError):
    """Raised for a state that Raft rules out, which means a bug or a member that has lost acknowledged data.

    The process must exit, because continuing could lose acknowledged writes.
    """


class LostEntries(BrokenInvariant):
    """Raised when this member's log lacks entries that it has acknowledged.

    The member's votes and acknowledgements must not count until the member has been replaced by a new incarnation.
    """


class Log(Protocol):
    """The part of `metaraft.journal.journal.Journal` that the Raft core uses. Changes stay in memory until the next
    sync."""

    @property
    def term(self) -> int: ...

    @property
    def voted_for(self) -> int | None:
        """The slot of the candidate that this member has voted for in the current term, or None."""

    @property
    def first_index(self) -> int: ...

    @property
    def last_index(self) -> int: ...

    @property
    def dirty(self) -> bool:
        """Whether the log has changes that are not synced to disk yet."""

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the entry was compacted or does not exist."""

    def entries(self, start: int, stop: int, bytes_max: int) -> Sequence[Entry]:
        """Return the entries from `start` up to but excluding `stop`: as many as fit in `bytes_max`, but at least
        one."""

    def membership_changes(self, start: int) -> Sequence[Entry]:
        """Return the entries from index `start` on that change the membership."""

    def add(self, index: int, term: int, data: bytes) -> None: ...

    def truncate_from(self, index: int) -> None: ...

    def set_term(self, term: int, voted_for: int | None) -> None: ...


class AppendAccepted(msgspec.Struct, frozen=True):
    """The result of a successful append: the follower's log matches the leader's up to `index`."""

    index: int


class AppendConflict(msgspec.Struct, frozen=True):
    """The result of a rejected append: the follower's log cannot match the leader's above `index`.

    `term` is the term of the follower's entry at `index`.
    """

    index: int
    term: int


def find_conflict_by_term(log: Log, index: int, term: int) -> int | None:
    """Return the highest index up to `index` whose entry has a term of at most `term`, or None if the log has none."""
    kept = range(log.first_index, min(index, log.last_index) + 1)
    count = bisect.bisect_right(kept, term, key=lambda at: _require_term_at(log, at))
    return kept[count - 1] if count else None


def append_from_leader(log: Log, append: AppendEntries, committed: int) -> AppendAccepted | AppendConflict:
    """Append the current leader's entries to a follower's log. `committed` is the follower's commit index."""
    conflict = _find_conflict(log, append, committed)
    if conflict is not None:
        return conflict
    for index, (term, data) in enumerate(append.entries, append.prev_index + 1):
        if index <= log.last_index:
            kept = log.term_at(index)
            if kept == term or (kept is None and index <= committed):
                continue
            if index <= committed:
                raise BrokenInvariant(
                    f"the leader of term {append.term} tried to overwrite the committed entry {index} (commit index "
                    f"{committed}) of term {kept} with an entry of term {term}"
                )
            log.truncate_from(index)
        log.add(index, term, data)
    return AppendAccepted(append.prev_index + len(append.entries))


def _find_conflict(log: Log, append: AppendEntries, committed: int) -> AppendConflict | None:
    kept = log.term_at(append.prev_index)
    if kept == append.prev_term:
        return None
    if append.prev_index <= committed:
        if kept is None:  # the entry was compacted, so it was applied and every leader has it
            return None
        raise BrokenInvariant(
            f"the leader of term {append.term} has an entry of term {append.prev_term} at the committed index "
            f"{append.prev_index} (commit index {committed}), but this member's entry has term {kept}"
        )
    index = find_conflict_by_term(log, append.prev_index, append.prev_term)
    hint = max(index if index is not None else committed, committed)
    return AppendConflict(hint, log.term_at(hint) or 0)


def _require_term_at(log: Log, index: int) -> int:
    term = log.term_at(index)
    if term is None:
        raise BrokenInvariant(
            f"the journal covers entries {log.first_index} to {log.last_index}, but entry {index} is missing"
        )
    return term
