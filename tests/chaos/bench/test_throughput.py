"""The timed loop, the content of objects, and `trilith chaos measure bench` without another store."""

from functools import partial
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from chaos.bench import against_limits, comparison
from chaos.bench.machine_limits import MachineLimits, loopback_exchanges_per_s
from chaos.bench.throughput import StreamedContent, WorkloadExhausted, measure_throughput
from cluster.limits import KIB, MIB

MACHINE = MachineLimits(
    cores=2,
    fdatasync_4k_p50_ms=1,
    fdatasync_4k_p99_ms=2,
    memory_copy_mb_s=1000,
    md5_mb_s=1000,
    sha256_mb_s=1000,
    blake3_mb_s=1000,
    three_synced_writers_mb_s=100,
    loopback_mb_s=1000,
    loopback_round_trips_per_s=10_000,
)


@pytest.mark.parametrize(("stock", "counted"), [(4, 4), (30, 20), (1000, 40)])
async def test_a_scenario_ends_with_its_time_or_its_stock(autojump_clock: MockClock, stock: int, counted: int) -> None:
    left = list(range(stock))

    async def take() -> None:
        if not left:
            raise WorkloadExhausted
        left.pop()
        await trio.sleep(1)

    figure = await measure_throughput("take", 2, 0, 20.4, lambda _: take)
    assert (figure.operations, figure.p50_ms) == (counted, 1000)
    assert figure.per_s == pytest.approx(2, abs=0.1)


async def test_operations_that_outlast_the_time_give_their_true_rate(autojump_clock: MockClock) -> None:
    figure = await measure_throughput("slow", 4, 0, 2, lambda _: partial(trio.sleep, 5))
    assert (figure.operations, figure.per_s) == (4, 0.8)


def test_each_mib_of_streamed_content_is_different() -> None:
    content = StreamedContent(2 * MIB + 20)
    pieces = [bytes(piece) for _ in range(2) for piece in content]
    assert [len(piece) for piece in pieces] == [MIB, MIB, 20] * 2
    assert len(set(pieces)) == 6


def test_loopback_exchanges_may_be_larger_than_the_buffer() -> None:
    assert loopback_exchanges_per_s(2 * MIB, count=2) > 0


@pytest.mark.probe
@pytest.mark.bench
async def test_each_workload_has_cpu_time_and_its_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    small = tuple((name, min(clients, 2), min(size, MIB), make) for name, clients, size, make in comparison.WORKLOADS)
    monkeypatch.setattr(comparison, "WORKLOADS", small)
    monkeypatch.setattr(comparison, "LISTED_KEYS", 10)
    monkeypatch.setattr(against_limits, "LARGE_BYTES", MIB + KIB)
    monkeypatch.setattr(against_limits, "measure_machine_limits", lambda _: MACHINE)
    report = await against_limits.run(tmp_path, seconds=0.1, say=print)
    assert [figure.name for figure in report.figures[: len(small)]] == [f"S3 {name}" for name, *_ in small]
    assert all(figure.operations and figure.cpu_ms is not None for figure in report.figures)
    assert any(figure.cpu_ms for figure in report.figures)
    assert [figure.mb_s for figure in report.figures if figure.name in ("S3 HEAD", "S3 DELETE")] == [0, 0]
    ratios = {figure.name: figure.ratio for figure in report.figures}
    for limit, names in {
        "per fdatasync time": ("S3 PUT 4 KiB", "S3 DELETE", "PUT 4 KiB", "commit 200 B"),
        "of loopback round trips": ("S3 GET 4 KiB", "S3 HEAD", "GET 4 KiB", "linear. read"),
        "of three synced writers": ("S3 PUT 8 MiB", "S3 parts, 64 MiB", "PUT 64 MiB"),
        "of a loopback transfer": ("S3 GET 8 MiB", "GET 64 MiB"),
    }.items():
        assert [name for name in names if not ratios[name].endswith(limit)] == []
