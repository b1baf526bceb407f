"""`trilith up`: when a host counts as ready, and what it says otherwise."""

import pytest

from api.host.readiness import (
    describe_not_ready_reasons,
    exit_code,
    find_not_ready_reasons,
    may_discover_more_nodes,
    startup_wait_reason,
)

ALL = {"meta-1", "meta-2", "meta-3", "chunk-1", "chunk-2", "api-1", "steward-1"}
FIRST = {"meta-1", "chunk-1", "api-1"}


def facts(*down, leader="meta-1", ready=True, blocked="", disk="ok"):
    return {
        "members": [{"name": name, "up": name not in down} for name in ("meta-1", "meta-2", "meta-3")],
        "chunkds": [
            {"name": name, "up": name not in down, "state": state, "reason": "EIO"}
            for name, state in (("chunk-1", disk), ("chunk-2", "ok"))
        ],
        "leader": leader,
        "ready": ready,
        "state": "unavailable" if blocked or not leader else "ok",
        "reasons": [blocked],
        "findings": [],
    }


@pytest.mark.parametrize("own", [ALL, FIRST], ids=["alone", "with other hosts"])
@pytest.mark.parametrize("is_progress", [True, False])
def test_a_start_waits_for_the_upgrade_of_its_store_unless_that_needs_an_operator(is_progress, own):
    finding = {"subject": "level", "severity": "unavailable", "text": "upgrade", "progress": is_progress}
    status = facts(ready=False, blocked="upgrade") | {"findings": [finding]}
    assert startup_wait_reason(status, own, {}) == ("upgrade" if is_progress else None)
    found = find_not_ready_reasons(status, own, {})
    assert (found.serves, found.cluster, exit_code(found)) == (False, "upgrade", 5)


@pytest.mark.parametrize(
    ("status", "own", "failed", "expected"),
    [
        (facts(), ALL, [], None),
        (facts("meta-2", "chunk-1"), ALL, [], "chunk-1, meta-2 not up"),
        (facts(leader=None), ALL, [], "no leader yet"),
        (facts(ready=False), ALL, ["steward-1"], "the cluster is not ready for objects yet"),
        (facts("meta-2"), ALL, ["meta-2"], None),
        (facts("meta-2", leader=None), ALL, ["meta-2"], "no leader yet"),
        (facts("meta-2", "meta-3"), ALL, ["meta-2"], "meta-3 not up"),
        (facts("meta-2", "meta-3", leader=None), ALL, ["meta-2", "meta-3"], None),
        (facts("meta-2", "meta-3", "chunk-2", leader=None), FIRST, [], None),
        (facts("chunk-1", "meta-3"), FIRST, [], "chunk-1 not up"),
    ],
)
def test_a_start_waits_neither_for_failed_nodes_nor_for_other_hosts(status, own, failed, expected):
    assert startup_wait_reason(status, own, failed) == expected


def test_other_hosts_are_awaited_for_a_moment():
    assert may_discover_more_nodes(facts("meta-3", leader=None), FIRST)
    assert may_discover_more_nodes(facts("chunk-2"), FIRST)
    assert may_discover_more_nodes(facts(leader=None), FIRST)
    assert not may_discover_more_nodes(facts(), FIRST)
    assert not may_discover_more_nodes(facts("meta-2"), ALL)


def test_a_host_is_ready_without_other_hosts_and_without_a_member_that_has_moved():
    assert find_not_ready_reasons(facts(), ALL, {}) is None
    assert find_not_ready_reasons(facts("meta-3", "chunk-2"), FIRST, {}) is None
    assert find_not_ready_reasons(facts(), ALL, {"meta-2": "meta-2 was replaced"}) is None


@pytest.mark.parametrize(
    ("status", "own", "failed", "serves", "code", "line"),
    [
        (facts("meta-2"), ALL, ["meta-2"], True, 8, "meta-2 failed"),
        (facts(), ALL, ["steward-1"], True, 8, "steward-1 failed"),
        (facts(disk="failed"), ALL, [], True, 8, "chunk-1 has the state failed: EIO"),
        (facts(blocked="all disks are full"), FIRST, [], True, 8, "all disks are full"),
        (facts(blocked="too few disks") | {"copies": 3}, ALL, [], True, 0, "too few disks"),
        (facts("chunk-1", "chunk-2"), ALL, ["chunk-1", "chunk-2"], False, 5, "chunk-2 failed"),
        (facts("meta-1", "chunk-1", leader="meta-2"), {"api-1"}, ["meta-1", "chunk-1"], False, 5, "meta-1 failed"),
        (facts("meta-2", "meta-3", leader=None), FIRST, [], False, 0, "no quorum: no response from meta-2, meta-3"),
        (facts("meta-1", "meta-3", leader=None), FIRST, ["meta-1"], False, 5, "meta-1 failed"),
    ],
)
def test_any_other_host_says_what_is_missing(status, own, failed, serves, code, line):
    found = find_not_ready_reasons(status, own, {name: f"{name} failed" for name in failed})
    assert (found.serves, exit_code(found)) == (serves, code)
    assert f"  {line}" in describe_not_ready_reasons(found).splitlines()
    assert "ready" not in describe_not_ready_reasons(found)


def test_a_start_without_a_quorum_names_a_fork():
    text = "meta-1, meta-2 have different histories, because a copy of this cluster has run on its own"
    findings = [{"subject": "members", "severity": "degraded", "text": text, "command": ""}]
    assert f"  {text}" in describe_not_ready_reasons(
        find_not_ready_reasons(facts("meta-3", leader=None) | {"findings": findings}, FIRST, {})
    )
