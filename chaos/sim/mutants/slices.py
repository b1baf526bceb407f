"""Mutants of the rules of slices: see `chaos.sim.mutants`. The simulator of slices must find them."""

from dataclasses import replace
from functools import partial
from typing import Any

import trio

from api.runtime.workers.throttle import Pace, SharedPace
from api.steward import lease as steward_lease
from api.steward.lease import StewardLease
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_slices import simulate
from metaraft.protocol.slices import Share
from metaraft.query import replication as backlogs
from metaraft.rows.slices import LEASE_EPOCH_MAX
from metaraft.state import lease, replication, slices

_slice_mutant = partial(mutant, simulator=simulate)

_ALONE = "slices: one steward works on a key"
_EPOCH = "slices: a former epoch has no effect"
_FAIR = "slices: each running steward gets a fair share"
_LEVEL = "slices: from level 4 on, the lease gives no slices"


@_slice_mutant("gives out held slices", slices, "_free", _ALONE)
def _(original: Any, held: Any) -> Any:
    """the slices of the first steward count as free"""
    return original(held[1:] or held)


@_slice_mutant("ends a share early", slices, "is_current", _ALONE)
def _(original: Any, counters: Any, renewed_ms: int) -> Any:
    """a share is taken from a working steward that is late for one renewal"""
    return original(counters, renewed_ms - 6000)


@_slice_mutant("changes a share during the work", steward_lease, "RenewShare", _ALONE)
def _(original: Any, holder: str, lease_epoch: int, epoch: int, _is_working: bool) -> Any:
    """a share changes before its steward has stopped"""
    return original(holder, lease_epoch, epoch, is_working=False)


@_slice_mutant("hands over with requests in flight", StewardLease, "_work_on_share", _ALONE)
def _(original: Any, holder: Any, run: Any, workers: Any) -> Any:
    """a steward gives slices up without waiting for its responses"""
    return original(holder, run, [replace(worker, finish=trio.lowlevel.checkpoint) for worker in workers])


@_slice_mutant("lists the keys of all slices", Share, "has_key", _ALONE)
def _(*_: Any) -> bool:
    """a steward also gets the keys of other shares"""
    return True


@_slice_mutant("overlooks the holder of the lease", slices, "_awaits_lease_holder", _ALONE)
def _(*_: Any) -> bool:
    """slices are given out while a steward still works as it did below level 4"""
    return False


@_slice_mutant("renews a share by its name", slices, "_is_named", _EPOCH)
def _(_original: Any, one: Any, command: Any) -> Any:
    """a late renewal, or a new process of the same name, changes a share"""
    return one.holder == command.holder


@_slice_mutant("accepts a former share", slices, "_has_slices", _EPOCH)
def _(_original: Any, _counters: Any, epoch: int) -> bool:
    """the commands of a share that has ended are applied"""
    return epoch > LEASE_EPOCH_MAX


@_slice_mutant("keeps the share of a dead steward", slices, "is_current", _FAIR)
def _(*_: Any) -> bool:
    """a share never expires"""
    return True


@_slice_mutant("gives no slices up", slices, "_fair_slices", _FAIR)
def _(original: Any, held: Any, own: Any) -> Any:
    """a steward keeps its slices when another one appears"""
    return original(held, own) | own.share.slices


@_slice_mutant("accepts the lease for slices", slices, "_has_slices", _LEVEL)
def _(original: Any, counters: Any, epoch: int) -> Any:
    """the commands of a steward of an earlier release are applied"""
    return original(counters, epoch) or epoch == lease.lease_of(counters).epoch


@_slice_mutant("lists work for an earlier release", backlogs, "share_to_list", _LEVEL)
def _(original: Any, rows: Any, epoch: int | None) -> Any:
    """a steward of an earlier release gets the keys of all slices"""
    return original(rows, epoch or 0)


@_slice_mutant("leaves the lease to an earlier release", lease, "_has_shares", _LEVEL)
def _(*_: Any) -> bool:
    """a steward without a share keeps the lease"""
    return False


@_slice_mutant("paces each steward alone", SharedPace, "wait", "slices: a rate holds for the cluster")
def _(_original: Any, *arguments: Any) -> Any:
    """each steward uses the whole rate"""
    return Pace.wait(*arguments)


@_slice_mutant("clears the errors of others", replication, "with_obstacle", "slices: each share has its own obstacle")
def _(original: Any, counters: Any, obstacles: Any, epoch: int, text: str) -> Any:
    """a steward that reaches a target clears the error of one that does not"""
    return original(counters, obstacles, epoch if text else 0, text)
