"""The timeout of calls while the members' disks are slow."""

from random import Random

import msgspec
import pytest

from cluster.errors import OutcomeUnknown
from cluster.limits import DRIVE_WAIT_S
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.retry import (
    ATTEMPT_TIMEOUT_S,
    DEADLINE_EXTENSION_KEPT_S,
    ClusterView,
    CommitCall,
)
from metaraft.state.machine import RESULT_KEPT_MS


def test_a_slow_sync_extends_a_running_commit_within_the_life_of_its_result():
    members = ClusterView([1, 2], Random(1))
    members.record_connection_state(1, True)
    members.record_connection_state(2, True)
    members.record_state_time(1_000_000, 0.0)
    call = CommitCall(members, Touch(), key=bytes(16), deadline=5.0)
    first = call.next(0.0)
    call.handle_failure(OutcomeUnknown("DeadlineExceeded", "no response"))
    members.record_slow_sync(9.0, 1.0)
    members.record_slow_sync(0.0, 2.0)  # by a member that knows of none
    second = call.next(6.0)
    assert (first.until, second.until) == (ATTEMPT_TIMEOUT_S, 5.0 + DRIVE_WAIT_S)
    before, after = (msgspec.msgpack.decode(one.body, type=Envelope) for one in (first, second))
    assert before.key == after.key
    assert after.not_after_ms - before.not_after_ms == DRIVE_WAIT_S * 1000 < RESULT_KEPT_MS
    assert members.deadline_extension_s(1.0 + DEADLINE_EXTENSION_KEPT_S) == 0
    with pytest.raises(OutcomeUnknown):
        call.next(second.until)
