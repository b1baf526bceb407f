"""Cluster membership: which incarnation is assigned to each slot, and changes to it, which are log entries. Pure.

Rules:
* A majority is more than half of the **counted** slots, and only voters belong to one. A change adds or removes at most
  one counted slot, so the majorities before and after the change share a voter.
* `AddLearner` adds a slot that is **joining**: it gets the log, and is not counted until `PromoteLearner`. `RemoveSlot`
  removes a slot. The number of a removed slot is never used again.
* A slot is assigned to an **incarnation**: one life of a member's disk. `ReplaceVoter` assigns it to a successor, a
  learner: it gets the log and has no vote. `PromoteLearner` gives it the vote. So nothing depends on what a lost disk
  had acknowledged.
* A change is in force from when it is appended until it is truncated. A leader appends one at a time, after the
  previous one and an entry of its own term are committed; it neither replaces nor removes itself, or a voter that
  the quorum needs.
* A vote or an acknowledgement counts if it comes from the incarnation assigned to the slot. Requests of every
  incarnation get a response, unless its replacement or removal is committed: the receiver may learn of the newest
  membership later than the sender (Ongaro, 4.1), or have a change in its log that never gets committed. For the same
  reason a learner responds to vote requests, as in etcd's raft: it may have been promoted without knowing it yet.

Source: Ongaro's dissertation, 4.1 to 4.2; his 'bug in single-server membership changes' (raft-dev, 2015) for the entry
of the leader's own term.
"""

from collections.abc import Mapping
from typing import ClassVar

import msgspec

from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable
from metaraft.raft.log import BrokenInvariant, Log
from metaraft.raft.messages import AppendEntries

CHANGE = b"\xc1"
"""First byte of a change's data. No msgpack value starts with it, so no batch of commands does."""

LAG_MAX = 64
"""A member that lags by more entries is neither promoted nor made the leader (two or three syncs)."""

RETIRED_KEPT = 16
"""How many replaced incarnations of a slot are remembered; an older one is unknown, and does not count."""

INCARNATION_DIGITS = 32

SLOTS_MAX = 5
"""The most slots that a cluster has at one time."""

SLOT_NUMBER_MAX = 999
"""The highest number of a slot. It bounds the list of removed slots."""

RESIZE_LEVEL = 3
"""The feature level that introduced `AddLearner`, `RemoveSlot` and `ChangeAddress`."""


def is_incarnation(text: str) -> bool:
    """Whether the text has the form of an incarnation: `INCARNATION_DIGITS` hex digits."""
    return len(text) == INCARNATION_DIGITS and not set(text) - set("0123456789abcdef")


class SlotAssignment(msgspec.Struct, frozen=True, array_like=True):
    """The incarnation assigned to a slot. `address`: where to connect to it, if not as configured. `retired`: earlier
    incarnations. `joining`: the slot was added, and has not had a voter yet."""

    added: ClassVar = {"joining": RESIZE_LEVEL}

    incarnation: str
    voter: bool = True
    address: str = ""
    retired: tuple[str, ...] = ()
    joining: bool = False


