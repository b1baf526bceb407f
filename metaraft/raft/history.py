"""Tells a **fork**, which is a copy of a cluster that has run on its own, from an older state of the cluster. Pure.

A fork has the cluster's id and keys, and has committed other entries than the original. Raft assumes that this cannot
happen, so it would let the fork win by its term. Two rules of every log show the difference:

* Terms never fall along the committed entries.
* An index and a term name one entry.

A **landmark** describes one entry. A database keeps the landmarks around each change of the term, because a copy starts
with an election. So two histories can be compared long after both logs were cut.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise

import msgspec
from blake3 import blake3

from metaraft.raft.log import Entry

LANDMARKS_MAX = 300
"""How many landmarks a database keeps (an election adds three, so this covers a hundred elections in 6 kB)."""


class Landmark(msgspec.Struct, frozen=True, array_like=True, order=True):
    """`digest` is empty if the entry has no data, or if its data is not known."""

    entry: int
    term: int
    digest: bytes = b""


def landmark_of(entry: Entry) -> Landmark:
    return Landmark(entry.index, entry.term, entry.data and blake3(entry.data).digest(8))


def with_entry(landmarks: tuple[Landmark, ...], previous_term: int, entry: Entry) -> tuple[Landmark, ...]:
    """The landmarks of a database after it has applied an entry. They gain the last entry of a term, the first entry of
    the next term, and that term's first entry with data. Two copies that start alike differ in that data."""
    last = landmarks[-1] if landmarks else Landmark(0, 0)
    if last.term == entry.term and (last.digest or not entry.data):
        return landmarks
    before = [Landmark(entry.index - 1, previous_term)] * (last.entry < entry.index - 1 and previous_term > 0)
    return (*landmarks, *before, landmark_of(entry))[-LANDMARKS_MAX:]


def contradict(*histories: Iterable[Landmark]) -> bool:
    """Whether no single log can have committed all these entries. Databases of the first release know no term."""
    merged = sorted(one for landmarks in histories for one in landmarks if one.term)
    return any(
        one.term > other.term
        or (one.entry == other.entry and (one.term < other.term or b"" < one.digest < other.digest))
        for one, other in pairwise(merged)
    )


def outvoted[T](copies: Sequence[T], differ: Callable[[T, T], bool]) -> tuple[list[T], bool]:
    """The copies that are of another history than most. An older state from before the fork counts for no side. The
    second result is False if no side is the largest; the first then has all copies that `differ` from another one."""
    rivals = [{at for at, other in enumerate(copies) if other is not one and differ(one, other)} for one in copies]
    fewest = min(filter(None, map(len, rivals)), default=0)
    winners = {at for at, found in enumerate(rivals) if len(found) == fewest}
    losers = {at for winner in winners for at in rivals[winner]}
    return [copies[at] for at in sorted(losers)], winners.isdisjoint(losers)
