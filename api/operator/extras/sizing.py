"""Decides how many API processes run, and how many client connections each of them closes to balance the load."""

import math
from collections.abc import Sequence

from api.operator.extras.load import BUSY_SHARE
from cluster import machine
from cluster.limits import GIB, MIB, Limits
from cluster.local.api_processes import DEFAULT_APIS_MAX
from cluster.memory import memory_budget

TARGET_CORE_SHARE = 0.5
"""The target load per process, as a share of a core. The total load divided by it is the number of processes needed."""

ROUNDS_BEFORE_RETIRING = 30
"""The number of load measurement intervals for which an extra process must be unneeded before it is shut down. The
delay avoids restarts, each of which costs a second of CPU time."""

PROCESS_BYTES = 96 * MIB
"""The memory that an additional API process needs without its buffers and caches (measured: 55 MiB)."""

_BUDGET_BYTES_MIN = 512 * MIB
"""The minimum memory budget per process.

With this budget, the buffers of a process have their full size, so the first process need not shrink its buffers.
"""


def processes_max(limits: Limits, budget_bytes: float) -> int:
    """Return how many API processes, including the first, the CPU cores and the shared memory budget allow.

    That is at most one per core and per GiB of memory, and at most `DEFAULT_APIS_MAX`.
    """
    each = PROCESS_BYTES + max(_BUDGET_BYTES_MIN, 2 * memory_budget.transfer_memory_bytes_max(limits))
    by_memory = min((budget_bytes + PROCESS_BYTES) / each, machine.memory_bytes() / max(GIB, each))
    by_daemons = limits.rpc_connections_max / (2 * limits.chunk_connections_max)
    return max(1, int(min(DEFAULT_APIS_MAX, machine.available_cores(), by_memory, by_daemons)))


def budget_per_process(budget_bytes: float, processes: int) -> float:
    """Return the memory budget of each process if `processes` processes share `budget_bytes`."""
    return (budget_bytes - (processes - 1) * PROCESS_BYTES) / processes


class ProcessDemand:
    """Tracks how many API processes the load has needed in the recent measurement intervals. Does no I/O."""

    def __init__(self) -> None:
        self._needed: list[int] = []

    def processes_wanted(self, serving: int, cores: float, active: int) -> int:
        """Return the number of API processes to run, given that `serving` processes used `cores` cores for `active`
        connections in the last measurement interval."""
        needed = max(1, min(active, math.ceil(cores / TARGET_CORE_SHARE), 2 * serving))
        self._needed = [*self._needed, needed][-ROUNDS_BEFORE_RETIRING:]
        if needed > serving and cores >= BUSY_SHARE * serving:
            return needed
        return min(serving, max(self._needed))


def connections_to_shed(active: Sequence[int]) -> list[int]:
    """Return how many of its active client connections each API process must close to balance the load.

    A small imbalance is ignored, because clients would have to reconnect.
    """
    even = math.ceil(sum(active) / len(active))
    return [one - even if one > 1.25 * even else 0 for one in active]
