"""The processes of a host divide its memory limit."""

from pathlib import Path

import pytest

from cluster import machine
from cluster.limits import GIB, MIB, Limits
from cluster.memory import ROLES_VARIABLE, MemoryBudget, idle_memory_bytes, minimum_memory_limit_bytes


def roles(members=1, disks=1, apis=1):
    return ["metaraft"] * members + ["chunkd"] * disks + ["api"] * apis + ["api.steward"]


def budget_of(monkeypatch, role, limit, host):
    monkeypatch.setattr(machine, "memory_limit", lambda: limit)
    monkeypatch.setenv(ROLES_VARIABLE, " ".join(host))
    (budget := MemoryBudget()).configure_for_role(role)
    return budget


@pytest.mark.parametrize("host", [roles(), roles(3, 4), roles(1, 12, 8)])
def test_the_parts_of_all_processes_fit_the_limit(monkeypatch, host):
    limit = minimum_memory_limit_bytes(host)
    parts = [budget_of(monkeypatch, role, limit, host).own_bytes for role in host]
    assert min(parts) > 0
    assert idle_memory_bytes(host) + sum(parts) < limit


@pytest.mark.parametrize("limit", [None, 4 * GIB])
def test_enough_memory_shrinks_nothing(monkeypatch, limit):
    budget = budget_of(monkeypatch, "api", limit, roles())
    assert budget.transfer_memory_bytes_max(Limits()) == budget.stalled_bytes_max(Limits()) == 256 * MIB
    assert (budget.connections_max(Limits()), budget.socket_buffer_bytes(100)) == (4096, None)


def test_a_setting_wins_also_if_it_is_the_full_size(monkeypatch):
    budget = budget_of(monkeypatch, "api", 256 * MIB, roles())
    assert budget.transfer_memory_bytes_max(Limits()) < 64 * MIB
    assert budget.transfer_memory_bytes_max(Limits(transfer_memory_bytes_max=256 * MIB)) == 256 * MIB


@pytest.mark.parametrize(("limit_mib", "uploads"), [(256, 600), (512, 1000)])
def test_one_user_has_connections_for_the_slow_uploads_that_the_manual_names(monkeypatch, limit_mib, uploads):
    assert budget_of(monkeypatch, "api", limit_mib * MIB, roles()).connections_max(Limits()) * 8 // 9 >= uploads


def test_the_manual_has_the_lowest_limits():
    page = (Path(__file__).parents[2] / "docs/reference/settings.md").read_text()
    for layout, host in {
        "on one folder": roles(),
        "on four drives": roles(3, 4),
        "on one machine": roles(3, 3),
    }.items():
        assert f"{layout} | {minimum_memory_limit_bytes(host) // MIB} MiB |" in page


def test_a_small_budget_leaves_the_operator_port_few_connections_and_fewer_requests():
    budget = MemoryBudget()
    assert budget.operator_port_limits(Limits()) == Limits()
    budget.own_bytes = 48 * MIB
    assert budget.operator_port_limits(Limits()) == Limits(connections_max=96, requests_in_flight_max=72)


def test_a_small_budget_holds_fewer_https_connections_unless_their_number_is_set():
    budget = MemoryBudget()
    assert budget.https_port_limits(Limits()).connections_max == 4096
    budget.own_bytes = 48 * MIB
    assert budget.https_port_limits(Limits()).connections_max == 384
    assert budget.https_port_limits(Limits(connections_max=900)).connections_max == 900
