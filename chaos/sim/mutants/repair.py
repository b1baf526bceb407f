"""Mutants of the rules of repair (see `chaos.sim.mutants`). The simulator of lost disks must find them."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from api.runtime.workers.throttle import BandwidthLimiter, SharedBandwidthLimiter
from api.steward.repair import replicas
from api.steward.repair.located import LocatedChunk
from api.steward.repair.progress import RepairProgressTracker
from api.steward.repair.reconciler import Reconciler
from api.steward.repair.repair import Repair
from api.steward.repair.scanner import Scanner
from api.steward.repair.shared_scans import SharedScans
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_repair import simulate
from metaraft.protocol.scans import SliceScan

_repair_mutant = partial(mutant, simulator=simulate)

_ORDER = "repair: redundancy is restored as soon as possible"
_SLICES = "repair: all stewards share the work, and no progress is lost"
_REPORTS = "repair: it is finished only after a complete replica scan"


@_repair_mutant("counts before it copies", Reconciler, "_search_for_chunks_to_repair", _ORDER)
async def _(*_: Any) -> None:
    """the steward scans all chunks before it copies the first replica"""


@_repair_mutant("ignores a second failure", Scanner, "_restore_most_endangered_chunks", _ORDER)
async def _(*_: Any) -> None:
    """chunks that lack two replicas or fragments are not repaired before the others"""


@_repair_mutant("restores onto the replacement", replicas, "plan_repair_on_temporary_disks", _ORDER)
def _(*_: Any) -> None:
    """the replacement disk alone must write all lost replicas before redundancy is restored"""


@_repair_mutant(
    "stays on the other disks",
    RepairProgressTracker,
    "scan",
    "repair: replicas move to the replacement disk afterwards",
)
async def _(original: Any, self: RepairProgressTracker, scan: Any, *more: Any) -> Any:
    """placement is not recomputed although the set of disks has changed"""
    return await original(self, replace(scan, places_all=False), *more)


@_repair_mutant(
    "copies under an old revision",
    Repair,
    "_refresh_revision",
    "repair: a copy commits before the garbage collection horizon passes it",
)
async def _(*_: Any) -> None:
    """a repair batch that was delayed still uses the revision from when it started"""


@_repair_mutant(
    "has a ceiling for each steward",
    SharedBandwidthLimiter,
    "wait",
    "repair: the rate limit applies to the entire cluster",
)
async def _(_: Any, *arguments: Any) -> None:
    """each steward repairs at the full rate that is allowed for the cluster"""
    await BandwidthLimiter.wait(*arguments)


@_repair_mutant("repairs alone", RepairProgressTracker, "_is_scan_worth_dividing", _SLICES)
async def _(*_: Any) -> bool:
    """the steward that holds the lease does all the repair work alone"""
    return False


@_repair_mutant("passes unfinished pages", Scanner, "_advance_cursor", _SLICES)
async def _(original: Any, self: Scanner, part: Any, cursor: Any, _earlier: Any, passed: Any) -> None:
    """the scan cursor advances past a page whose copies are still in progress"""
    await original(self, part, cursor, (), passed)


@_repair_mutant("forgets the cursors", SharedScans, "_load_slice_progress", _SLICES)
async def _(original: Any, self: SharedScans, scan: Any) -> Any:
    """a steward that takes over a part of the replica scan starts that part again from the beginning"""
    return [SliceScan(part.number, part.scan) for part in await original(self, scan)]


@_repair_mutant("discards a search", Reconciler, "_run_repair_search", _SLICES)
async def _(original: Any, self: Reconciler, scan: Any, disks: Any) -> None:
    """a second disk failure, or a new lease holder, restarts the search for lost replicas from the beginning"""
    await original(self, replace(scan, number=0), disks)


@_repair_mutant("ends with the first slice", RepairProgressTracker, "_read_shared_scan_progress", _REPORTS)
async def _(original: Any, self: RepairProgressTracker, number: int) -> Any:
    """a replica scan counts as complete although some of its key ranges have not been fully scanned"""
    return (await original(self, number))[0], True


@_repair_mutant("trusts a daemon that did not answer", Reconciler, "_daemons_that_missed_scan", _REPORTS)
def _(*_: Any) -> Any:
    """a replica scan counts as complete although a daemon did not respond in time"""
    return ()


@_repair_mutant("trusts the rows", LocatedChunk, "is_healthy", _REPORTS)
def _(*_: Any) -> bool:
    """a routine replica scan trusts the metadata, and overlooks a file that has vanished"""
    return True
