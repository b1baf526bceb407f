"""Chromium walks through the console of a cluster: runs `walk.py` in its own environment."""

import os
import subprocess
import tempfile
from pathlib import Path

import pytest
import trio

from chaos.bench.listings import load
from chaos.harness.processes import Roles
from tests.clients.environments import environment

HERE = Path(__file__).parent

OBJECTS = 100_000


@pytest.mark.clients
def test_a_browser_walks_through_all_pages_of_the_console() -> None:
    python = environment("console", HERE / "requirements.txt")
    with tempfile.TemporaryDirectory(prefix="trilith-test-") as folder, Roles(Path(folder, "c")) as roles:
        access = roles.access()
        trio.run(load, roles.config, "large", OBJECTS, 1)
        keys = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
        done = subprocess.run(
            [python, HERE / "walk.py", f"http://{roles.config.api[0].operator_listen}", "large"],
            env=os.environ | keys,
            capture_output=True,
            text=True,
            timeout=1800,
            check=False,
        )
    assert done.returncode == 0, done.stdout + done.stderr
