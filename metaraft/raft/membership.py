"""Cluster membership: which incarnation is assigned to each slot, and the log entries that change this. Does no I/O.

A **slot** is a numbered position in the Raft group. An **incarnation** identifies a member's data for the lifetime of
its disk, so a wiped member comes back as a new incarnation.

Rules:
* A majority is more than half of the **counted** slots, and consists only of voters. A change adds or removes at most
  one counted slot, so the majorities before and after the change share a voter.
* `AddLearner` adds a slot that is **joining**: it receives the log, and is not counted until `PromoteLearner`.
  `RemoveSlot` removes a slot. The number of a removed slot is never used again.
* `ReplaceVoter` assigns a slot to a new incarnation, which starts as a learner: it receives the log and has no vote.
  `PromoteLearner` makes it a voter. So nothing depends on what a lost disk had acknowledged.
* A change takes effect when it is appended, and is undone if it is truncated. A leader appends one change at a time,
  and only after the previous change and an entry of its own term are committed. A leader never replaces or removes
  itself, or a voter that the quorum needs.
* A vote or an acknowledgement counts only if it comes from the incarnation assigned to the slot. But the requests of
  every incarnation get a response, unless its replacement or removal is committed. The receiver may get the newest
  membership later than the sender (Ongaro, 4.1), or have a change in its log that is never committed. For the same
  reason a learner responds to vote requests, as in etcd's raft: it may have been promoted without having received that
  entry.

Source: Ongaro's dissertation, 4.1 to 4.2; his 'bug in single-server membership changes' (raft-dev, 2015) for the entry
of the leader's own term.

Why a replacement is safe:

1. Any two majorities share a voter. They share a slot, and a slot that is being replaced belongs to no majority. The
   danger is that the old incarnation counts in one majority and its successor in the other. But `PromoteLearner` is
   appended only after `ReplaceVoter` is committed. By then a majority without that slot ignores the old incarnation,
   and the remaining members are too few to elect or commit, even together with it.
2. No entry that the old incarnation acknowledged is lost. Its acknowledgements counted only for entries before
   `ReplaceVoter`. The leader has those, and the successor becomes a voter only after its log reaches `ReplaceVoter`.
3. The successor does not need the old incarnation's votes. It votes only in the term of `ReplaceVoter` or later, where
   they do not count.
4. Each response names the incarnation that it is addressed to. Otherwise a term could have two leaders.
5. Members with empty disks cannot form a cluster. A successor does not vote until an entry assigns it the slot, and no
   incarnation is created twice (`metaraft.members.replacement_state`).

A new leader commits an entry of its own term first, because an earlier leader could otherwise return with a different
change. An added member is named `meta-SLOT`, so a member that has missed a change never confuses two slots.
"""

from collections.abc import Mapping
from typing import ClassVar

import msgspec

from cluster.errors import UNDECODABLE, Refused, TrilithError, Unavailable
from metaraft.raft.log import BrokenInvariant, Log
from metaraft.raft.messages import AppendEntries

MEMBERSHIP_CHANGE_PREFIX = b"\xc1"
"""The first byte of a log entry that changes the membership. No msgpack value starts with this byte, so no batch of
commands does."""

LAG_ENTRIES_MAX = 64
"""The most log entries by which a member may lag and still be promoted or made the leader. A member writes this many
entries in two or three disk syncs."""

RETIRED_INCARNATIONS_MAX = 16
"""How many ids of replaced members (incarnations) are remembered for each Raft slot. An older id is treated as unknown,
so its votes do not count."""

INCARNATION_DIGITS = 32

SLOTS_MAX = 5
"""The maximum number of members that a cluster can have at the same time."""

SLOT_NUMBER_MAX = 999
"""The highest slot number. Slot numbers are never reused, so this limit bounds the list of removed slots."""

RESIZE_LEVEL = 3
"""The feature level that introduced `AddLearner`, `RemoveSlot` and `ChangeAddress`."""


