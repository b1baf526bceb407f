"""The first API process reports for its extra processes."""

from unittest.mock import Mock

from api.operator.extras.pool import ExtraProcessPool, _ExtraProcess
from api.runtime.workers.states import WorkerState, WorkerStates


def test_a_failing_worker_of_an_extra_process_is_shown_once_and_only_while_it_fails():
    pool = ExtraProcessPool(
        None, None, None, b"", Mock(), Mock(**{"rates.reached": []}), own := WorkerStates(), None, None
    )
    pool._extras.append(extra := _ExtraProcess(2))
    extra.workers.states.append(state := WorkerState("audit"))
    for state.failures, shown in ((1, ["audit_extra_2"]), (2, ["audit_extra_2"]), (0, [])):
        pool._add_extra_processes_to_status()
        assert [one.name for one in own.states] == shown
