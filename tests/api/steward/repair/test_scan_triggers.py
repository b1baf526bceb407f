"""When all chunks are counted, apart from changes of the disks."""

from typing import Any

import pytest

from api.core.data.nodes import NodeState
from api.steward.repair.scan_triggers import ReplicaScanTriggers
from chunkd.protocol.messages import NodeStatus


def node(*, connected: bool = True, silent: bool = False, **changes: Any) -> NodeState:
    facts = {"boot": b"1", "state": "ok", "reason": "", "bytes_total": 0, "bytes_free": 0, "chunks": 0, "transfers": 0}
    status = NodeStatus(name="n1", disk_id=b"d", **facts | changes)
    return NodeState("n1", b"d", "z", connected, registered=True, unused=False, status=status, silent=silent)


def after_count() -> ReplicaScanTriggers:
    """After a count from 0 to 10 s."""
    triggers = ReplicaScanTriggers()
    triggers.record_daemon_states([node()])
    assert triggers.is_due(0, known_under_replicated=False)
    triggers.record_scan_started()
    triggers.record_scan_duration(10, 10, 100_000)
    triggers.record_scan_finished()
    return triggers


@pytest.mark.parametrize(
    ("states", "if_whole", "if_short"),
    [
        pytest.param([node(), node(chunks=5, short=3)], False, False, id="nothing"),
        pytest.param([node(connected=False)], False, False, id="down"),
        pytest.param([node(connected=False), node()], True, True, id="connected again"),
        pytest.param([node(silent=True), node()], True, True, id="responds again"),
        pytest.param([node(boot=b"2")], True, True, id="restarted"),
        pytest.param([node(short_dropped=1)], True, True, id="reports lost"),
        pytest.param([node(state="full"), node()], False, True, id="free space again"),
    ],
)
def test_changes_of_a_daemon(states: list[NodeState], if_whole: bool, if_short: bool) -> None:
    triggers = after_count()
    for state in states:
        triggers.record_daemon_states([state])
    assert [triggers.is_due(40, known_under_replicated=known) for known in (False, True)] == [if_whole, if_short]
    assert not triggers.is_due(39, known_under_replicated=False)


def test_chunks_that_stay_short_are_counted_once() -> None:
    triggers = after_count()
    triggers.record_unrepaired_chunks(1, known_under_replicated=True)
    assert [triggers.is_due(40, known_under_replicated=known) for known in (False, True)] == [True, False]


def test_an_interrupted_count_is_repeated() -> None:
    triggers = after_count()
    triggers.record_scan_started()
    assert triggers.is_due(40, known_under_replicated=False)


def test_a_count_follows_when_the_first_chunks_stay_short() -> None:
    triggers = after_count()
    triggers.record_unrepaired_chunks(1, known_under_replicated=False)
    assert triggers.is_due(40, known_under_replicated=True)


def test_a_count_that_has_waited_for_a_daemon_does_not_put_off_the_next() -> None:
    triggers = after_count()
    triggers.record_scan_duration(10, 10, 100)
    triggers.record_daemon_states([node(boot=b"2")])
    assert triggers.is_due(11, known_under_replicated=False)


@pytest.mark.parametrize(("state", "only_disks"), [("ok", True), ("full", False), ("read_only", False)])
def test_all_chunks_are_counted_after_the_restart_of_a_daemon_that_could_not_note_its_reports(state, only_disks):
    triggers = after_count()
    for seen in (node(state=state), node(connected=False), node(boot=b"2")):
        triggers.record_daemon_states([seen])
    assert triggers.only_disks_returned == only_disks
