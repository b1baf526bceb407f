"""The API processes and stewards of other hosts, from the reports of chunk daemons."""

from pathlib import Path

from api.operator.schema import ChunkdFacts
from api.operator.status.services import list_services
from chunkd.pollers import Pollers
from chunkd.protocol.failure_detector import DOWN_S
from chunkd.protocol.messages import PollerReport
from cluster.config import UnixAddress
from cluster.rpc.server import Peer
from tests.api.cli.status_facts import facts_of
from tests.api.operator.status.watched import watched
from tests.api.whole_cluster import make_config


def test_a_process_that_only_another_host_knows_is_down_when_no_daemon_hears_it(tmp_path: Path) -> None:
    config = make_config(tmp_path)

    def states(*, up: bool = True, is_complete: bool = True) -> list[tuple[str, str, str]]:
        report = PollerReport(("api-2",), ("steward-2",), ("api-1", "steward-2", "meta-1"), is_complete)
        reports = [(facts_of(ChunkdFacts, up=up, host="b"), report), (facts_of(ChunkdFacts, up=True), PollerReport())]
        return [(one.name, one.state, one.host) for one in list_services(config, "api-1", reports)]

    assert states() == [("api-1", "up", ""), ("api-2", "down", "b"), ("steward-2", "up", "b")]
    assert states(is_complete=False)[1:] == [("api-2", "unknown", "b"), ("steward-2", "up", "b")]
    assert states(up=False)[1:] == [("api-2", "unknown", "b"), ("steward-2", "unknown", "b")]


def test_a_daemon_forgets_a_process_that_hangs_with_an_open_connection(tmp_path: Path) -> None:
    config = make_config(tmp_path)
    pollers = Pollers(config, config.chunkd[0])
    api, steward = Peer("api-1", UnixAddress("")), Peer("steward-1", UnixAddress(""))
    pollers.record_poll(steward, 0)
    early, late = pollers.record_poll(api, DOWN_S - 1), pollers.record_poll(api, DOWN_S)
    assert (sorted(early.heard), early.is_complete) == (["api-1", "steward-1"], False)
    assert (late.heard, late.is_complete) == (("api-1",), True)


def test_a_node_stays_stopped_in_order_while_its_extra_processes_complete_their_requests(tmp_path: Path) -> None:
    config = make_config(tmp_path)
    pollers = Pollers(config, config.chunkd[0])
    first, extra, successor = (Peer("api-1", UnixAddress("")) for _ in range(3))
    pollers.record_poll(first, 0, b"workers", is_last=True)
    assert pollers.record_poll(extra, 1).stopped == ("api-1",)
    assert pollers.record_poll(successor, 2, b"workers").stopped == ()


async def test_stalled_restarts_are_not_ok() -> None:
    async with watched() as w:
        w.cluster.apps.nodes.workers.phase = "waiting"
        await w.shows("ok", 0, "the previous settings are still in use")
        w.cluster.apps.nodes.workers.restarts_stalled = True
        await w.shows("degraded", 0, "a change of settings is stalled", "trilith settings list")
