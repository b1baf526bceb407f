"""How many API processes a server runs, and how they divide the connections."""

from math import inf

import pytest

from api.operator.extras.sizing import (
    PROCESS_BYTES,
    ROUNDS_BEFORE_RETIRING,
    ProcessDemand,
    budget_per_process,
    connections_to_shed,
    processes_max,
)
from cluster import machine
from cluster.limits import GIB, MIB, Limits


@pytest.mark.parametrize(
    ("cores", "memory", "budget", "limits", "most"),
    [
        (64, 256 * GIB, inf, {}, 16),
        (2, 8 * GIB, inf, {}, 2),
        (1.5, 8 * GIB, inf, {}, 1),
        (0.5, 8 * GIB, inf, {}, 1),
        (8, 3 * GIB, inf, {}, 3),
        (8, GIB, 511 * MIB, {}, 1),
        (8, 2 * GIB, 1218 * MIB, {}, 2),
        (8, 4 * GIB, 1500 * MIB, {}, 2),
        (8, 8 * GIB, inf, {"transfer_memory_bytes_max": GIB}, 3),
        (8, 8 * GIB, inf, {"rpc_connections_max": 128}, 2),
    ],
)
def test_the_processes_stay_within_the_limits(monkeypatch, cores, memory, budget, limits, most):
    monkeypatch.setattr(machine, "available_cores", lambda: cores)
    monkeypatch.setattr(machine, "memory_bytes", lambda: memory)
    assert processes_max(Limits(**limits), budget) == most
    assert most * budget_per_process(budget, most) + (most - 1) * PROCESS_BYTES <= budget


@pytest.mark.parametrize(
    ("serving", "cores", "active", "wanted"),
    [
        (1, 0.55, 50, 1),
        (1, 0.7, 8, 2),
        (1, 1.1, 50, 2),
        (1, 1.0, 1, 1),
        (4, 4.0, 50, 8),
        (4, 4.0, 5, 5),
        (4, 2.2, 50, 4),
    ],
)
def test_processes_start_only_if_the_present_ones_are_busy_with_more_connections(serving, cores, active, wanted):
    assert ProcessDemand().processes_wanted(serving, cores, active) == wanted


def test_processes_outlast_a_pause_of_the_load():
    demand = ProcessDemand()
    assert demand.processes_wanted(2, 2.0, 50) == 4
    assert [demand.processes_wanted(4, 0.1, 50) for _ in range(ROUNDS_BEFORE_RETIRING)] == [4] * (
        ROUNDS_BEFORE_RETIRING - 1
    ) + [1]


@pytest.mark.parametrize(
    ("active", "shed"),
    [([9], [0]), ([16, 0], [8, 0]), ([2, 0], [1, 0]), ([1, 0], [0, 0]), ([2, 1], [0, 0]), ([140, 116], [0, 0])],
)
def test_only_a_clear_surplus_of_connections_is_shed(active, shed):
    assert connections_to_shed(active) == shed
