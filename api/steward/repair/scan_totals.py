"""Adds up how much repair work the scanned chunks need. Does no I/O."""

from collections import Counter
from collections.abc import Sequence, Set
from typing import Any

from msgspec.structs import asdict

from api.steward.repair.located import LocatedChunk
from api.steward.repair.replica_plan import ChunkPlan
from metaraft.protocol.scans import ScanTally

_COUNTER_FIELDS = [name for name, default in asdict(ScanTally()).items() if default == 0]


def add_plan_to_scan_counts(
    tally: ScanTally, one: LocatedChunk, plan: ChunkPlan, absent: Set[bytes], names_max: int
) -> None:
    """Add the work that a chunk's repair plan requires to the counters of a scan. `names_max` limits the number of
    chunk ids that `ScanTally.names` lists for each level of remaining redundancy."""
    files = size = 0
    if plan.missing and one.confirmed_redundancy().state != "lost":
        files, size = plan.missing, plan.missing_bytes(one.chunk)
    if not plan.lacking:
        tally.moving += files
        tally.moving_bytes += size
        tally.surplus += plan.surplus if plan.are_kept_files_confirmed(file.confirmed for file in one.files) else 0
        return
    tally.missing += files
    tally.missing_bytes += size
    tally.lost += one.expected_redundancy().state == "lost"
    spare = max(0, one.expected_redundancy(absent).tolerable_losses)
    tally.by_spare[spare] = tally.by_spare.get(spare, 0) + 1
    if len(names := tally.names.setdefault(spare, [])) < names_max:
        names.append(one.chunk.row_id)


def sum_scan_counts(tallies: Sequence[ScanTally]) -> ScanTally:
    """Return the sum of the counters of several scans that cover different chunks."""
    counts: dict[str, Any] = {name: sum(getattr(one, name) for one in tallies) for name in _COUNTER_FIELDS}
    combined = ScanTally(**counts)
    combined.by_spare = dict(sum((Counter(one.by_spare) for one in tallies), Counter[int]()))
    combined.draining = dict(sum((Counter(one.draining) for one in tallies), Counter[bytes]()))
    combined.names = {
        spare: [name for one in tallies for name in one.names.get(spare, ())] for spare in combined.by_spare
    }
    combined.unanswered = sorted({disk_id for one in tallies for disk_id in one.unanswered})
    return combined
