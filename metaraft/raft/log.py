"""The Raft log as the core uses it, and how a follower appends a leader's entries. Pure except for the journal passed
in.

Rules:
* The first entry of every new journal has index 1, and counts as committed on all members.
* Entries that are there already are skipped. The log is truncated only at an entry whose term differs from the leader's
  (Raft 5.3), and never at or below the commit index: that would undo an acknowledged write, so the process ends instead
  (`BrokenInvariant`).
* A conflict's hint skips a whole term, or goes to the follower's last index. Terms never fall along the log, so both
  sides find it by bisection.
* Committed entries are the same in every leader's log, so no hint is below the commit index.

Source: Ongaro and Ousterhout (2014), figure 2 and section 5.3; the hint is etcd raft's `findConflictByTerm`.
"""

import bisect
from collections.abc import Sequence
from typing import Protocol

import msgspec

from cluster.errors import EndsProcess
from metaraft.raft.messages import AppendEntries


class Entry(msgspec.Struct, frozen=True, gc=False):
    index: int
    term: int
    data: bytes


class BrokenInvariant(EndsProcess):
    """A state that Raft rules out: a bug, or a member that lost what it had acknowledged. The process must end:
    continuing could lose acknowledged writes."""


class LostEntries(BrokenInvariant):
    """This member's log lacks entries that it had acknowledged. Its votes and acknowledgements must not count any more,
    until it is replaced by a new incarnation."""


class Log(Protocol):
    """What the core needs of `metaraft.journal.journal.Journal`; see there. Changes are in memory until its sync."""

    @property
    def term(self) -> int: ...

    @property
    def voted_for(self) -> int | None:
        """The slot voted for in this term."""

    @property
    def first_index(self) -> int: ...

    @property
    def last_index(self) -> int: ...

    @property
    def dirty(self) -> bool:
        """Whether there are changes that no sync has covered."""

    def term_at(self, index: int) -> int | None:
        """Term of an entry; None if it was cut off or does not exist."""

    def entries(self, start: int, stop: int, bytes_max: int) -> Sequence[Entry]:
        """Entries from `start` to before `stop`: at least one, then as many as fit `bytes_max`."""

    def membership_changes(self, start: int) -> Sequence[Entry]:
        """The entries from `start` on that change the membership."""

    def add(self, index: int, term: int, data: bytes) -> None: ...

    def truncate_from(self, index: int) -> None: ...

    def set_term(self, term: int, voted_for: int | None) -> None: ...


class Accepted(msgspec.Struct, frozen=True):
    """The append matches: up to `index` this log is the same as the leader's."""

    index: int


class Conflict(msgspec.Struct, frozen=True):
    """The append does not follow this log, which cannot match above `index`, where its term is `term`."""

    index: int
    term: int


def last_index_with(log: Log, index: int, term: int) -> int | None:
    """The highest index, `index` at most, whose entry has at most the term `term`; None if no kept entry does."""
    kept = range(log.first_index, min(index, log.last_index) + 1)
    count = bisect.bisect_right(kept, term, key=lambda at: _term(log, at))
    return kept[count - 1] if count else None


def take(log: Log, append: AppendEntries, committed: int) -> Accepted | Conflict:
    """Append the current leader's entries to a follower's log. `committed` is the follower's commit index."""
    conflict = _conflict(log, append, committed)
    if conflict is not None:
        return conflict
    for index, (term, data) in enumerate(append.entries, append.prev_index + 1):
        if index <= log.last_index:
            kept = log.term_at(index)
            if kept == term or (kept is None and index <= committed):
                continue
            if index <= committed:
                raise BrokenInvariant(
                    f"a leader of term {append.term} replaces the committed entry {index} (committed: {committed}) "
                    f"of term {kept} by one of term {term}"
                )
            log.truncate_from(index)
        log.add(index, term, data)
    return Accepted(append.prev_index + len(append.entries))


def _conflict(log: Log, append: AppendEntries, committed: int) -> Conflict | None:
    kept = log.term_at(append.prev_index)
    if kept == append.prev_term:
        return None
    if append.prev_index <= committed:
        if kept is None:  # cut off: it was applied, and every leader has it
            return None
        raise BrokenInvariant(
            f"a leader of term {append.term} has term {append.prev_term} at the committed index {append.prev_index} "
            f"(committed: {committed}), where this log has term {kept}"
        )
    index = last_index_with(log, append.prev_index, append.prev_term)
    hint = max(index if index is not None else committed, committed)
    return Conflict(hint, log.term_at(hint) or 0)


def _term(log: Log, index: int) -> int:
    term = log.term_at(index)
    if term is None:
        raise BrokenInvariant(f"the journal keeps {log.first_index} to {log.last_index} but has no entry {index}")
    return term
