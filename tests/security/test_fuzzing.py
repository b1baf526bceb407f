"""Nothing that a client or a peer sends ends a process, hangs it, or shows a defect. `trilith chaos fuzz` sends more of
the same."""

import shutil
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from structlog.testing import capture_logs

from chaos.fuzz.frames import FrameFuzzer
from chaos.fuzz.requests import RequestFuzzer
from chaos.fuzz.run import DEADLINE_S, Report, run
from cluster.config import Config
from metaraft.storage.member_folder import create_member_files
from tests.api.served_cluster import served
from tests.api.whole_cluster import WholeCluster, make_config, running_cluster
from tests.metaraft.cluster import client_of, one_leader
from tests.polling import until
from tests.steady import skip_idle_time, skipping_idle_time

SEED = 1


class ThisProcess:
    """The servers of a test, which run in its own process."""

    def __init__(self, logs: Sequence[Mapping[str, Any]]) -> None:
        self._logs = logs
        self._read = 0

    def collect_failures(self) -> list[str]:
        """Critical log entries and tracebacks since the last call."""
        new = self._logs[self._read :]
        self._read += len(new)
        return [str(entry) for entry in new if entry["log_level"] == "critical" or entry.get("exc_info")]

    def memory_by_process(self) -> dict[str, int]:
        """Not measured: the test itself is in the same process."""
        return {}


@asynccontextmanager
async def running_nodes() -> AsyncIterator[Config]:
    """A member and two chunk daemons."""
    root = Path(tempfile.mkdtemp(prefix="tl-"))
    try:
        config = make_config(root, chunkds=2)
        create_member_files(config, config.member[0])
        async with trio.open_nursery() as nursery:
            nodes = WholeCluster(config, cast(Any, None), nursery)
            for node in (*config.member, *config.chunkd):
                await nodes.start(node.name)
            async with client_of(config) as client:
                with skipping_idle_time():
                    await until(client.status, one_leader)
            yield config
            nursery.cancel_scope.cancel()
    finally:
        shutil.rmtree(root)


@pytest.mark.slow
async def test_s04_fuzzed_frames_leave_the_nodes_running() -> None:
    with capture_logs() as logs:
        async with running_nodes() as config:
            skip_idle_time()  # a read that waits for a change is answered at its deadline
            report = await run(FrameFuzzer(config, SEED), ThisProcess(logs), cases=2000, seed=SEED, connections=3)
    assert not report.fault, report.format_text()
    assert report.responses["RESPONSE"] > 200, report.format_text()


async def fuzz_requests(cases: int, *, documents: bool = False) -> Report:
    with capture_logs() as logs:
        async with (
            running_cluster(members=1, metadata_deadline_s=DEADLINE_S) as cluster,
            served(cluster) as port,
            served(cluster, operator=True) as other,
        ):
            fuzzer = RequestFuzzer(port, other, SEED, documents=documents)
            report = await run(fuzzer, ThisProcess(logs), cases=cases, seed=SEED, connections=8)
    assert not report.fault, report.format_text()
    return report


@pytest.mark.sample("200")
@pytest.mark.parametrize("cases", [200, 800])
@pytest.mark.slow
async def test_fuzzed_requests_get_a_response(cases: int) -> None:
    report = await fuzz_requests(cases)
    assert report.responses["200"] > cases // 8, report.format_text()


@pytest.mark.slow
async def test_fuzzed_documents_get_a_response() -> None:
    report = await fuzz_requests(300, documents=True)
    assert report.responses["400"] > 50, report.format_text()
