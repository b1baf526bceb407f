"""Decides when the steward scans all chunks for missing replicas. Pure: the caller passes the time.

Such a scan is called a count. It finds the chunks with too few replicas (short chunks) that no daemon or writer has
reported.

| event | a count follows |
|---|---|
| a daemon responds again, or has restarted | always, but it may be limited to that disk |
| a daemon has lost reports | always |
| a daemon restarts whose disk took no writes | always: it could not note that it had reports |
| a process that wrote chunks has crashed | always: daemons show that as lost reports |
| this process has become the steward | always: it does not know what happened before |
| a count was interrupted | always |
| a reported chunk could not be restored | unless chunks are known to be short: those counts are repeated anyway |
| a disk takes chunks again | if chunks are short |

A count reads all chunk rows, so one count covers all events before it. The next count waits for `SLEEP_PER_STEP` times
the duration of the last, so that a flapping daemon does not keep the steward counting.
`api.runtime.workers.scan_period` decides when a count follows without an event.
"""

import math
from collections.abc import Iterable

from api.core.data.nodes import NodeState
from api.runtime.workers.throttle import SLEEP_PER_STEP
from chunkd.protocol.messages import NodeStatus

CHUNK_S_MAX = 0.001
"""A count that takes longer for each chunk has mostly waited, which does not put off the next count."""


class CountTriggers:
    """The events since the last count began, in one term of a steward.

    At least `left_short` reported chunks could not be restored in that time.
    """

    def __init__(self) -> None:
        self._daemons: set[tuple[bytes, bytes, int]] = set()  # disk, boot, and dropped reports
        self._at_begin = self._counted = self._daemons
        self._seen: dict[bytes, tuple[bytes, int]] = {}  # the last boot and dropped reports of each disk
        self._unwritable: set[bytes] = set()  # the disks that took no writes when they were last seen
        self._returned: set[bytes] = set()
        self._in_count: set[bytes] = set()  # the disks of an unfinished count of some disks
        self._loading: set[bytes] = set()
        self._able: set[bytes] = set()
        self._changed = False
        self._able_again = False
        self._left = False
        self.left_short = 0
        self._unfinished = False
        self._not_before = -math.inf

    def note_nodes(self, nodes: Iterable[NodeState]) -> None:
        """Record the present states of all daemons."""
        statuses = [node.status for node in nodes if node.status and node.connected and not node.silent]
        daemons = {(status.disk_id, status.boot, status.short_dropped) for status in statuses}
        able = {status.disk_id for status in statuses if status.state == "ok"}
        for status in statuses:
            if (status.disk_id, status.boot, status.short_dropped) not in self._daemons:
                self._note_daemon(status)
        self._unwritable = (self._unwritable | {status.disk_id for status in statuses}) - able
        self._loading = {status.disk_id for status in statuses if status.loading}
        self._able_again |= not able <= self._able
        self._daemons, self._able = daemons, able

    def _note_daemon(self, status: NodeStatus) -> None:
        """A daemon is new or back, or has lost reports. Lost reports may have named chunks on any disk."""
        boot, dropped = self._seen.get(status.disk_id, (None, 0))
        self._seen[status.disk_id] = status.boot, status.short_dropped
        has_lost = status.awaits_count or status.short_dropped != (dropped if boot == status.boot else 0)
        if boot is None or has_lost or (boot != status.boot and status.disk_id in self._unwritable):
            self._changed = True
        else:
            self._returned.add(status.disk_id)

    def note_left(self, short: int, *, known_short: bool) -> None:
        """Reported chunks still need work, and `short` of them lack replicas. `known_short` is true if the metadata
        has a number of short chunks."""
        self._left = True
        self._changed |= short > 0 and not known_short
        self.left_short = max(self.left_short, short)  # a chunk may be reported twice

    def note_begun(self) -> None:
        """A count has begun."""
        self._changed = self._able_again = self._left = False
        self.left_short = 0
        self._unfinished = True
        self._at_begin = self._daemons
        self._returned, self._in_count = set(), set()

    @property
    def needs_only_disks(self) -> bool:
        """Whether nothing has happened but the return of daemons, if the last count has left no work."""
        return not (self._changed or self._left or self._unfinished)

    @property
    def is_loading(self) -> bool:
        """Whether a daemon that has returned cannot say yet which files it has."""
        return not self._loading.isdisjoint(self._returned)

    def begin_disks(self) -> tuple[tuple[bytes, ...], bool]:
        """Begin a count of the disks that have returned. Returns them, and whether their interrupted count may be
        continued. A disk that is down again is left to its next return."""
        may_continue = not self._returned
        self._in_count = (self._in_count | self._returned) & {disk_id for disk_id, _, _ in self._daemons}
        self._returned = set()
        return tuple(sorted(self._in_count)), may_continue

    def end_disks(self, disk_ids: Iterable[bytes]) -> None:
        """The count of `begin_disks` is over for these disks."""
        self._in_count.difference_update(disk_ids)

    def note_scanned(self, now: float, took_s: float, chunks: int) -> None:
        """The count has finished or failed, after it read `chunks` chunk rows in `took_s` seconds."""
        self._not_before = now + SLEEP_PER_STEP * min(took_s, chunks * CHUNK_S_MAX)

    def note_finished(self) -> None:
        """The result of the count is stored."""
        self._unfinished = False
        self._counted = self._at_begin

    def is_counted(self, status: NodeStatus) -> bool:
        """Whether a whole count has followed the last loss of a report that this daemon knows of."""
        return (status.disk_id, status.boot, status.short_dropped) in self._counted

    def is_due(self, now: float, *, known_short: bool) -> bool:
        """Whether a count is due. `known_short` is true if the last count found work that is not finished."""
        wanted = self._able_again if known_short else self._left
        has_returned = bool(self._returned or self._in_count)
        return (wanted or has_returned or self._changed or self._unfinished) and now >= self._not_before
