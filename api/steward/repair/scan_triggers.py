"""Decides when the steward scans all chunks for missing replicas. Does no I/O; the caller passes the time.

Such a replica scan finds the under-replicated chunks that no daemon or writer has reported.

| event | a replica scan follows |
|---|---|
| a daemon responds again, or has restarted | always, but it may be limited to that disk |
| a daemon has lost reports | always |
| a daemon restarts whose disk accepted no writes | always: it could not record that it had reports |
| a process that wrote chunks has crashed | always: daemons show that as lost reports |
| this process has acquired the lease | always: it has no record of earlier events |
| a replica scan was interrupted | always |
| a reported chunk could not be restored | unless under-replication is already known: scans then repeat anyway |
| a disk accepts chunks again | if chunks are under-replicated |
| garbage collection releases references | if some chunks need more disks than there are |

A replica scan reads all chunk rows, so one scan covers all events before it. The next scan waits for `SLEEP_PER_STEP`
times the duration of the last, so that a flapping daemon does not keep the steward scanning.
`api.runtime.workers.scan_period` decides when a scan runs without an event.

Replicas that went to other disks while a daemon was down or slow move back after a later scan has found one of them
misplaced.
"""

import math
from collections.abc import Iterable

from api.core.data.nodes import NodeState
from api.runtime.workers.throttle import SLEEP_PER_STEP
from chunkd.protocol.messages import NodeStatus

CHUNK_S_MAX = 0.001
"""The pause after a replica scan grows with the scan's duration, of which at most this much per chunk counts. A slower
scan has mostly been waiting, which should not delay the next scan."""


class ReplicaScanTriggers:
    """Tracks the events that require a new replica scan, during one term of a steward's lease.

    `unrepaired_count` is a lower bound on the number of chunks that writers reported as under-replicated and that could
    not be restored since the last scan began.
    """

    def __init__(self) -> None:
        # (disk id, boot id, number of dropped reports of under-replicated chunks).
        self._daemons: set[tuple[bytes, bytes, int]] = set()
        self._at_begin = self._covered_by_scan = self._daemons
        # Disk id -> its daemon's last (boot id, number of dropped reports of under-replicated chunks).
        self._seen: dict[bytes, tuple[bytes, int]] = {}
        self._unwritable: set[bytes] = set()  # the disks that accepted no writes at their last status
        self._returned: set[bytes] = set()
        self._disks_in_scan: set[bytes] = set()  # the disks that came back online and whose scan has not finished
        self._loading: set[bytes] = set()
        self._writable: set[bytes] = set()
        self._changed = False
        self._may_obstacle_be_gone = False
        self._has_unrepaired = False
        self.unrepaired_count = 0
        self._unfinished = False
        self._not_before = -math.inf

    def record_daemon_states(self, nodes: Iterable[NodeState]) -> None:
        """Record the current states of all daemons, and detect the changes that require a replica scan."""
        statuses = [node.status for node in nodes if node.status and node.connected and not node.silent]
        daemons = {(status.disk_id, status.boot, status.short_dropped) for status in statuses}
        able = {status.disk_id for status in statuses if status.state == "ok"}
        for status in statuses:
            if (status.disk_id, status.boot, status.short_dropped) not in self._daemons:
                self._record_daemon_change(status)
        self._unwritable = (self._unwritable | {status.disk_id for status in statuses}) - able
        self._loading = {status.disk_id for status in statuses if status.loading}
        self._may_obstacle_be_gone |= not able <= self._writable
        self._daemons, self._writable = daemons, able

    def _record_daemon_change(self, status: NodeStatus) -> None:
        """Record that a chunk daemon is new, is back online, or has lost the reports of under-replicated chunks that
        writers sent it. Lost reports require a full scan, because they may have listed chunks on any disk."""
        boot, dropped = self._seen.get(status.disk_id, (None, 0))
        self._seen[status.disk_id] = status.boot, status.short_dropped
        has_lost = status.awaits_count or status.short_dropped != (dropped if boot == status.boot else 0)
        if boot is None or has_lost or (boot != status.boot and status.disk_id in self._unwritable):
            self._changed = True
        else:
            self._returned.add(status.disk_id)

    def record_unrepaired_chunks(self, under_replicated: int, *, known_under_replicated: bool) -> None:
        """Record that chunks which writers have reported still need repair work, and that `under_replicated` of them
        are under-replicated.

        `known_under_replicated` is true if the metadata already records under-replicated chunks.
        """
        self._has_unrepaired = True
        self._changed |= under_replicated > 0 and not known_under_replicated
        # Use the maximum of the counts of under-replicated chunks, not their sum, because a chunk may be reported
        # twice.
        self.unrepaired_count = max(self.unrepaired_count, under_replicated)

    def record_obstacle_may_be_gone(self) -> None:
        """Request another replica scan if the last one has left work."""
        self._may_obstacle_be_gone = True

    def record_scan_started(self) -> None:
        """Record that a full replica scan has started, which covers all earlier events."""
        self._changed = self._may_obstacle_be_gone = self._has_unrepaired = False
        self.unrepaired_count = 0
        self._unfinished = True
        self._at_begin = self._daemons
        self._returned, self._disks_in_scan = set(), set()

    @property
    def only_disks_returned(self) -> bool:
        """Whether the only event since the last replica scan is that chunk daemons came back online. If that scan left
        no work, only the disks of those daemons need scanning."""
        return not (self._changed or self._has_unrepaired or self._unfinished)

    @property
    def is_daemon_still_loading(self) -> bool:
        """Whether a chunk daemon that is back online is still listing its chunks, so that its disk cannot be scanned
        yet."""
        return not self._loading.isdisjoint(self._returned)

    def begin_disk_scan(self) -> tuple[tuple[bytes, ...], bool]:
        """Start a scan of the disks that are back online. Return their ids, and whether an interrupted scan of them may
        be resumed.

        A disk that is down again is skipped until it next comes back.
        """
        may_continue = not self._returned
        self._disks_in_scan = (self._disks_in_scan | self._returned) & {disk_id for disk_id, _, _ in self._daemons}
        self._returned = set()
        return tuple(sorted(self._disks_in_scan)), may_continue

    def finish_disk_scan(self, disk_ids: Iterable[bytes]) -> None:
        """Record that the scan started by `begin_disk_scan` is over for these disks."""
        self._disks_in_scan.difference_update(disk_ids)

    def record_scan_duration(self, now: float, took_s: float, chunks: int) -> None:
        """Delay the next scan, after a scan that read `chunks` chunk rows in `took_s` seconds has finished or
        failed."""
        self._not_before = now + SLEEP_PER_STEP * min(took_s, chunks * CHUNK_S_MAX)

    def record_scan_finished(self) -> None:
        """Record that the result of the replica scan has been stored."""
        self._unfinished = False
        self._covered_by_scan = self._at_begin

    def has_scanned_since_lost_reports(self, status: NodeStatus) -> bool:
        """Return whether a complete replica scan has run since this daemon last lost a writer's report of
        under-replicated chunks."""
        return (status.disk_id, status.boot, status.short_dropped) in self._covered_by_scan

    def is_due(self, now: float, *, known_under_replicated: bool) -> bool:
        """Return whether a replica scan is due. `known_under_replicated` is true if the last scan found work that is
        not finished."""
        wanted = self._may_obstacle_be_gone if known_under_replicated else self._has_unrepaired
        has_returned = bool(self._returned or self._disks_in_scan)
        return (wanted or has_returned or self._changed or self._unfinished) and now >= self._not_before
