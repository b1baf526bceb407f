"""Distinguishes a **fork**, which is a copy of a cluster that has run on its own, from an older state of the cluster.

A fork has the cluster's id and keys, but has committed other entries than the original. Raft assumes that this cannot
happen, so it would let the fork win if the fork has a higher term. Two rules that hold in every log reveal a fork:

* Terms never decrease along the committed entries.
* An index and a term identify exactly one entry.

A **landmark** is the fingerprint of one entry. A database keeps the landmarks around each change of term, because a
copy starts with an election. So two histories can be compared long after both logs were compacted. This module does no
I/O.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise

import msgspec
from blake3 import blake3

from metaraft.raft.log import Entry

LANDMARKS_MAX = 300
"""The number of landmarks (fingerprints of log entries) that a database keeps. An election adds three, so this covers a
hundred elections in 6 kB."""


class Landmark(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The fingerprint of one log entry: its index, its term and a hash of its data.

    `digest` is empty if the entry has no data, or if the data is not known.
    """

    entry: int
    term: int
    digest: bytes = b""


def fingerprint_log_entry(entry: Entry) -> Landmark:
    return Landmark(entry.index, entry.term, entry.data and blake3(entry.data).digest(8))


def update_entry_fingerprints(
    landmarks: tuple[Landmark, ...], previous_term: int, entry: Entry
) -> tuple[Landmark, ...]:
    """Return a database's landmarks (fingerprints of log entries) after it has applied `entry`.

    Three entries are recorded at each change of term: the last entry of the old term, the first entry of the new term,
    and the new term's first entry with data. Two copies that start from the same state differ in that data.
    """
    last = landmarks[-1] if landmarks else Landmark(0, 0)
    if last.term == entry.term and (last.digest or not entry.data):
        return landmarks
    before = [Landmark(entry.index - 1, previous_term)] * (last.entry < entry.index - 1 and previous_term > 0)
    return (*landmarks, *before, fingerprint_log_entry(entry))[-LANDMARKS_MAX:]


def histories_conflict(*histories: Iterable[Landmark]) -> bool:
    """Return whether the histories conflict, meaning that no single log can have committed all their entries.

    Landmarks without a term are ignored, because databases of the first release did not record the term.
    """
    merged = sorted(one for landmarks in histories for one in landmarks if one.term)
    return any(
        one.term > other.term
        or (one.entry == other.entry and (one.term < other.term or b"" < one.digest < other.digest))
        for one, other in pairwise(merged)
    )


def find_copies_with_minority_history[T](copies: Sequence[T], differ: Callable[[T, T], bool]) -> tuple[list[T], bool]:
    """Return the copies whose history conflicts with that of the largest group, and whether there is a largest group.

    A copy with an older state from before the fork counts for neither side. If there is a tie, the second result is
    False, and the first has all copies that `differ` from another copy.
    """
    rivals = [{at for at, other in enumerate(copies) if other is not one and differ(one, other)} for one in copies]
    fewest = min(filter(None, map(len, rivals)), default=0)
    winners = {at for at, found in enumerate(rivals) if len(found) == fewest}
    losers = {at for winner in winners for at in rivals[winner]}
    return [copies[at] for at in sorted(losers)], winners.isdisjoint(losers)
