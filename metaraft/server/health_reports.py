"""Evaluates the members' reports: may the metadata grow, how far may the level rise, whose clock differs. No I/O.

* The newest report of each incarnation counts for `AGE_S_MAX`; after that its member is taken for down.
* Only reports of the incarnations that have the slots count. An old disk that returned blocks nothing.
* Commands that grow the metadata are refused while members are needed for a majority that are short of disk space or
  of their map, or cannot cut a log that is too large. All commands are refused while full members are needed.
* Otherwise such a member hands its leadership over. Once it is full, it gets no entries and holds no log back.
* A leader that has a long backlog to apply hands its leadership over too, because it answers no client meanwhile.
* The level may be raised to the highest that all members know, and only while all report.
"""

import math
from collections.abc import Callable, Mapping

from cluster.errors import Unavailable
from cluster.limits import Limits
from metaraft.protocol.messages import MemberReport
from metaraft.raft.membership import LAG_MAX, Membership
from metaraft.server.proposals import not_leader

AGE_S_MAX = 5.0

FIRST_REPORT_S = 3.0
"""How long a new leader waits for a member's report before it takes that member for down (two may be late)."""

HAND_OVER_S = 10.0
"""Pause between two attempts to hand the leadership over. Commands wait during each attempt."""

_SENDING_LEVEL = 4  # a program of a lower level sends snapshots only as the leader


