"""The package installs on macOS and Windows, and its commands use a cluster from there."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.local.create import ClusterOptions
from cluster.local.public import PublicAccess, key_pin
from cluster.ports import listens_on_all_addresses, parse_listen_address
from tests.clients.environments import environment
from tests.folders import short_folder
from tests.long_timeouts import init_cluster

pytestmark = pytest.mark.probe

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("platform", [pytest.param("win32", marks=pytest.mark.guarantee), "darwin"])
def test_the_commands_work_without_the_modules_and_calls_of_linux(platform):
    shape = ClusterOptions(members=1, chunkds=1, apis=1, public=PublicAccess("https://127.0.0.1"))
    with short_folder() as folder, LocalCluster(init_cluster(folder / "c", shape)) as cluster:
        access = cluster.access()
        keys = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        options = ["--pretend", platform, "--url", access.endpoint, "--pin", key_pin(cluster.folder / "tls")]
        subprocess.run([sys.executable, ROOT / "tests/laptop/scenario.py", *options], env=os.environ | keys, check=True)
        assert not listens_on_all_addresses(parse_listen_address(access.endpoint)[1])


@pytest.mark.parametrize("platform", ["aarch64-apple-darwin", "x86_64-pc-windows-msvc"])
def test_the_wheel_needs_only_binary_packages(platform, tmp_path):
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path]
    subprocess.run(build, cwd=ROOT, check=True)
    (wheel,) = tmp_path.glob("*-py3-none-any.whl")
    # Not pip, which evaluates markers for the running system even with --platform.
    line = [environment("uv").with_name("uv"), "pip", "compile", "-", "--python", sys.executable, "--only-binary=:all:"]
    found = subprocess.check_output([*line, "--python-platform", platform], input=str(wheel), text=True)
    assert ("awscrt==" in found, "tzdata==" in found) == (True, "windows" in platform)
