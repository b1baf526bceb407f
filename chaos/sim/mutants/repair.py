"""Mutants of the rules of repair: see `chaos.sim.mutants`. The simulator of lost disks must find them."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from api.runtime.workers.throttle import Pace, SharedPace
from api.steward.repair import replicas
from api.steward.repair.located import Located
from api.steward.repair.progress import Progress
from api.steward.repair.reconciler import Reconciler
from api.steward.repair.repair import Repair
from api.steward.repair.scanner import Scanner
from api.steward.repair.shared_scans import SharedScans
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_repair import simulate
from metaraft.protocol.scans import SliceScan

_repair_mutant = partial(mutant, simulator=simulate)

_ORDER = "repair: redundancy returns as soon as possible"
_SLICES = "repair: all stewards work, and none loses work"
_REPORTS = "repair: only a complete count ends it"


@_repair_mutant("counts before it copies", Reconciler, "_search_where_needed", _ORDER)
async def _(*_: Any) -> None:
    """the steward counts all chunks before the first copy"""


@_repair_mutant("ignores a second failure", Scanner, "_restore_urgent", _ORDER)
async def _(*_: Any) -> None:
    """chunks that lack two files wait for their turn"""


@_repair_mutant("restores onto the replacement", replicas, "plan_spread", _ORDER)
def _(*_: Any) -> None:
    """one disk must write all files of a replaced disk before redundancy returns"""


@_repair_mutant("stays on the other disks", Progress, "scan", "repair: files move to the replacement afterwards")
async def _(original: Any, self: Progress, scan: Any, *more: Any) -> Any:
    """no placement is computed although the disks have changed"""
    return await original(self, replace(scan, places_all=False), *more)


@_repair_mutant("copies under an old revision", Repair, "_refresh", "repair: a copy commits before the horizon passes")
async def _(*_: Any) -> None:
    """a batch that has waited keeps the revision of its start"""


@_repair_mutant("has a ceiling for each steward", SharedPace, "wait", "repair: the ceiling holds for the whole cluster")
async def _(_: Any, *arguments: Any) -> None:
    """each steward repairs at the full rate"""
    await Pace.wait(*arguments)


@_repair_mutant("repairs alone", Progress, "_is_large", _SLICES)
async def _(*_: Any) -> bool:
    """the holder of the lease does all the work"""
    return False


@_repair_mutant("passes unfinished pages", Scanner, "_advance", _SLICES)
async def _(original: Any, self: Scanner, part: Any, cursor: Any, _earlier: Any, passed: Any) -> None:
    """a cursor passes a page whose copies are in progress"""
    await original(self, part, cursor, (), passed)


@_repair_mutant("forgets the cursors", SharedScans, "_load", _SLICES)
async def _(original: Any, self: SharedScans, scan: Any) -> Any:
    """the next holder of a slice begins at its start"""
    return [SliceScan(part.number, part.scan) for part in await original(self, scan)]


@_repair_mutant("discards a search", Reconciler, "_search", _SLICES)
async def _(original: Any, self: Reconciler, scan: Any, disks: Any) -> None:
    """a second failure, or a new holder of the lease, starts the search from its beginning"""
    await original(self, replace(scan, number=0), disks)


@_repair_mutant("ends with the first slice", Progress, "_read_slices", _REPORTS)
async def _(original: Any, self: Progress, number: int) -> Any:
    """a scan counts as complete although some slices have not ended"""
    return (await original(self, number))[0], True


@_repair_mutant("trusts a daemon that did not answer", Reconciler, "_missed", _REPORTS)
def _(*_: Any) -> Any:
    """a count is complete although a daemon did not answer in time"""
    return ()


@_repair_mutant("trusts the rows", Located, "is_sound", _REPORTS)
def _(*_: Any) -> bool:
    """a routine count overlooks a file that has vanished"""
    return True
