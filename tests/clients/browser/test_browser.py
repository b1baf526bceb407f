"""A browser uses a cluster: runs `scenario.py` in its own environment."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from api.client.endpoint import Access
from chaos.harness.processes import Roles
from tests.clients.environments import environment

HERE = Path(__file__).parent


def trilith(access: Access, *arguments: str) -> str:
    """Run a command; returns its output."""
    line = [sys.executable, "-P", "-m", "api.cli.main", *arguments, "--endpoint", access.endpoint]
    done = subprocess.run(line, env=keys(access), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def keys(access: Access) -> dict[str, str]:
    """The environment with the access key."""
    return {**os.environ, "AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}


@pytest.mark.clients
def test_a_browser_follows_links_and_uploads_with_presigned_urls_forms_and_cors() -> None:
    python = environment("browser", HERE / "requirements.txt")
    with tempfile.TemporaryDirectory(prefix="trilith-test-") as folder, Roles(Path(folder, "c")) as roles:
        access = roles.access()
        note = Path(folder, "a note.txt")
        note.write_text("for your eyes")
        for command in (("mb", "links"), ("put", str(note), "links"), ("mb", "site"), ("put", str(note), "site")):
            trilith(access, *command)
        link = trilith(access, "share", "links/a note.txt", "--expires", "10m")
        trilith(access, "bucket", "set", "site", "--access", "public-read")
        pages = (link, f"{access.endpoint}/site/a%20note.txt")
        done = subprocess.run(
            [python, HERE / "scenario.py", access.endpoint, *pages],
            env=keys(access),
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
    assert done.returncode == 0, done.stdout + done.stderr
