"""The workers of all processes, as an API process reads them from the chunk daemons."""

import time

import msgspec
import pytest

from api.core.data.worker_reports import read_workers
from api.runtime.workers.states import WorkerState, WorkerStates
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import WorkerReport
from cluster.errors import Refused
from tests.api.whole_cluster import running_cluster
from tests.polling import until
from tests.steady import skipping_idle_time


def succeeded(found, process):
    return {state.name for state in found.by_process.get(process, ()) if state.condition == "ok"}


@pytest.mark.exhaustive
async def test_the_workers_of_the_lease_move_to_the_next_steward_and_are_readable_without_a_quorum(monkeypatch):
    monkeypatch.setattr("api.steward.lease.RENEW_INTERVAL_S", 0.1)
    async with running_cluster(stewards=2, metadata_deadline_s=1.0) as cluster:

        def read():
            return read_workers(cluster.apps.nodes)

        assert (await read()).steward is None
        await cluster.start("steward-1")
        await until(read, lambda found: {"lifecycle", "replication", "subscriptions"} <= succeeded(found, "steward-1"))
        await cluster.start("steward-2")
        own = {"host_sync", "horizon", "surplus", "backups"}
        found = await until(read, lambda found: succeeded(found, "steward-2") == own)
        assert (found.steward, len(found.by_process["steward-2"])) == ("steward-1", len(own))

        await cluster.stop("steward-1")
        await until(read, lambda found: "steward-1" not in found.by_process)
        monkeypatch.setattr("metaraft.state.lease.STEWARD_LEASE_MS", 0)
        with skipping_idle_time():
            found = await until(read, lambda found: "lifecycle" in succeeded(found, "steward-2"))
            assert found.steward == "steward-2"
            await cluster.stop("meta-1")
            await until(read, lambda found: any(state.failures for state in found.by_process.get("steward-2", ())))


async def test_only_current_reports_count_and_their_times_are_those_of_the_reader(monkeypatch):
    def report(process, age_s, epoch, error=""):
        state = WorkerState("lifecycle", succeeded_at=400.0, error=error)
        return WorkerReport(process, age_s, msgspec.msgpack.encode(WorkerStates([state], epoch, encoded_at=500.0)))

    async def reports(node, **_):
        if node.name == "chunk-1":
            raise Refused("WrongDisk", "the daemon serves another disk")
        if node.name == "chunk-2":
            return [report("holder", 5, 2, "outdated"), report("replaced", 0, 1), report("paused", 600, 0)]
        return [report("holder", 3, 2), WorkerReport("garbled", 0, b"\xc1")]

    monkeypatch.setattr(ChunkClient, "worker_reports", reports)
    async with running_cluster() as cluster:
        before, found, after = time.time(), await read_workers(cluster.apps.nodes), time.time()
    assert (found.steward, [*found.by_process]) == ("holder", ["api-1", "holder"])
    (state,) = found.by_process["holder"]
    assert (state.error, state.error_at) == ("", None)
    assert before <= state.succeeded_at + 103 <= after
