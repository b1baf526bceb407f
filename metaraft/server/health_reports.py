"""Evaluates the members' health reports, to decide whether the metadata may grow, how far the feature level may rise,
and whose clock differs. Does no I/O.

* The newest report of each incarnation is valid for `REPORT_AGE_S_MAX`. After that, its member is considered down.
* Only reports from the incarnations that are assigned to the slots count. So an old disk that returns blocks nothing.
* Commands that grow the metadata are refused while every majority includes a member that is low on disk space or map
  space, or cannot compact a log that is too large. All commands are refused while every majority includes a full
  member.
* Small writes may use part of the reserve of members that are low on disk space.
* If a majority exists without such a member, the member transfers its leadership. Once it is full, it gets no entries,
  and the other members do not retain their logs for it.
* A leader that has a long backlog to apply also transfers its leadership, because it answers no client meanwhile.
* A leader that refuses changes for lack of a mirror transfers its leadership to a member that has one.
* A leader on an HDD transfers its leadership to a healthy member on an SSD, because reads use the leader's database.
* The feature level may be raised to the highest level that all members support. Above `LEVEL_MIN` all of them must
  report. Up to `LEVEL_MIN` a member that is down is ignored, because the cluster cannot serve below that level.
"""

import math
from collections.abc import Callable, Mapping

from cluster.errors import Unavailable
from cluster.feature_level import LEVEL, LEVEL_MIN
from cluster.limits import Limits
from metaraft.protocol.messages import MemberReport
from metaraft.raft.membership import LAG_ENTRIES_MAX, Membership
from metaraft.server.proposals import not_leader_error

REPORT_AGE_S_MAX = 5.0

FIRST_REPORT_TIMEOUT_S = 3.0
"""How long a new leader waits for a member's first report before it considers the member down. This allows two reports
to be late."""

TRANSFER_INTERVAL_S = 10.0
"""The pause between two attempts to transfer leadership. Client commands have to wait during each attempt."""


