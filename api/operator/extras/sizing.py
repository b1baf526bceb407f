"""Decides how many processes serve, and how many connections each of them sheds."""

import math
from collections.abc import Sequence

from api.operator.extras.load import BUSY_SHARE
from cluster import machine
from cluster.limits import GIB, MIB, Limits
from cluster.local.api_processes import DEFAULT_APIS_MAX
from cluster.memory import memory_budget

CALM_SHARE = 0.5
"""A process is needed for each such share of a core that the event loops use together."""

CALM_ROUNDS = 30
"""A process retires after this many rounds in which it was not needed (a start costs a second of CPU time)."""

PROCESS_BYTES = 96 * MIB
"""An extra process without its buffers and caches (measured: 55 MiB)."""

_BUDGET_BYTES_MIN = 512 * MIB
"""With this budget the buffers of a process have their full size, so the first process need not shrink its buffers."""


def processes_max(limits: Limits, budget_bytes: float) -> int:
    """How many processes the cores and the memory allow, if they divide this budget. Includes the first process."""
    each = PROCESS_BYTES + max(_BUDGET_BYTES_MIN, 2 * memory_budget.transfer_memory_bytes_max(limits))
    by_memory = min((budget_bytes + PROCESS_BYTES) / each, machine.memory_bytes() / max(GIB, each))
    by_daemons = limits.rpc_connections_max / (2 * limits.chunk_connections_max)
    return max(1, int(min(DEFAULT_APIS_MAX, machine.cores(), by_memory, by_daemons)))


def budget_of_each(budget_bytes: float, processes: int) -> float:
    """The part of a budget for each of this many processes."""
    return (budget_bytes - (processes - 1) * PROCESS_BYTES) / processes


class Demand:
    """The number of processes that the recent rounds have needed. Pure."""

    def __init__(self) -> None:
        self._needed: list[int] = []

    def wanted(self, serving: int, cores: float, active: int) -> int:
        """End a round in which `serving` processes have used `cores` for `active` connections."""
        needed = max(1, min(active, math.ceil(cores / CALM_SHARE), 2 * serving))
        self._needed = [*self._needed, needed][-CALM_ROUNDS:]
        if needed > serving and cores >= BUSY_SHARE * serving:
            return needed
        return min(serving, max(self._needed))


def surpluses(active: Sequence[int]) -> list[int]:
    """How many of its active connections each process sheds. A small difference is not worth new connections."""
    even = math.ceil(sum(active) / len(active))
    return [one - even if one > 1.25 * even else 0 for one in active]
