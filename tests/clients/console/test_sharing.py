"""Chromium shares objects and folders: runs `sharing.py` in its own environment. TRILITH_PICTURES keeps pictures."""

import json
import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from chaos.harness.processes import ClusterOptions, ClusterProcesses
from cluster.config import AuditConfig
from tests.clients.environments import environment
from tests.folders import short_folder

HERE = Path(__file__).parent


@pytest.mark.clients
def test_a_browser_shares_folders_and_objects_and_no_log_has_a_link(tmp_path) -> None:
    python = environment("console", HERE / "requirements.txt")
    with short_folder() as folder:
        roles = ClusterProcesses(folder / "c", ClusterOptions(members=1, apis=1))
        roles.configure(msgspec.structs.replace(roles.config, audit=AuditConfig(enabled=True, reads=True)))

        def run(*words):
            line = [sys.executable, "-P", "-m", "api.cli.main", *words, "--endpoint", access.endpoint, "--json"]
            return json.loads(subprocess.run(line, env=os.environ | keys, stdout=subprocess.PIPE, check=True).stdout)

        with roles:
            access = roles.access()
            keys = {"AWS_ACCESS_KEY_ID": access.access_key, "AWS_SECRET_ACCESS_KEY": access.secret_key}
            run("bucket", "add", "photos")
            keys["APP_SECRET"] = run("user", "add", "app", "--bucket", "photos", "--permissions", "read,list")[
                "secret_key"
            ]
            url, pictures = (
                f"http://{roles.config.api[0].operator_listen}",
                os.environ.get("TRILITH_PICTURES", tmp_path),
            )
            subprocess.run([python, HERE / "sharing.py", url, pictures], env=os.environ | keys, timeout=900, check=True)
        logs = "".join(file.read_text() for pattern in ("*.log", "*.jsonl") for file in folder.rglob(pattern))
    assert "/photos/2026/trip/" in logs
    assert "trilith-link" not in logs
