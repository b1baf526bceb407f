"""`trilith chaos measure upkeep` measures each of its phases."""

import json

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from tests.folders import short_folder


@pytest.mark.probe
@pytest.mark.bench
def test_small_objects_are_stored_repaired_and_freed(tmp_path):
    with short_folder() as folder:
        options = ["--objects", "500", "--json", str(tmp_path / "report"), "--folder", str(folder)]
        done = CliRunner().invoke(main, ["measure", "upkeep", *options])
    assert done.exit_code == 0, done.output
    report = json.loads((tmp_path / "report").read_text())
    assert all(report[phase]["times_fill"] > 0 for phase in ("repair", "deletion", "space_back"))
    assert 1 < report["space_ratio"] < 1.1
    assert report["files_per_object"] < 0.05
    assert 0 < report["syncs_per_replica"] < 1
