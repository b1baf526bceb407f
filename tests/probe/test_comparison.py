"""`trilith chaos measure bench --against`: every workload runs on both stores, and leaves nothing there."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.bench import comparison
from chaos.bench.comparison import WORKLOADS, Store, compare
from chaos.harness.local_cluster import LocalCluster
from cluster.limits import KIB
from tests.driver import Http

pytestmark = pytest.mark.probe


@pytest.mark.bench
async def test_all_workloads_run_on_both_stores(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    small = tuple((name, min(clients, 2), min(size, 64 * KIB), make) for name, clients, size, make in WORKLOADS)
    monkeypatch.setattr(comparison, "PART_BYTES", 64 * KIB)
    monkeypatch.setattr(comparison, "WORKLOADS", small)
    monkeypatch.setattr(comparison, "LISTED_KEYS", 1100)
    lines: list[str] = []
    cluster = LocalCluster(folder)
    async with cluster.running():
        stores = [Store.with_random_bucket(name, cluster.access()) for name in ("ours", "other")]
        figures = await compare(stores[0], stores[1], seconds=0.2, say=lines.append)
        left = Http(cluster.access())("GET", "/buckets").json["buckets"]
    assert len(figures) == len(small) == len(lines) - 1
    assert all(figure.operations for pair in figures for figure in pair), lines
    assert [bucket["name"] for bucket in left] == ["default"]
    assert figures[0][0].mb_s == pytest.approx(figures[0][0].per_s * 4 * KIB / 1e6, rel=0.5, abs=0.1)


@pytest.mark.parametrize(
    ("url", "code"), [("ftp://host", "BadEndpoint"), ("https://host", "BadEndpoint"), ("http://host:1", "NoKeys")]
)
def test_a_wrong_store_is_refused_before_a_cluster_starts(
    url: str, code: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("AWS_ACCESS_KEY_ID", raising=False)
    monkeypatch.delenv("AWS_PROFILE", raising=False)
    done = CliRunner().invoke(main, ["measure", "bench", "--against", url, "--folder", str(tmp_path)])
    assert (done.exit_code != 0, code in done.output) == (True, True), done.output
