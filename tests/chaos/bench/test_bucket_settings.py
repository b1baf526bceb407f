"""`trilith chaos measure encryption` and `compression` measure each workload with each mode."""

import json

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from tests.folders import short_folder


def measured(command, tmp_path):
    with short_folder() as folder:
        options = ["--rounds", "1", "--seconds", "0.1", "--folder", str(folder), "--json", str(tmp_path / "report")]
        done = CliRunner().invoke(main, ["measure", command, *options])
    assert done.exit_code == 0, done.output
    return json.loads((tmp_path / "report").read_text())


@pytest.mark.probe
@pytest.mark.bench
def test_a_compressing_bucket_is_compared_with_a_plain_one(tmp_path):
    assert [cost["mode"] for cost in measured("compression", tmp_path)] == ["plain", "zstd"] * 6


@pytest.mark.probe
@pytest.mark.bench
def test_each_mode_is_compared_with_plain_requests(tmp_path):
    report = measured("encryption", tmp_path)
    assert [cost["mode"] for cost in report] == ["plain", "SSE-S3", "SSE-KMS"] * 5
    assert [cost["ratio"] for cost in report[::3]] == [1] * 5
    assert [cost["workload"] for cost in report[3:9:3]] == ["first GET 4 KiB", "repeated GET 4 KiB"]
    assert all(cost["per_s"] > 0 for cost in report)
