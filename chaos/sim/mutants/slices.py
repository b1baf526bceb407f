"""Mutants (planted bugs) of the rules by which stewards divide the key space into slices to share their work. The slice
simulator must find them."""

from dataclasses import replace
from functools import partial
from typing import Any

import trio

from api.runtime.workers.throttle import BandwidthLimiter, SharedBandwidthLimiter
from api.steward import lease as steward_lease
from api.steward.lease import StewardLease
from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_slices import simulate
from metaraft.protocol.slices import Share
from metaraft.rows.slices import LEASE_EPOCH_MAX
from metaraft.state import replication, slices

_slice_mutant = partial(mutant, simulator=simulate)

_ALONE = "slices: only one steward works on a key at a time"
_EPOCH = "slices: a command with an old epoch has no effect"
_FAIR = "slices: each running steward gets a fair share"


@_slice_mutant("gives out held slices", slices, "_unassigned_slices", _ALONE)
def _(original: Any, held: Any) -> Any:
    """the slices of the key space that the first steward holds are treated as free, and given to another steward"""
    return original(held[1:] or held)


@_slice_mutant("ends a share early", slices, "is_lease_unexpired", _ALONE)
def _(original: Any, counters: Any, renewed_ms: int) -> Any:
    """a working steward loses its part of the key space when it is late for a single renewal"""
    return original(counters, renewed_ms - 6000)


@_slice_mutant("changes a share during the work", steward_lease, "RenewShare", _ALONE)
def _(original: Any, holder: str, lease_epoch: int, epoch: int, _is_working: bool, rest_ms: int | None) -> Any:
    """a steward's part of the key space changes before the steward has stopped working on it"""
    return original(holder, lease_epoch, epoch, is_working=False, rest_ms=rest_ms)


@_slice_mutant("hands over with requests in flight", StewardLease, "_run_share_workers", _ALONE)
def _(original: Any, holder: Any, run: Any, workers: Any) -> Any:
    """a steward hands over part of its key space without waiting for the responses to its pending requests"""
    return original(holder, run, [replace(worker, finish=trio.lowlevel.checkpoint) for worker in workers])


@_slice_mutant("lists the keys of all slices", Share, "covers_object_key", _ALONE)
def _(*_: Any) -> bool:
    """a steward's listing of pending work also includes the keys that are assigned to other stewards"""
    return True


@_slice_mutant("renews a share by its name", slices, "_is_share_owned_by_sender", _EPOCH)
def _(_original: Any, one: Any, command: Any) -> Any:
    """a late renewal, or a new process with the same name, can change a steward's part of the key space"""
    return one.holder == command.holder


@_slice_mutant("accepts a former share", slices, "_epoch_has_assigned_work", _EPOCH)
def _(_original: Any, _counters: Any, epoch: int) -> bool:
    """a steward's commands are applied although its claim to a part of the key space has expired"""
    return epoch > LEASE_EPOCH_MAX


@_slice_mutant("keeps the share of a dead steward", slices, "is_lease_unexpired", _FAIR)
def _(*_: Any) -> bool:
    """the part of the key space that a dead steward held is never freed"""
    return True


@_slice_mutant("gives no slices up", slices, "_compute_fair_slice_assignment", _FAIR)
def _(original: Any, held: Any, own: Any) -> Any:
    """a steward keeps its entire part of the key space when another steward appears"""
    return original(held, own) | own.share.slices


@_slice_mutant(
    "paces each steward alone", SharedBandwidthLimiter, "wait", "slices: a rate limit applies to the entire cluster"
)
def _(_original: Any, *arguments: Any) -> Any:
    """each steward uses the full rate that is allowed for the cluster"""
    return BandwidthLimiter.wait(*arguments)


@_slice_mutant(
    "clears the errors of others",
    replication,
    "replace_blocking_reason",
    "slices: each steward's share records its own replication error",
)
def _(original: Any, counters: Any, obstacles: Any, epoch: int, text: str) -> Any:
    """a steward that reaches a replication target clears the error of a steward that cannot reach it"""
    return original(counters, obstacles, epoch if text else 0, text)