class HealthReports:
    """The reports that one member received, and their result. `weigh` evaluates them."""

    def __init__(self, slot: int, limits: Limits) -> None:
        self._slot = slot
        self._limits = limits
        self._reports: dict[tuple[int, str], tuple[float, MemberReport, int]] = {}
        self._skews_ms: dict[int, int] = {}  # by slot, in its last report
        self.refusal: Unavailable | None = None
        """Why growing commands are refused, or None."""
        self.refusal_of_all: Unavailable | None = None
        """Why all commands are refused, deletes too, or None."""
        self.paused: frozenset[int] = frozenset()
        """The slots that are full, and that no majority needs."""
        self.is_dispensable = False
        """Whether the other members may be a majority that is not full."""
        self._successors: set[int] = set()
        self._current: dict[int, MemberReport] = {}  # of the other voters that have room and no backlog
        self._followed_at = self._hand_over_at = -math.inf
        self.level_max = 0
        """The highest level that all members know; 0: unknown."""
        self.skew_ms = 0
        """The clock offset of the member whose clock differs most."""

    @property
    def is_any_copying(self) -> bool:
        """Whether another member makes a copy of its database."""
        return any(report.is_copying for _, report, _ in self._reports.values())

    def add(self, slot: int, report: MemberReport, now: float, wall_ms: int) -> None:
        """A report from a slot arrived, at `wall_ms` by the local clock."""
        key, skew_ms = (slot, report.incarnation), report.wall_ms - wall_ms
        # A report that has waited during a pause of this host looks like a late clock. So a late clock counts only
        # from its second report on.
        before_ms, self._skews_ms[slot] = self._skews_ms.get(slot, skew_ms), skew_ms
        self._reports[key] = now, report, max(skew_ms, min(before_ms, 0))

    def weigh(self, own: MemberReport, membership: Membership, now: float, *, leads: bool = True) -> None:
        """Evaluate again, with this member's own report and the slot assignments in force."""
        self._reports = {
            (slot, incarnation): kept
            for (slot, incarnation), kept in self._reports.items()
            if now - kept[0] <= AGE_S_MAX and is_from_assigned(membership, slot, kept[1])
        }
        reports = {slot: report for (slot, _), (_, report, _) in self._reports.items()} | {self._slot: own}
        all_reported = reports.keys() == membership.assignments.keys()
        self.level_max = min(report.level for report in reports.values()) if all_reported else 0
        self.skew_ms = max((skew for _, _, skew in self._reports.values()), key=abs, default=0)
        if not leads:
            self._followed_at = now
        awaited = membership.voters - reports.keys() if now < self._followed_at + FIRST_REPORT_S else frozenset()
        self._weigh_space(reports, membership, len(awaited))
        behind = {slot for slot, report in reports.items() if report.is_behind}
        others = (membership.voters & reports.keys()) - behind - {self._slot}
        self._current = {slot: reports[slot] for slot in others if self.lack_of(slot, reports[slot]) is None}
        self._successors = set(self._current) if own.is_behind else self._successors - behind

    def _weigh_space(self, reports: Mapping[int, MemberReport], membership: Membership, awaited: int) -> None:
        def verdict(lack: Callable[[int, MemberReport], Unavailable | None]) -> Unavailable | None:
            lacks = {slot: lack(slot, reports[slot]) for slot in sorted(membership.voters & reports.keys())}
            able = {slot for slot in lacks if lacks[slot] is None}
            if len(able) + awaited < membership.majority:
                return next(filter(None, lacks.values()), None)
            if self._slot not in able:
                if len(able) < membership.majority:
                    return not_leader(None)  # the client retries until the awaited reports decide
                self._successors = self._successors or able
            return None

        self._successors = set()
        self.refusal, self.refusal_of_all = verdict(self.lack_of), verdict(_used_up)
        full = frozenset(slot for slot in reports if reports[slot].room_used_up)
        others = (membership.voters & reports.keys()) - full - {self._slot}
        self.is_dispensable = len(others) + awaited >= membership.majority
        self.paused = frozenset() if self.refusal_of_all else full

    def take_successor(self, lags: Mapping[int, int], now: float) -> int | None:
        """The slot to hand the leadership over to at once, if any. `lags` has the entries that each slot lacks."""
        ready = sorted((lag, slot) for slot, lag in lags.items() if slot in self._successors and lag <= LAG_MAX)
        if not ready or now < self._hand_over_at:
            return None
        self._hand_over_at = now + HAND_OVER_S
        return ready[0][1]

    def snapshot_sources(self, lags: Mapping[int, int]) -> tuple[int, ...]:
        """The followers that are current, and can send a snapshot."""
        able = (slot for slot, report in self._current.items() if report.level >= _SENDING_LEVEL)
        return tuple(sorted(slot for slot in able if lags.get(slot, math.inf) <= LAG_MAX))

    def lack_of(self, slot: int, report: MemberReport) -> Unavailable | None:
        """Why a member has no room for growing commands, or None."""
        limits = self._limits
        if limits.log_bytes_max is not None and report.log_bytes > limits.log_bytes_max:
            return Unavailable(
                "LogFull",
                f"the log of slot {slot} has {report.log_bytes} bytes that cannot be cut; raise limits.log_bytes_max",
                limit={"log_bytes_max": limits.log_bytes_max},
            )
        if report.short_of_map:
            return _map_is_full(slot)
        if report.short_of_space or report.room_used_up:
            return Unavailable(
                "NoSpace",
                f"the disk of the metadata member in slot {slot} is nearly full, and no majority of the members has "
                "room; `trilith status` names the folders",
                limit={"free_bytes_min": limits.free_bytes_min, "free_percent_min": limits.free_percent_min},
            )
        return None


def _map_is_full(slot: int) -> Unavailable:
    message = f"the database of the metadata member in slot {slot} is at its limit, limits.map_bytes"
    return Unavailable("NoSpace", f"{message}; `trilith status` says what to do")


def _used_up(slot: int, report: MemberReport) -> Unavailable | None:
    if report.room_used_up and report.short_of_map:
        return _map_is_full(slot)
    return no_room(f"the metadata member in slot {slot}") if report.room_used_up else None


def no_room(who: str) -> Unavailable:
    """The refusal of every command, because there is no space left to write it."""
    return Unavailable(
        "NoSpace",
        f"the disk of {who} is full, and its preallocated space is used up: even deletes are refused until there is "
        "free space on that disk. Deleting objects does not free any: remove other files from it, or enlarge it",
    )


def is_from_assigned(membership: Membership, slot: int, report: MemberReport) -> bool:
    """Whether a report is from the slot's incarnation. Reports of older versions have no incarnation, and are
    accepted."""
    return report.incarnation == "" or membership.is_assigned(slot, report.incarnation)
