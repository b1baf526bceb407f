"""A supervisor that a command has started in the background."""

import os
import subprocess
import sys

import pytest

from api.host.background import start_supervisor_detached, stop_cluster
from api.host.first_start import create_cluster
from api.host.spec import APPLY_VARIABLE, HostSpec
from cluster.local.first_layout import was_created_by_server_command
from cluster.local.settings import change_settings
from cluster.local.supervisor import supervisor_pid

pytestmark = [pytest.mark.probe, pytest.mark.real_starts]

_REPLACED_ONCE = """
import sys
if "api.host" in sys.orig_argv:
    from api.host import run
    from cluster.installed import VersionReplaced

    def replaced(*_, **__):
        raise VersionReplaced

    run._run_nodes_once = replaced
"""


@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # a detached supervisor outlives its starter
def test_it_applies_the_file_of_the_variable_and_executes_a_line_that_every_release_has(tmp_path, monkeypatch):
    folder, file = tmp_path / "c", tmp_path / "site.toml"
    spec = HostSpec(folders=(folder,), members=1, chunkds=1, apis=1, port=0, admin_port=0)
    config = change_settings(create_cluster(spec), {"s3.like_minio": True}, write=True)
    assert not was_created_by_server_command(config)
    file.write_text("[bucket.photos]\n")
    (tmp_path / "sitecustomize.py").write_text(_REPLACED_ONCE)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv(APPLY_VARIABLE, str(file))
    start_supervisor_detached(spec)
    try:
        with open(f"/proc/{supervisor_pid(folder)}/cmdline") as line:
            words = line.read().split("\0")[1:-1]
        assert words[:4] == ["-P", "-m", "api.cli.main", "up"]
        assert {"--port=0", "--admin-port=0", "--apis=1", f"--apply={file}", str(folder)} <= {*words}
        listing = [sys.executable, "-P", "-m", "api.cli.main", "bucket", "list", "--dir", str(folder)]
        buckets = subprocess.run(listing, capture_output=True, text=True, check=True).stdout
        assert "photos" in buckets
        assert "default" in buckets
    finally:
        stop_cluster(folder)
