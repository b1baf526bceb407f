"""A browser uses a cluster: runs `scenario.py` in its own environment."""

import os
import subprocess
from pathlib import Path

import pytest

from chaos.harness.processes import ClusterProcesses
from tests.clients.environments import environment
from tests.driver import trilith
from tests.folders import short_folder
from tests.long_timeouts import init_cluster

HERE = Path(__file__).parent


@pytest.mark.clients
def test_a_browser_follows_links_and_uploads_with_presigned_urls_forms_and_cors() -> None:
    python = environment("browser", HERE / "requirements.txt")
    with short_folder() as folder, ClusterProcesses(init_cluster(folder / "c")) as roles:
        access = roles.access()
        note = Path(folder, "a note.txt")
        note.write_text("for your eyes")
        for command in (("mb", "links"), ("put", str(note), "links"), ("mb", "site"), ("put", str(note), "site")):
            trilith(*command, access=access)
        link = trilith("share", "links/a note.txt", "--expires", "10m", access=access).stdout.strip()
        trilith("bucket", "set", "site", "--access", "public-read", access=access)
        pages = (link, f"{access.endpoint}/site/a%20note.txt")
        done = subprocess.run(
            [python, HERE / "scenario.py", access.endpoint, *pages],
            env=os.environ | {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
    assert done.returncode == 0, done.stdout + done.stderr
