"""A lost spinning disk is restored soon, at a rate that grows with the disks. All times are virtual."""

import json

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from chaos.sim import repair_time
from chaos.sim.speeds.contents import CODED_MIX, DISK_FILES, REPLICATED_MIX


@pytest.mark.parametrize("mix", [REPLICATED_MIX, CODED_MIX])
def test_the_simulated_disk_has_14_tb(mix):
    assert sum(sort.share for sort in mix) == pytest.approx(1)
    assert DISK_FILES * sum(sort.share * sort.file_bytes for sort in mix) == pytest.approx(14e12, rel=0.01)


@pytest.mark.exhaustive
@pytest.mark.parametrize("options", [[], ["--coded"]])
def test_the_first_copy_does_not_wait_for_more_chunks(tmp_path, monkeypatch, options):
    monkeypatch.setattr(repair_time, "BASELINE_DISK_S", 100)
    words = [
        "measure",
        "repair-time",
        "--disks",
        "12",
        "--files",
        "200,2000",
        "--json",
        str(tmp_path / "found"),
        *options,
    ]
    assert CliRunner().invoke(main, words, catch_exceptions=False).exit_code == 0
    small, large = json.loads((tmp_path / "found").read_text())
    assert large["first_copy_s"] <= small["first_copy_s"] + 1


@pytest.mark.bench
@pytest.mark.parametrize("coded", [False, True])
def test_six_hosts_restore_a_disk_in_12_hours_and_p99_at_most_doubles(coded):
    few, six_hosts = (
        repair_time.measure_repair_time(12, 2000, coded=coded),
        repair_time.measure_repair_time(72, 20_000, coded=coded),
    )
    assert six_hosts.files_per_s > 4 * few.files_per_s
    assert six_hosts.hours <= 12
    assert all(six_hosts.p99_during_ms[kind] <= 2 * before for kind, before in six_hosts.p99_before_ms.items())
