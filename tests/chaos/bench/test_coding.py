"""`trilith chaos measure coding` measures each workload with each scheme."""

import json

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from tests.driver import NEEDED
from tests.folders import short_folder


@pytest.mark.probe
@pytest.mark.bench
@pytest.mark.parametrize(
    "where", [[], pytest.param(["--hosts"], marks=[NEEDED, pytest.mark.long])], ids=["one", "three"]
)
def test_coded_and_degraded_requests_are_compared_with_replicas(tmp_path, where):
    with short_folder() as folder:
        options = ["--object-mib", "9", "--rounds", "1", "--seconds", "0.1", "--json", str(tmp_path / "report")]
        done = CliRunner().invoke(main, ["measure", "coding", *options, *where, "--folder", str(folder)])
    assert done.exit_code == 0, done.output
    report = json.loads((tmp_path / "report").read_text())
    assert [cost["workload"] for cost in report] == ["PUT", "PUT", "GET", "GET", "degraded GET"]
    assert all(cost["mb_s"] > 0 for cost in report)
