"""Decides when the steward scans all chunks for missing replicas. Pure: the caller passes the time.

Such a scan is called a count. It finds the chunks with too few replicas (short chunks) that no daemon or writer has
reported.

| event | a count follows |
|---|---|
| a daemon responds again, has restarted, or has lost reports | always |
| a process that wrote chunks has crashed | always: daemons show that as lost reports |
| this process has become the steward | always: it does not know what happened before |
| a count was interrupted | always |
| a reported chunk could not be restored | unless chunks are known to be short: those counts are repeated anyway |
| a disk takes chunks again | if chunks are short |

A count reads all chunk rows, so one count covers all events before it. The next count waits for `SLEEP_PER_STEP` times
the duration of the last, so that a flapping daemon does not keep the steward counting.
"""

import math
from collections.abc import Iterable

from api.data.nodes import NodeState
from api.workers.throttle import SLEEP_PER_STEP
from chunkd.protocol.messages import NodeStatus

CHUNK_S_MAX = 0.001
"""A count that takes longer for each chunk has mostly waited, which does not put off the next count (chosen)."""


class CountTriggers:
    """The events since the last count began, in one term of a steward.

    At least `left_short` reported chunks could not be restored in that time.
    """

    def __init__(self) -> None:
        self._daemons: set[tuple[bytes, bytes, int]] = set()  # disk, boot, and dropped reports
        self._at_begin = self._counted = self._daemons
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
        self._changed |= not daemons <= self._daemons
        self._able_again |= not able <= self._able
        self._daemons, self._able = daemons, able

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
        return (wanted or self._changed or self._unfinished) and now >= self._not_before
