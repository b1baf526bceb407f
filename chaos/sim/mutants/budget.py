"""Mutants of the budget of a disk and the ceiling of a host: see `chaos.sim.mutants`."""

import math
from contextlib import nullcontext
from functools import partial
from typing import Any

import trio

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_budget import simulate
from chunkd import budget
from chunkd.budget import Budget
from chunkd.protocol.host_ceiling import HostCeiling

_budget_mutant = partial(mutant, source="the budget of a disk", simulator=simulate)


@_budget_mutant("takes no turns", Budget, "turn")
def _(*_: Any) -> Any:
    """all background transfers use the disk at once"""
    return nullcontext()


@_budget_mutant("rests without clients", Budget, "_clients_waited_s")
def _(*_: Any) -> float:
    """background work gets only a quarter of an idle disk"""
    return trio.current_time()


@_budget_mutant("takes every gap", Budget, "_clients_waited_s")
def _(*_: Any) -> float:
    """a turn begins in each pause of a client, however long that client has waited"""
    return 0.0


@_budget_mutant("starves repair", Budget, "_end_turn")
def _(original: Any, self: Budget, waited_s: float) -> None:
    """background work waits until the disk has no client"""
    original(self, waited_s)
    self._yield_until = math.inf


@_budget_mutant("waits past the deadline", budget, "give_up_at")
def _(*_: Any) -> Any:
    """a busy disk looks like one that hangs"""
    return nullcontext()


@_budget_mutant("fills the link", HostCeiling, "wait")
async def _(*_: Any) -> None:
    """the disks of a host send as fast as they can"""
