"""`trilith chaos measure distance` downloads through delayed links."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.__main__ import main
from tests.driver import NEEDED
from tests.folders import short_folder


@NEEDED
@pytest.mark.probe
@pytest.mark.bench
@pytest.mark.long
@pytest.mark.skipif(not Path("/dev/net/tun").exists(), reason="needs TUN devices")
def test_each_download_is_reported(tmp_path):
    with short_folder() as folder:
        options = ["--object-mib", "9", "--rounds", "2", "--json", str(tmp_path / "report"), "--folder", str(folder)]
        done = CliRunner().invoke(main, ["measure", "distance", *options])
    assert done.exit_code == 0, done.output
    assert len(json.loads((tmp_path / "report").read_text())) == 2