class ReplaceVoter(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Assign the slot to `successor`, as a learner without a vote, at `address` if not empty."""

    slot: int
    successor: str
    address: str = ""


class PromoteLearner(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Give the incarnation in the slot a vote."""

    slot: int
    incarnation: str


class AddLearner(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Add a joining slot, and assign it to the incarnation at `address`."""

    slot: int
    incarnation: str
    address: str


class RemoveSlot(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Remove the slot for good."""

    slot: int


class ChangeAddress(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Set the address of the incarnation in the slot."""

    slot: int
    incarnation: str
    address: str


type Change = ReplaceVoter | PromoteLearner | AddLearner | RemoveSlot | ChangeAddress


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """The assignments of all slots. `index`: the entry that changed them last; 0: as created. `removed`: previous
    slots."""

    added: ClassVar = {"removed": RESIZE_LEVEL}

    assignments: dict[int, SlotAssignment]
    index: int = 0
    removed: tuple[int, ...] = ()

    @property
    def counted(self) -> frozenset[int]:
        """The slots of which a majority is needed: all that are not joining."""
        return frozenset(slot for slot, assignment in self.assignments.items() if not assignment.joining)

    @property
    def majority(self) -> int:
        return len(self.counted) // 2 + 1

    @property
    def voters(self) -> frozenset[int]:
        return frozenset(slot for slot, assignment in self.assignments.items() if assignment.voter)

    def is_assigned(self, slot: int, incarnation: str) -> bool:
        """Whether the slot is assigned to this incarnation, with or without a vote."""
        return slot in self.assignments and self.assignments[slot].incarnation == incarnation

    def votes(self, slot: int, incarnation: str) -> bool:
        """Whether the slot is assigned to this incarnation, with a vote."""
        return self.is_assigned(slot, incarnation) and self.assignments[slot].voter

    def excludes(self, slot: int, incarnation: str) -> bool:
        """Whether this incarnation was replaced, or its slot was removed."""
        if slot in self.assignments:
            return incarnation in self.assignments[slot].retired
        return slot in self.removed

    def changed(self, change: Change, index: int) -> "Membership":
        """The membership from the entry `index` on. A change that does not fit changes no assignment."""
        slot, assignments = change.slot, self.assignments
        old = assignments.get(slot)
        match change:
            case AddLearner(_, incarnation, address) if old is None and slot not in self.removed:
                new = SlotAssignment(incarnation, False, address, joining=True)
            case ReplaceVoter(_, successor, address) if old is not None and successor != old.incarnation:
                retired = (*old.retired, old.incarnation)[-RETIRED_KEPT:]
                new = SlotAssignment(successor, False, address or old.address, retired, old.joining)
            case PromoteLearner(_, incarnation) if old is not None and incarnation == old.incarnation:
                new = msgspec.structs.replace(old, voter=True, joining=False)
            case ChangeAddress(_, incarnation, address) if old is not None and incarnation == old.incarnation:
                new = msgspec.structs.replace(old, address=address)
            case RemoveSlot() if old is not None:
                left = {other: assignment for other, assignment in assignments.items() if other != slot}
                return Membership(left, index, (*self.removed, slot))
            case _:
                return Membership(assignments, index, self.removed)
        return Membership(assignments | {slot: new}, index, self.removed)


NO_MEMBERS = Membership({})
"""No slots: the membership in rows that belong to no member."""

_decode: msgspec.msgpack.Decoder[Change] = msgspec.msgpack.Decoder(Change)


def encode_change(change: Change) -> bytes:
    """The change as the data of an entry."""
    return CHANGE + msgspec.msgpack.encode(change)


def is_batch(data: bytes) -> bool:
    """Whether an entry's data are commands: neither a leader's no-op, which is empty, nor a membership change."""
    return data[:1] not in (b"", CHANGE)


def decode_change(data: bytes) -> Change:
    """The change in an entry whose data starts with `CHANGE`. Raises BrokenInvariant if this program does not know
    it."""
    try:
        return _decode.decode(memoryview(data)[1:])
    except UNDECODABLE as error:
        raise BrokenInvariant(f"this program cannot decode a membership change: {error}") from error


class MembershipHistory:
    """The membership in force at one member: the applied one, and the changes in its log since."""

    def __init__(self, membership: Membership, log: Log, applied: int) -> None:
        self._history: list[tuple[int, Membership]] = [(0, membership)]  # (term of the entry, membership)
        for entry in log.membership_changes(applied + 1):
            self.appended(entry.index, entry.term, entry.data)

    @property
    def current(self) -> Membership:
        return self._history[-1][1]

    def committed(self, commit: int) -> Membership:
        """The newest membership that no truncation can undo."""
        if (newest := self._history[-1][1]).index <= commit:
            return newest
        return next(assignments for _, assignments in reversed(self._history) if assignments.index <= commit)

    def appended(self, index: int, term: int, data: bytes) -> None:
        """An entry was added to the log."""
        if data[:1] == CHANGE:
            self._history.append((term, self.current.changed(decode_change(data), index)))

    def followed(self, log: Log, append: AppendEntries, commit: int) -> None:
        """A leader's append was added to the log: it may have truncated changes, and added others."""
        history = self._history
        while len(history) > 1 and history[1][1].index <= commit:
            del history[0]
        while len(history) > 1 and log.term_at(self.current.index) != history[-1][0]:
            history.pop()
        for index, (term, data) in enumerate(append.entries, append.prev_index + 1):
            if data[:1] == CHANGE and index > self.current.index:
                self.appended(index, term, data)


class LeaderProgress(msgspec.Struct, frozen=True):
    """A leader's view of the cluster. `matches`: for each other slot that responded recently, the index up to which its
    log matches. `own_term_committed`: whether an entry of the leader's own term is committed."""

    leader: int
    own_term_committed: bool
    commit: int
    last_index: int
    matches: Mapping[int, int]


def next_promotion(membership: Membership, lacking: dict[int, int]) -> PromoteLearner | None:
    """The promotion that leads towards an odd number of voters, if one is possible. `lacking` is the leader's.

    An even number of voters survives no more failures than the next lower number, and two voters stop when either
    fails. So joining members are promoted in pairs, and a single one only where a removal has left an even number.
    """
    ready = [
        PromoteLearner(slot, assignment.incarnation)
        for slot, assignment in sorted(membership.assignments.items())
        if assignment.joining and slot in lacking and lacking[slot] <= LAG_MAX
    ]
    return ready[0] if len(ready) > len(membership.counted) % 2 else None


def refusal(membership: Membership, change: Change, progress: LeaderProgress) -> TrilithError | None:
    """Why a leader must not append this change now, or None."""
    slot = change.slot
    if slot not in membership.assignments and not isinstance(change, AddLearner):
        return Refused("NoSuchSlot", f"there is no slot {slot}; the slots are {sorted(membership.assignments)}")
    if not progress.own_term_committed or membership.index > progress.commit:
        return Unavailable("ChangeUnderWay", "an earlier change, or this leader's first entry, is not committed yet")
    match change:
        case AddLearner():
            return _addition_refusal(membership, slot)
        case PromoteLearner() | ChangeAddress() if not membership.is_assigned(slot, change.incarnation):
            assigned = membership.assignments[slot].incarnation
            return Refused("NotSeated", f"slot {slot} is of incarnation {assigned}, not {change.incarnation}")
        case PromoteLearner() if progress.matches.get(slot, 0) < membership.index:
            return Unavailable("NotCaughtUp", f"slot {slot} does not respond, or lacks the entry that assigned it")
        case PromoteLearner():
            return _not_caught_up(slot, progress)
        case ChangeAddress():
            return None
        case ReplaceVoter() | RemoveSlot():
            return _retirement_refusal(membership, change, progress)


def _addition_refusal(membership: Membership, slot: int) -> TrilithError | None:
    if slot in membership.assignments or slot in membership.removed or not 1 <= slot <= SLOT_NUMBER_MAX:
        return Refused("SlotTaken", f"slot {slot} is in use, was in use, or is not one of 1 to {SLOT_NUMBER_MAX}")
    if len(membership.assignments) >= SLOTS_MAX:
        return Refused("TooManyMembers", f"the cluster has {SLOTS_MAX} members, which is the most; remove one first")
    return None


def _retirement_refusal(
    membership: Membership, change: ReplaceVoter | RemoveSlot, progress: LeaderProgress
) -> TrilithError | None:
    slot, assignment = change.slot, membership.assignments[change.slot]
    if membership.counted == {slot}:
        return Refused("LastMember", f"slot {slot} has the only voter, without which there is no metadata")
    if slot == progress.leader:
        return Refused("RetiresLeader", f"slot {slot} leads; move the leader first")
    if isinstance(change, ReplaceVoter) and change.successor in (assignment.incarnation, *assignment.retired):
        return Refused("UsedIncarnation", f"incarnation {change.successor} has, or had, slot {slot} already")
    after = membership.changed(change, membership.index)
    responding = after.voters & {progress.leader, *progress.matches}
    if len(responding) >= after.majority:
        return None
    kind = Refused if len(after.voters) < after.majority else Unavailable  # silent members may come back
    return kind(
        "CostsQuorum",
        f"without slot {slot} only {sorted(responding)} of the voters {sorted(after.voters)} respond; "
        f"{after.majority} of {len(after.counted)} slots are needed",
    )


def transfer_refusal(membership: Membership, slot: int, progress: LeaderProgress) -> TrilithError | None:
    """Why a leader cannot transfer its leadership to this slot now, or None."""
    if slot not in membership.assignments:
        return Refused("NoSuchSlot", f"there is no slot {slot}; the slots are {sorted(membership.assignments)}")
    if slot == progress.leader:
        return Refused("LeadsAlready", f"slot {slot} leads already")
    if slot not in membership.voters:
        return Refused("NoVoter", f"slot {slot} is a learner without a vote; it must be promoted first")
    return _not_caught_up(slot, progress)


def _not_caught_up(slot: int, progress: LeaderProgress) -> TrilithError | None:
    match = progress.matches.get(slot)
    if match is None or progress.last_index - match > LAG_MAX:
        lag = "does not respond" if match is None else f"lags by {progress.last_index - match} entries"
        return Unavailable("NotCaughtUp", f"slot {slot} {lag}; at most {LAG_MAX} are allowed")
    return None
