"""Mutants of a disk's I/O budget for background work, and of a host's bandwidth limit (see `chaos.sim.mutants`)."""

import math
from contextlib import nullcontext
from functools import partial
from typing import Any

import trio

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_budget import simulate
from chunkd import budget
from chunkd.budget import DiskBudget
from chunkd.protocol.host_ceiling import HostBandwidthLimiter

_budget_mutant = partial(mutant, source="a disk's I/O budget for background work", simulator=simulate)


@_budget_mutant("takes no turns", DiskBudget, "reserve_time_slice")
def _(*_: Any) -> Any:
    """all background transfers use the disk concurrently, instead of one at a time"""
    return nullcontext()


@_budget_mutant("rests without clients", DiskBudget, "_clients_waited_s")
def _(*_: Any) -> float:
    """background work gets only a quarter of an idle disk"""
    return trio.current_time()


@_budget_mutant("takes every gap", DiskBudget, "_clients_waited_s")
def _(*_: Any) -> float:
    """background work takes the disk in every pause between client requests, however long the clients have waited"""
    return 0.0


@_budget_mutant("starves repair", DiskBudget, "_end_time_slice")
def _(original: Any, self: DiskBudget, waited_s: float) -> None:
    """background work waits until no client uses the disk"""
    original(self, waited_s)
    self._yield_until = math.inf


@_budget_mutant("waits past the deadline", budget, "give_up_at")
def _(*_: Any) -> Any:
    """a background request waits past its deadline, so a busy disk looks like a hung disk"""
    return nullcontext()


@_budget_mutant("fills the link", HostBandwidthLimiter, "wait")
async def _(*_: Any) -> None:
    """the disks of a host ignore its bandwidth limit, and send as fast as they can"""