class HealthReports:
    """The health reports that a member has received, and the decisions that `evaluate` derives from them."""

    def __init__(self, slot: int, limits: Limits) -> None:
        self._slot = slot
        self._limits = limits
        self._reports: dict[tuple[int, str], tuple[float, MemberReport, int]] = {}
        # The offset of each member's clock from ours in its last health report, keyed by slot.
        self._skews_ms: dict[int, int] = {}
        self.growth_refusal: Unavailable | None = None
        """The error for commands that add metadata, or None if they are allowed."""
        self.allows_small_writes = False
        """Whether small writes are allowed in spite of `growth_refusal`."""
        self.all_commands_refusal: Unavailable | None = None
        """The error for all commands, including deletes, or None if some commands are allowed."""
        self.paused_slots: frozenset[int] = frozenset()
        """The slots of the members that are out of disk space and not needed for a majority. Replication to them is
        paused."""
        self.is_dispensable = False
        """Whether the other members can probably form a majority without this member and without any member that is out
        of disk space."""
        self.is_fit_to_lead = True
        """Whether this member has no fault that calls for another leader."""
        self._successors: set[int] = set()
        self._current: dict[int, MemberReport] = {}  # reports of the other voters that have free space and no backlog
        self._followed_at = self._hand_over_at = -math.inf
        self.is_majority_outdated = False
        """Whether most voters know a mirror that has changes which they lack."""
        self.level_max = 0
        """The highest feature level to which the cluster may be raised, or 0 before the first evaluation."""
        self.skew_ms = 0
        """The largest offset between another member's clock and this member's clock."""

    @property
    def is_any_member_copying_database(self) -> bool:
        """Whether another member is currently copying its database."""
        return any(report.is_copying for _, report, _ in self._reports.values())

    def add(self, slot: int, report: MemberReport, now: float, wall_ms: int) -> None:
        """Record a health report from the member in `slot`. `wall_ms` is the local wall-clock time of its arrival."""
        key, skew_ms = (slot, report.incarnation), report.wall_ms - wall_ms
        # A report that was delayed by a pause of this host looks as if its sender's clock were behind. So a clock
        # counts as behind only if two consecutive reports show that.
        before_ms, self._skews_ms[slot] = self._skews_ms.get(slot, skew_ms), skew_ms
        self._reports[key] = now, report, max(skew_ms, min(before_ms, 0))

    def evaluate(self, own: MemberReport, membership: Membership, now: float, *, leads: bool = True) -> None:
        """Recompute all decisions that depend on the members' health, from the received health reports, this member's
        own report and the current membership."""
        self._reports = {
            (slot, incarnation): kept
            for (slot, incarnation), kept in self._reports.items()
            if now - kept[0] <= REPORT_AGE_S_MAX and is_from_current_incarnation(membership, slot, kept[1])
        }
        reports = {slot: report for (slot, _), (_, report, _) in self._reports.items()} | {self._slot: own}
        all_reported = reports.keys() == membership.assignments.keys()
        self.level_max = min(LEVEL if all_reported else LEVEL_MIN, *(report.level for report in reports.values()))
        self.skew_ms = max((skew for _, _, skew in self._reports.values()), key=abs, default=0)
        outdated = {slot for slot, report in reports.items() if report.knows_newer_mirror}
        self.is_majority_outdated = len(outdated & membership.voters) >= membership.majority
        if not leads:
            self._followed_at = now
        awaited = (
            membership.voters - reports.keys() if now < self._followed_at + FIRST_REPORT_TIMEOUT_S else frozenset()
        )
        self._evaluate_space(reports, membership, len(awaited))
        behind = {slot for slot, report in reports.items() if report.is_behind}
        others = (membership.voters & reports.keys()) - behind - {self._slot}
        self._current = {slot: reports[slot] for slot in others if self.check_member_space(slot, reports[slot]) is None}
        self._successors = set(self._current) if own.is_behind else self._successors - behind
        if own.lacks_mirror and not self._successors:
            self._successors = {slot for slot, report in self._current.items() if not report.lacks_mirror}
        self.is_fit_to_lead = not self._successors
        # Wait after an election, because the member on the SSD may have given up its leadership in order to leave.
        if self.is_fit_to_lead and not own.is_on_ssd and now >= self._followed_at + TRANSFER_INTERVAL_S:
            self._successors = {slot for slot, report in self._current.items() if report.is_on_ssd}

    def _evaluate_space(self, reports: Mapping[int, MemberReport], membership: Membership, awaited: int) -> None:
        def verdict(lack: Callable[[int, MemberReport], Unavailable | None]) -> Unavailable | None:
            lacks = {slot: lack(slot, reports[slot]) for slot in sorted(membership.voters & reports.keys())}
            able = {slot for slot in lacks if lacks[slot] is None}
            if len(able) + awaited < membership.majority:
                return next(filter(None, lacks.values()), None)
            if self._slot not in able:
                if len(able) < membership.majority:
                    return not_leader_error(None)  # makes the client retry until the missing reports have arrived
                self._successors = self._successors or able
            return None

        self._successors = set()
        self.growth_refusal, self.all_commands_refusal = (
            verdict(self.check_member_space),
            verdict(_check_space_exhausted),
        )
        with_reserve = {
            slot
            for slot, report in reports.items()
            if self.check_member_space(slot, report, is_small_write=True) is None
        }
        self.allows_small_writes = (
            self._slot in with_reserve and len(with_reserve & membership.voters) >= membership.majority
        )
        full = frozenset(slot for slot in reports if reports[slot].room_used_up)
        others = (membership.voters & reports.keys()) - full - {self._slot}
        self.is_dispensable = len(others) + awaited >= membership.majority
        self.paused_slots = frozenset() if self.all_commands_refusal else full

    def choose_next_leader(self, lags: Mapping[int, int], now: float) -> int | None:
        """Return the slot that leadership should be transferred to now, or None. Returns at most one per
        `TRANSFER_INTERVAL_S`.

        `lags` has the replication lag of each slot, in entries.
        """
        ready = sorted((lag, slot) for slot, lag in lags.items() if slot in self._successors and lag <= LAG_ENTRIES_MAX)
        if not ready or now < self._hand_over_at:
            return None
        self._hand_over_at = now + TRANSFER_INTERVAL_S
        return ready[0][1]

    def snapshot_sources(self, lags: Mapping[int, int]) -> tuple[int, ...]:
        """Return the slots of the followers that are up to date and able to send a snapshot."""
        return tuple(sorted(slot for slot in self._current if lags.get(slot, math.inf) <= LAG_ENTRIES_MAX))

    def check_member_space(
        self, slot: int, report: MemberReport, *, is_small_write: bool = False
    ) -> Unavailable | None:
        """Return the error that explains why a member has no space for more metadata, or None if it has space."""
        limits = self._limits
        if limits.log_bytes_max is not None and report.log_bytes > limits.log_bytes_max:
            return Unavailable(
                "LogFull",
                f"the Raft log of metadata member {slot} has {report.log_bytes} bytes that cannot be compacted; "
                "raise limits.log_bytes_max",
                limit={"log_bytes_max": limits.log_bytes_max},
            )
        if report.short_of_map:
            return _map_full_error(slot)
        if report.room_used_up or (report.short_of_space and not (is_small_write and report.has_reserve)):
            return Unavailable(
                "NoSpace",
                f"the disk of metadata member {slot} is nearly full, and too few other members have free space; "
                "`trilith status` lists the affected folders",
                limit={"free_bytes_min": limits.free_bytes_min, "free_percent_min": limits.free_percent_min},
            )
        return None


def _map_full_error(slot: int) -> Unavailable:
    message = f"the database of metadata member {slot} has reached its size limit, limits.map_bytes"
    return Unavailable("NoSpace", f"{message}; run `trilith status` to see what to do")


def _check_space_exhausted(slot: int, report: MemberReport) -> Unavailable | None:
    if report.room_used_up and report.short_of_map:
        return _map_full_error(slot)
    return disk_full_error(f"metadata member {slot}") if report.room_used_up else None


def disk_full_error(who: str) -> Unavailable:
    """Build the error that refuses all commands because the disk of the member `who` has no space left to write
    them."""
    return Unavailable(
        "NoSpace",
        f"the disk of {who} is full, and its preallocated space is used up: even deletes are refused until there is "
        "free space on that disk. Deleting objects does not free space there: remove other files from the disk, "
        "or enlarge it",
    )


def is_from_current_incarnation(membership: Membership, slot: int, report: MemberReport) -> bool:
    """Return whether a health report comes from the incarnation (the id of a member's data) that is assigned to the
    Raft slot.

    A report without an incarnation is accepted. It comes from a member of an older release, which must prevent the
    raise of the feature level.
    """
    return report.incarnation == "" or membership.is_assigned(slot, report.incarnation)
