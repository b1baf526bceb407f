"""`trilith chaos measure overwrites` tells sizes that grow from sizes that level off."""

import json

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.bench.overwrites import build_size_growth_report
from cluster.limits import MIB
from tests.folders import short_folder


def test_only_a_size_that_still_grows_in_the_last_third_is_named():
    samples = [{"leak": at * MIB, "cache": min(at, 15) * MIB, "sawtooth": at % 17 * MIB} for at in range(30)]
    assert build_size_growth_report(samples, 0).growing == ["leak"]


def test_slow_growth_from_a_large_size_is_named_and_a_small_spike_is_not():
    samples = [{"leak": 70 * MIB + at * MIB // 5, "spike": (75 if at == 25 else 70) * MIB} for at in range(30)]
    assert build_size_growth_report(samples, 0).growing == ["leak"]


@pytest.mark.probe
@pytest.mark.bench
def test_the_exit_code_follows_the_report(tmp_path):
    with short_folder() as folder:
        options = ["--seconds", "6", "--json", str(tmp_path / "report"), "--folder", str(folder)]
        done = CliRunner().invoke(main, ["measure", "overwrites", *options])
    report = json.loads((tmp_path / "report").read_text())
    assert done.exit_code == bool(report["growing"]), done.output
    assert all(report["peaks_mib"][name][-1] > 0 for name in ("disks", "database", "memory of api-1"))
