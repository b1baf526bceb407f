"""Permissions and links from the `trilith` command allow what they should, and nothing else."""

import json
import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.driver import trilith

pytestmark = pytest.mark.probe

TRILITH = f'trilith() {{ "{sys.executable}" -P -m api.cli.main "$@"; }}\n'


def shell(cluster: LocalCluster, folder: Path, script: str) -> str:
    """Run a script in which `trilith` uses this cluster; its output. Each command must succeed."""
    environment = {**os.environ, "TRILITH_DIR": str(cluster.folder), "AWS_ACCESS_KEY_ID": ""}
    line = ["bash", "-euo", "pipefail", "-c", TRILITH + script]
    done = subprocess.run(line, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, (script, done.stdout, done.stderr)
    return done.stdout


def test_a_user_with_permissions_may_do_that_until_its_key_is_deactivated(cluster: LocalCluster) -> None:
    as_root = partial(trilith, env={"TRILITH_DIR": str(cluster.folder)})
    as_root("bucket", "add", "box")
    as_root("put", "-", "box/file", input="hello\n")
    made = json.loads(
        as_root("user", "add", "reader", "--bucket", "box", "--permissions", "read,list", "--json").stdout
    )
    as_user = partial(trilith, access=cluster.access(), key=(made["access_key"], made["secret_key"]))
    assert as_user("get", "box/file", "-") == "hello\n"
    as_user("ls", "box")
    as_user("rm", "box/file", code=4)
    as_user("ls", "default", code=4)
    as_root("key", "set", made["access_key"], "--inactive")
    as_user("ls", "box", code=4)


def test_links_to_any_key_work_with_curl_until_they_expire(cluster: LocalCluster, tmp_path: Path) -> None:
    shell(cluster, tmp_path, "trilith bucket add links; trilith bucket set links --versioning; echo old > file")
    for key in (
        "a b",
        "ü😀",
        "../x",
        "a//b",
        "/a",
        "a/./b",
        "%2F",
        "#?&+=",
        "quote'\"",
        "new\nline",
        "minio/health/live",
    ):
        environment = {**os.environ, "TRILITH_DIR": str(cluster.folder)}
        put = cluster.run_command(
            "share", "--put", "--expires", "2m", "--", f"links/{key}", env=environment
        ).stdout.strip()
        shell(cluster, tmp_path, f"curl -sS --fail-with-body -T file '{put}'")
        got = cluster.run_command("share", "--", f"links/{key}", env=environment).stdout.strip()
        assert shell(cluster, tmp_path, f"curl -sS --fail-with-body '{got}'") == "old\n", key
        refused = subprocess.run(
            ["curl", "-sS", got.replace("X-Amz-Expires=3600", "X-Amz-Expires=3601")],
            capture_output=True,
            text=True,
            check=True,
        )
        assert "SignatureDoesNotMatch" in refused.stdout
    old = json.loads(shell(cluster, tmp_path, "trilith put file links/v --json"))["stored"][0]["version_id"]
    shell(cluster, tmp_path, "echo new > file; trilith put file links/v")
    script = f'curl -sS --fail-with-body "$(trilith share links/v --version-id {old})"'
    assert shell(cluster, tmp_path, script) == "old\n"
