"""Detects members whose rows differ, by the set hashes that they report, and decides which of them must stop. Pure.

* A **point** is an index of the log and the set hash right after that entry. All members have points at the same
  entries, however they cut the log into transactions: at the first entry of each second of state time.
* Followers report their newest points to the leader each second. The leader sends all members the current **dispute**:
  an index with two different hashes. Each member compares its own point with it, and trusts no other member's verdict.
* The hash that a majority of the slots has is right. Without such a majority the leader's is taken, because clients
  have seen its rows: members that differ from it stop. That is decided once all hashes are known, or the others had
  time to report theirs.
* Memory is bounded: a lagging member is compared again when it has caught up.

The set hash follows each change of a row, so it reveals commands that had another effect on one member, and a row that
was altered and then written or removed. The scrub finds altered rows that are not touched again.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import NamedTuple

from metaraft.protocol.messages import Dispute, HashPoint

POINT_MS = 1000
"""State time between points: one flush of the counters a second costs nothing."""

POINTS_REPORTED = 8
"""Newest points in a report: reports may be lost, or be ahead of what the leader has applied."""

POINTS_KEPT = 64
"""Points in memory: members may be this many seconds of writes apart and still be compared."""

WAIT_S = 5.0
"""How long a dispute without a majority of equal hashes waits for the missing reports."""


class Difference(NamedTuple):
    """A description of a difference; `certain`: a majority has other rows."""

    text: str
    certain: bool


class StateDiverged(Exception):
    """This member's rows differ from the others': end the process and do not restart it."""


class DivergenceDetector:
    """The points of all members, as far as one of them knows."""

    def __init__(self, slot: int, slots: Collection[int]) -> None:
        self._slot = slot
        self._known: dict[int, dict[int, bytes]] = {}
        self._differs_since: dict[int, float] = {}
        self._dispute: tuple[Dispute, bytes] | None = None
        self.compared = 0
        """Newest index at which a majority of the slots is known to have equal rows."""
        self.set_slots(slots)

    def set_slots(self, slots: Collection[int]) -> None:
        """Set the slots of which a majority decides. The points of other members are dropped: they would count
        towards a majority that they do not belong to."""
        self._slots = frozenset(slots)
        self._majority = len(self._slots) // 2 + 1
        for index, hashes in self._known.items():
            for slot in hashes.keys() - self._slots - {self._slot}:
                del hashes[slot]
            if len(set(hashes.values())) <= 1:
                self._differs_since.pop(index, None)

    def add_points(self, slot: int, points: Iterable[HashPoint], now: float) -> None:
        for point in points:
            hashes = self._known.setdefault(point.index, {})
            hashes[slot] = point.set_hash
            if len(set(hashes.values())) > 1:
                self._differs_since.setdefault(point.index, now)
            elif len(hashes) >= self._majority:
                self.compared = max(self.compared, point.index)
        for index in sorted(self._known)[:-POINTS_KEPT]:
            del self._known[index]
            self._differs_since.pop(index, None)

    def decide(self, now: float) -> Dispute | None:
        """At the leader: the newest dispute that can be decided now. It is also remembered, as by `set_dispute`."""
        for index in sorted(self._differs_since, reverse=True):
            hashes = self._known[index]
            most = max(Counter(hashes.values()).values())
            waited = now - self._differs_since[index] >= WAIT_S
            if most >= self._majority or self._slots <= hashes.keys() or waited:
                dispute = Dispute(index, dict(hashes))
                self.set_dispute(dispute, self._slot)
                return dispute
        return None

    def set_dispute(self, dispute: Dispute | None, leader: int) -> None:
        """Take over the dispute that the leader reports."""
        right = None if dispute is None else dispute.correct_hash(leader, self._majority)
        if dispute is not None and right is not None:
            self._dispute = (dispute, right)

    def verdict(self) -> Difference | None:
        """Why this member must stop, or None."""
        if self._dispute is None:
            return None
        dispute, right = self._dispute
        mine = self._known.get(dispute.index, {}).get(self._slot)
        if mine is None or mine == right:
            return None
        return difference(dispute, self._slot, mine, right, self._majority)

    def differing(self) -> dict[int, str]:
        """At the leader, by slot: how members differ, until their hashes agree again."""
        if self._dispute is None:
            return {}
        dispute, right = self._dispute
        return {
            slot: difference(dispute, slot, found, right, self._majority).text
            for slot, found in sorted(dispute.hashes.items())
            if slot in self._slots and found != right and not self._agrees_after(slot, dispute.index)
        }

    def _agrees_after(self, slot: int, index: int) -> bool:
        mine = self._slot
        later = (hashes for at, hashes in self._known.items() if at > index and slot in hashes and mine in hashes)
        return any(hashes[slot] == hashes[mine] for hashes in later)


def difference(dispute: Dispute, slot: int, found: bytes, right: bytes, majority: int) -> Difference:
    """Describe how a slot's rows differ from those taken as right."""
    equal = [at for at, theirs in sorted(dispute.hashes.items()) if theirs == right and at != slot]
    whose = f"slot{'s' if len(equal) > 1 else ''} {' and '.join(map(str, equal))}"
    certain = len(equal) >= majority
    doubt = "" if certain else "; no majority has equal rows, so the leader's were taken, which may be corrupt"
    text = (
        f"the rows of slot {slot} differ: at index {dispute.index} their set hash is {found.hex()}, "
        f"that of {whose} is {right.hex()}{doubt}"
    )
    return Difference(text, certain)
