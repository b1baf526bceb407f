"""When a member waits for the standbys after a start, and what its responses then say to clients."""

import os
from random import Random
from types import SimpleNamespace

import pytest

from cluster.errors import Unavailable
from cluster.limits import Limits
from cluster.process import write_pid
from cluster.work_folder import PID_FILE, RUN_NAME
from metaraft.protocol.commands.standbys import AddStandby, FenceCluster, ReportStandby
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.retry import ClusterView, ReadCall, is_serving_client
from metaraft.protocol.standbys import Standby, StandbyReport, hash_standby_secret
from metaraft.query.dispatch import run_query
from metaraft.server.reads import PendingRead, ReadQueue
from metaraft.server.start_wait import StartMarker, StartWait
from tests.metaraft.metadata import with_bucket

COMPLETE = StandbyReport(complete_ms=1)


def standby(name, report=COMPLETE):
    return Standby(name, hash_standby_secret(name), 0, report=report)


def read_space(meta, reads):
    """Send GetSpace through the client's and the leader's handling of a read."""
    members, responses = ClusterView([1], Random(1)), []
    members.record_connection_state(1, connected=True)
    call = ReadCall(members, GetSpace(), deadline=9)
    query = call.next(0).body
    pending = PendingRead(query, 9, SimpleNamespace(ok=responses.append))
    reads.finish_read(pending, run_query(meta.rows, query, 100), 1, 0, 1)
    return call.record_response(responses[0], 0).space


def test_the_wait_ends_when_each_standby_with_a_complete_copy_has_called():
    wait, standbys = (
        StartWait(),
        (standby("a"), standby("b"), standby("copying", StandbyReport()), standby("new", None)),
    )
    wait.check_standbys(standbys)
    for credential, awaited in (("a:wrong", ("a", "b")), ("a:a", ("b",)), ("b:b", ())):
        assert (wait.is_over, wait.refusal().code) == (False, "NotPrimary")
        wait.record_call(credential)
        wait.check_standbys(standbys)
        assert wait.awaited == awaited
    assert (wait.is_over, wait.refusal()) == (True, None)


@pytest.mark.parametrize("has_majority", [True, False])
def test_a_restarted_member_skips_the_wait_only_if_a_majority_has_kept_running(has_majority):
    survivor, restarted = StartWait(), StartWait()
    survivor.record_call("a:a")
    for wait in (survivor, restarted):
        wait.check_standbys((standby("a"),))
    restarted.compare_with_peer(
        survivor.state_for_peer(has_majority_without_peer=has_majority), has_majority_without_peer=False
    )
    survivor.compare_with_peer("waiting", has_majority_without_peer=has_majority)
    assert survivor.awaited == restarted.awaited == (() if has_majority else ("a",))


def test_the_end_of_the_wait_outlasts_a_process_but_not_its_supervisor(tmp_path):
    (tmp_path / RUN_NAME).mkdir()
    write_pid(tmp_path / RUN_NAME / PID_FILE, os.getpid())
    StartMarker(str(tmp_path), "meta-1").write(is_set=True)
    assert [StartWait(StartMarker(str(tmp_path), name)).is_over for name in ("meta-1", "meta-2")] == [True, False]
    write_pid(tmp_path / RUN_NAME / PID_FILE, os.getppid())
    assert not StartWait(StartMarker(str(tmp_path), "meta-1")).is_over


@pytest.mark.parametrize("cause", ["fence", "start"])
def test_a_site_that_is_not_the_primary_answers_the_queries_of_operators_but_not_of_clients(cause):
    meta, reads = with_bucket(disks=1), ReadQueue(Limits())
    meta.do(AddStandby("a", b"secret"))
    with is_serving_client.set(True):
        assert read_space(meta, ReadQueue(Limits())).standbys == 1
    meta.do(FenceCluster("a") if cause == "fence" else ReportStandby("a", COMPLETE))
    space = read_space(meta, reads)
    assert (space.fenced_by, space.awaited_standbys) == (("a", ()) if cause == "fence" else ("", ("a",)))
    with is_serving_client.set(True), pytest.raises(Unavailable, match="not the primary"):
        read_space(meta, reads)
