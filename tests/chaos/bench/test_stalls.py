"""`trilith chaos measure stalls`: which requests count, and that each kind of work is done under load."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.bench.stalls import CompletedBackgroundWork, TimedRequest, summarize_latencies

REQUESTS = [
    TimedRequest("PUT", 0, 9),
    TimedRequest("GET", 9, 11),
    TimedRequest("PUT", 11, 12),
    TimedRequest("GET", 12, 17),
]


def test_requests_that_overlap_the_work_count_with_their_whole_latency() -> None:
    stall = summarize_latencies("work", REQUESTS, CompletedBackgroundWork(10, 16, 1, "thing"), 0.5)
    assert (stall.figure.operations, stall.slowest_ms, stall.gap_ms) == (3, 5000, 4000)
    assert (stall.put_p99_ms, stall.get_p99_ms, stall.work_s, stall.disk_ms) == (1000, 5000, 6, 500)


@pytest.mark.parametrize(("began", "ended"), [(-1, 5), (10, 18), (20, 30)])
def test_work_that_the_requests_do_not_cover_is_an_error(began: float, ended: float) -> None:
    with pytest.raises(RuntimeError, match="do not cover"):
        summarize_latencies("work", REQUESTS, CompletedBackgroundWork(began, ended, 1, "thing"), 0.5)


@pytest.mark.probe
@pytest.mark.bench
@pytest.mark.parametrize(("scenario", "amount_min"), [("idle", 0), ("garbage", 60), ("snapshot", 2), ("repair", 16)])
def test_the_work_is_done_while_clients_run(tmp_path: Path, scenario: str, amount_min: int) -> None:
    file = tmp_path / "report.json"
    sizes = ["--seconds=0.3", "--objects=20", "--database-mib=2", "--repair-mib=16"]
    arguments = ["measure", "stalls", scenario, *sizes, f"--folder={tmp_path}", f"--json={file}"]
    done = CliRunner().invoke(main, arguments, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    (stall,) = json.loads(file.read_text())
    assert stall["amount"] >= amount_min
    assert stall["figure"]["operations"] > 0
    assert [line.count("|") for line in done.stdout.splitlines()] == [13] * 3
    assert list(tmp_path.iterdir()) == [file]
