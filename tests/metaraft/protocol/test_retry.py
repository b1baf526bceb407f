"""The timeout of calls while the members' disks are slow."""

from random import Random

import msgspec
import pytest

from cluster.errors import OutcomeUnknown
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.envelope import Envelope
from metaraft.protocol.retry import ATTEMPT_S, PATIENCE_KEPT_S, PATIENCE_S_MAX, Commit, Members
from metaraft.state.machine import RESULT_KEPT_MS


def test_a_slow_sync_extends_a_running_commit_within_the_life_of_its_result():
    members = Members([1, 2], Random(1))
    members.changed(1, True)
    members.changed(2, True)
    members.saw(1_000_000, 0.0)
    call = Commit(members, Touch(), key=bytes(16), deadline=5.0)
    first = call.next(0.0)
    call.failed(OutcomeUnknown("DeadlineExceeded", "no response"))
    members.note_slow_sync(9.0, 1.0)
    members.note_slow_sync(0.0, 2.0)  # by a member that knows of none
    second = call.next(6.0)
    assert (first.until, second.until) == (ATTEMPT_S, 5.0 + PATIENCE_S_MAX)
    before, after = (msgspec.msgpack.decode(one.body, type=Envelope) for one in (first, second))
    assert before.key == after.key
    assert after.not_after_ms - before.not_after_ms == PATIENCE_S_MAX * 1000 < RESULT_KEPT_MS
    assert members.patience_s(1.0 + PATIENCE_KEPT_S) == 0
    with pytest.raises(OutcomeUnknown):
        call.next(second.until)