def is_incarnation(text: str) -> bool:
    """Return whether the text is a valid incarnation (the id of a member's data), which has `INCARNATION_DIGITS` hex
    digits."""
    return len(text) == INCARNATION_DIGITS and not set(text) - set("0123456789abcdef")


class SlotAssignment(msgspec.Struct, frozen=True, array_like=True):
    """The member (incarnation) that is assigned to one slot of the Raft group.

    `address` is where to connect to the member, if that differs from the configuration. `retired` lists the slot's
    earlier incarnations. `joining` means that the slot was added and has not had a voter yet.
    """

    added: ClassVar = {"joining": RESIZE_LEVEL}

    incarnation: str
    voter: bool = True
    address: str = ""
    retired: tuple[str, ...] = ()
    joining: bool = False


class ReplaceVoter(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A membership change that assigns the slot to the incarnation `successor`, which starts as a learner without a
    vote.

    A non-empty `address` replaces the slot's address.
    """

    slot: int
    successor: str
    address: str = ""


class PromoteLearner(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A membership change that promotes the learner in the slot to a voter."""

    slot: int
    incarnation: str


class AddLearner(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A membership change that adds a new slot, and assigns it to a learner at `address`."""

    slot: int
    incarnation: str
    address: str


class RemoveSlot(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A membership change that removes a member's slot permanently."""

    slot: int


class ChangeAddress(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A membership change that sets the network address of the member in the slot."""

    slot: int
    incarnation: str
    address: str


type Change = ReplaceVoter | PromoteLearner | AddLearner | RemoveSlot | ChangeAddress


class Membership(msgspec.Struct, frozen=True, array_like=True):
    """The Raft configuration: which member is assigned to each slot.

    `index` is the log entry of the last change, or 0 for the initial membership. `removed` lists the slots that were
    removed.
    """

    added: ClassVar = {"removed": RESIZE_LEVEL}

    assignments: dict[int, SlotAssignment]
    index: int = 0
    removed: tuple[int, ...] = ()

    @property
    def quorum_slots(self) -> frozenset[int]:
        """The slots that count towards the size of the quorum: all slots except newly added ones that await
        promotion."""
        return frozenset(slot for slot, assignment in self.assignments.items() if not assignment.joining)

    @property
    def majority(self) -> int:
        return len(self.quorum_slots) // 2 + 1

    @property
    def voters(self) -> frozenset[int]:
        return frozenset(slot for slot, assignment in self.assignments.items() if assignment.voter)

    def is_assigned(self, slot: int, incarnation: str) -> bool:
        """Return whether the slot is assigned to this incarnation, as a voter or as a learner."""
        return slot in self.assignments and self.assignments[slot].incarnation == incarnation

    def is_voter(self, slot: int, incarnation: str) -> bool:
        """Return whether the slot is assigned to this incarnation as a voter."""
        return self.is_assigned(slot, incarnation) and self.assignments[slot].voter

    def is_replaced_or_removed(self, slot: int, incarnation: str) -> bool:
        """Return whether the member with this incarnation (the id of its data) was replaced, or its slot was
        removed."""
        if slot in self.assignments:
            return incarnation in self.assignments[slot].retired
        return slot in self.removed

    def with_change(self, change: Change, index: int) -> Membership:
        """Return the membership that results from `change` at log entry `index`.

        A change that does not apply to this membership leaves the assignments as they are.
        """
        slot, assignments = change.slot, self.assignments
        old = assignments.get(slot)
        match change:
            case AddLearner(_, incarnation, address) if old is None and slot not in self.removed:
                new = SlotAssignment(incarnation, False, address, joining=True)
            case ReplaceVoter(_, successor, address) if old is not None and successor != old.incarnation:
                retired = (*old.retired, old.incarnation)[-RETIRED_INCARNATIONS_MAX:]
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
"""The empty membership, stored in a database that does not belong to any member."""

_decode: msgspec.msgpack.Decoder[Change] = msgspec.msgpack.Decoder(Change)


def encode_membership_change(change: Change) -> bytes:
    """Encode a membership change as the data of a log entry."""
    return MEMBERSHIP_CHANGE_PREFIX + msgspec.msgpack.encode(change)


def is_command_batch(data: bytes) -> bool:
    """Return whether a log entry's data is a batch of commands, rather than a leader's empty no-op or a membership
    change."""
    return data[:1] not in (b"", MEMBERSHIP_CHANGE_PREFIX)


def decode_membership_change(data: bytes) -> Change:
    """Decode the membership change in a log entry whose data starts with `MEMBERSHIP_CHANGE_PREFIX`.

    Raises BrokenInvariant if this version of Trilith cannot decode the change.
    """
    try:
        return _decode.decode(memoryview(data)[1:])
    except UNDECODABLE as error:
        raise BrokenInvariant(f"this program cannot decode a membership change: {error}") from error


class MembershipHistory:
    """Tracks a member's current membership: the last applied membership, followed by the later changes in the log."""

    def __init__(self, membership: Membership, log: Log, applied: int) -> None:
        self._history: list[tuple[int, Membership]] = [(0, membership)]  # (term of the entry, membership)
        for entry in log.membership_changes(applied + 1):
            self.record_appended_entry(entry.index, entry.term, entry.data)

    @property
    def current(self) -> Membership:
        return self._history[-1][1]

    def committed_membership(self, commit: int) -> Membership:
        """Return the newest committed membership, which no log truncation can undo."""
        if (newest := self._history[-1][1]).index <= commit:
            return newest
        return next(assignments for _, assignments in reversed(self._history) if assignments.index <= commit)

    def record_appended_entry(self, index: int, term: int, data: bytes) -> None:
        """Update the history for an entry that was appended to the log, if the entry is a membership change."""
        if data[:1] == MEMBERSHIP_CHANGE_PREFIX:
            self._history.append((term, self.current.with_change(decode_membership_change(data), index)))

    def record_leader_append(self, log: Log, append: AppendEntries, commit: int) -> None:
        """Update the history after a leader's append, which may have truncated some membership changes and added
        others."""
        history = self._history
        while len(history) > 1 and history[1][1].index <= commit:
            del history[0]
        while len(history) > 1 and log.term_at(self.current.index) != history[-1][0]:
            history.pop()
        for index, (term, data) in enumerate(append.entries, append.prev_index + 1):
            if data[:1] == MEMBERSHIP_CHANGE_PREFIX and index > self.current.index:
                self.record_appended_entry(index, term, data)


class LeaderProgress(msgspec.Struct, frozen=True):
    """A leader's view of the cluster. `matches`: for each other slot that responded recently, the index up to which its
    log matches. `own_term_committed`: whether an entry of the leader's own term is committed."""

    leader: int
    own_term_committed: bool
    commit: int
    last_index: int
    matches: Mapping[int, int]


def next_learner_promotion(membership: Membership, lag_by_slot: dict[int, int]) -> PromoteLearner | None:
    """Return the next promotion of a learner that leads to an odd number of voters, or None if there is none.

    `lag_by_slot` is the leader's replication lag for each slot, in entries.

    An even number of voters survives no more failures than the next lower number, and a group of two voters stops when
    either fails. So joining members are promoted in pairs. A single member is promoted only if a removal has left an
    even number.
    """
    ready = [
        PromoteLearner(slot, assignment.incarnation)
        for slot, assignment in sorted(membership.assignments.items())
        if assignment.joining and slot in lag_by_slot and lag_by_slot[slot] <= LAG_ENTRIES_MAX
    ]
    return ready[0] if len(ready) > len(membership.quorum_slots) % 2 else None


def check_membership_change_allowed(
    membership: Membership, change: Change, progress: LeaderProgress
) -> TrilithError | None:
    """Return the error that prevents the leader from appending this membership change now, or None if it may do so."""
    slot = change.slot
    if slot not in membership.assignments and not isinstance(change, AddLearner):
        return Refused("NoSuchSlot", f"there is no slot {slot}; the slots are {sorted(membership.assignments)}")
    if not progress.own_term_committed or membership.index > progress.commit:
        return Unavailable("ChangeUnderWay", "an earlier change, or this leader's first entry, is not committed yet")
    match change:
        case AddLearner():
            return _check_member_addition_allowed(membership, slot)
        case PromoteLearner() | ChangeAddress() if not membership.is_assigned(slot, change.incarnation):
            assigned = membership.assignments[slot].incarnation
            return Refused("NotSeated", f"slot {slot} is of incarnation {assigned}, not {change.incarnation}")
        case PromoteLearner() if progress.matches.get(slot, 0) < membership.index:
            return Unavailable("NotCaughtUp", f"slot {slot} does not respond, or lacks the entry that assigned it")
        case PromoteLearner():
            return _check_member_caught_up(slot, progress)
        case ChangeAddress():
            return None
        case ReplaceVoter() | RemoveSlot():
            return _check_member_removal_allowed(membership, change, progress)


def _check_member_addition_allowed(membership: Membership, slot: int) -> TrilithError | None:
    if slot in membership.assignments or slot in membership.removed or not 1 <= slot <= SLOT_NUMBER_MAX:
        return Refused("SlotTaken", f"slot {slot} is in use, was in use, or is not one of 1 to {SLOT_NUMBER_MAX}")
    if len(membership.assignments) >= SLOTS_MAX:
        return Refused("TooManyMembers", f"the cluster has {SLOTS_MAX} members, which is the most; remove one first")
    return None


def _check_member_removal_allowed(
    membership: Membership, change: ReplaceVoter | RemoveSlot, progress: LeaderProgress
) -> TrilithError | None:
    slot, assignment = change.slot, membership.assignments[change.slot]
    if membership.quorum_slots == {slot}:
        return Refused("LastMember", f"slot {slot} has the only voter, without which there is no metadata")
    if slot == progress.leader:
        return Refused("RetiresLeader", f"slot {slot} leads; move the leader first")
    if isinstance(change, ReplaceVoter) and change.successor in (assignment.incarnation, *assignment.retired):
        return Refused("UsedIncarnation", f"incarnation {change.successor} has, or had, slot {slot} already")
    after = membership.with_change(change, membership.index)
    responding = after.voters & {progress.leader, *progress.matches}
    if len(responding) >= after.majority:
        return None
    # Refused if too few voters would remain; otherwise Unavailable, because unresponsive voters may come back.
    kind = Refused if len(after.voters) < after.majority else Unavailable
    return kind(
        "CostsQuorum",
        f"without slot {slot} only {sorted(responding)} of the voters {sorted(after.voters)} respond; "
        f"{after.majority} of {len(after.quorum_slots)} slots are needed",
    )


def check_leader_transfer_allowed(membership: Membership, slot: int, progress: LeaderProgress) -> TrilithError | None:
    """Return the error that prevents the leader from transferring leadership to `slot` now, or None if it may do so."""
    if slot not in membership.assignments:
        return Refused("NoSuchSlot", f"there is no slot {slot}; the slots are {sorted(membership.assignments)}")
    if slot == progress.leader:
        return Refused("LeadsAlready", f"slot {slot} leads already")
    if slot not in membership.voters:
        return Refused("NoVoter", f"slot {slot} is a learner without a vote; it must be promoted first")
    return _check_member_caught_up(slot, progress)


def _check_member_caught_up(slot: int, progress: LeaderProgress) -> TrilithError | None:
    match = progress.matches.get(slot)
    if match is None or progress.last_index - match > LAG_ENTRIES_MAX:
        lag = "does not respond" if match is None else f"lags by {progress.last_index - match} entries"
        return Unavailable("NotCaughtUp", f"slot {slot} {lag}; at most {LAG_ENTRIES_MAX} are allowed")
    return None
