"""Detects members whose rows differ, by comparing set hashes (checksums of all rows), and decides which must stop.

* A **point** is a log index with the set hash right after that entry. All members have points at the same entries,
  however they divide the log into transactions: at the first entry of each second of state time.
* Followers report their newest points to the leader every second. The leader sends all members the current **dispute**,
  which is an index with two different hashes. Each member compares its own point with the dispute, and trusts no other
  member's verdict.
* The hash that a majority of the slots has is correct. Without such a majority, the leader's hash is used, because
  clients have seen the leader's rows. Members with another hash stop. This is decided once all hashes are known, or
  once the other members have had time to report theirs.
* Memory is bounded, so a lagging member is compared again only when it has caught up.

The set hash is updated with each change of a row. So it reveals commands that had a different effect on one member, and
a row that was corrupted and then written or removed. The scrub finds corrupted rows that are not touched again. This
module does no I/O.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import NamedTuple

from metaraft.protocol.messages import Divergence, SetHashAtIndex

HASH_POINT_INTERVAL_MS = 1000
"""The interval, on the cluster's clock, at which a member records the checksum of all rows. Each time it must first
write its cached counters to the rows, which is negligible once a second."""

HASH_POINTS_PER_REPORT = 8
"""How many of its newest row checksums a member puts in each health report. It sends several because reports may be
lost, or may be ahead of what the leader has applied."""

HASH_POINTS_KEPT = 64
"""How many row checksums are kept in memory. Members can be compared while they are at most this many seconds of writes
apart."""

DISPUTE_TIMEOUT_S = 5.0
"""How long the leader waits for the members that have not reported their row checksum, when the reported checksums
differ and no majority agrees yet."""


class Difference(NamedTuple):
    """A description of how a member's database rows differ from the other members'. `certain` means that a majority of
    the members agree on different rows."""

    text: str
    certain: bool


class StateDiverged(Exception):
    """Raised when this member's rows differ from the other members'. The process must exit and must not be
    restarted."""


class DivergenceDetector:
    """Compares the row checksums that the members report for the same log indexes, to find a member whose rows
    differ."""

    def __init__(self, slot: int, slots: Collection[int]) -> None:
        self._slot = slot
        self._known: dict[int, dict[int, bytes]] = {}
        self._differs_since: dict[int, float] = {}
        self._dispute: tuple[Divergence, bytes] | None = None
        self.last_agreed_index = 0
        """The newest log index at which a majority of the members is known to have the same rows."""
        self.set_majority_slots(slots)

    def set_majority_slots(self, slots: Collection[int]) -> None:
        """Set the members, by slot number, whose majority decides which row checksum is correct.

        The checksums of other members are dropped, because they must not count towards that majority.
        """
        self._slots = frozenset(slots)
        self._majority = len(self._slots) // 2 + 1
        for index, hashes in self._known.items():
            for slot in hashes.keys() - self._slots - {self._slot}:
                del hashes[slot]
            if len(set(hashes.values())) <= 1:
                self._differs_since.pop(index, None)

    def add_row_checksums(self, slot: int, points: Iterable[SetHashAtIndex], now: float) -> None:
        for point in points:
            hashes = self._known.setdefault(point.index, {})
            hashes[slot] = point.set_hash
            if len(set(hashes.values())) > 1:
                self._differs_since.setdefault(point.index, now)
            elif len(hashes) >= self._majority:
                self.last_agreed_index = max(self.last_agreed_index, point.index)
        for index in sorted(self._known)[:-HASH_POINTS_KEPT]:
            del self._known[index]
            self._differs_since.pop(index, None)

    def resolve_checksum_mismatch(self, now: float) -> Divergence | None:
        """On the leader, return the newest mismatch between the members' row checksums that can be decided now, or
        None. Also store it with `set_checksum_mismatch`.

        A mismatch can be decided once a majority has the same checksum, all members have reported theirs, or
        `DISPUTE_TIMEOUT_S` has passed.
        """
        for index in sorted(self._differs_since, reverse=True):
            hashes = self._known[index]
            most = max(Counter(hashes.values()).values())
            waited = now - self._differs_since[index] >= DISPUTE_TIMEOUT_S
            if most >= self._majority or self._slots <= hashes.keys() or waited:
                dispute = Divergence(index, dict(hashes))
                self.set_checksum_mismatch(dispute, self._slot)
                return dispute
        return None

    def set_checksum_mismatch(self, dispute: Divergence | None, leader: int) -> None:
        """Store the checksum mismatch that the leader reports, together with the checksum that counts as correct."""
        right = None if dispute is None else dispute.majority_or_leader_hash(leader, self._majority)
        if dispute is not None and right is not None:
            self._dispute = (dispute, right)

    def find_own_row_difference(self) -> Difference | None:
        """Return the checksum mismatch that shows that this member's rows are wrong, so that it must stop. Return None
        if its rows are not known to be wrong."""
        if self._dispute is None:
            return None
        dispute, right = self._dispute
        mine = self._known.get(dispute.index, {}).get(self._slot)
        if mine is None or mine == right:
            return None
        return describe_row_difference(dispute, self._slot, mine, right, self._majority)

    def describe_differing_members(self) -> dict[int, str]:
        """On the leader, describe each member whose database rows differ from the other members', keyed by the member's
        slot number. A member is listed until its checksums agree again."""
        if self._dispute is None:
            return {}
        dispute, right = self._dispute
        return {
            slot: describe_row_difference(dispute, slot, found, right, self._majority).text
            for slot, found in sorted(dispute.hashes.items())
            if slot in self._slots and found != right and not self._checksums_agree_after(slot, dispute.index)
        }

    def _checksums_agree_after(self, slot: int, index: int) -> bool:
        mine = self._slot
        later = (hashes for at, hashes in self._known.items() if at > index and slot in hashes and mine in hashes)
        return any(hashes[slot] == hashes[mine] for hashes in later)


def describe_row_difference(dispute: Divergence, slot: int, found: bytes, right: bytes, majority: int) -> Difference:
    """Describe how the rows of the member in `slot` differ from the rows that count as correct."""
    equal = [at for at, theirs in sorted(dispute.hashes.items()) if theirs == right and at != slot]
    whose = f"member{'s' if len(equal) > 1 else ''} {' and '.join(map(str, equal))}"
    certain = len(equal) >= majority
    doubt = (
        ""
        if certain
        else "; no majority agrees, so the leader's rows were assumed to be correct, although they may be corrupt"
    )
    text = (
        f"the rows of member {slot} differ: at log index {dispute.index} their checksum is {found.hex()}, "
        f"but it is {right.hex()} on {whose}{doubt}"
    )
    return Difference(text, certain)
