"""The commands on the pages about access, run as they are written there, and what links and permissions are worth."""

import json
import os
import re
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.driver import trilith

pytestmark = pytest.mark.probe

DOCS = Path(__file__).parents[2] / "docs"
PAGES = "".join((DOCS / f"{name}.md").read_text("utf-8") for name in ("users", "security", "sharing", "policies"))
VARIES = re.compile(r"\d{4}|[A-Za-z0-9]{20}|/srv/|\.\.\.")
"""Lines of output that have times, ids, keys or paths, or that the page shortens."""
TRILITH = f'trilith() {{ "{sys.executable}" -P -m api.cli.main "$@"; }}\n'


def shell(cluster: LocalCluster, folder: Path, script: str) -> str:
    """Run a script in which `trilith` uses this cluster; its output. Each command must succeed."""
    environment = {**os.environ, "TRILITH_DIR": str(cluster.folder), "AWS_ACCESS_KEY_ID": ""}
    line = ["bash", "-euo", "pipefail", "-c", TRILITH + script]
    done = subprocess.run(line, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, (script, done.stdout, done.stderr)
    return done.stdout


def blocks(language: str) -> list[str]:
    """The code blocks of the pages."""
    found = re.findall(r"^```(\w*)\n(.*?)^```$", PAGES, re.MULTILINE | re.DOTALL)
    return [text for kind, text in found if kind == language]


def test_the_documented_commands_work_as_written(cluster: LocalCluster, tmp_path: Path) -> None:
    (tmp_path / "cat.jpg").write_bytes(b"a cat")
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://a.example"]}
    (tmp_path / "cors.json").write_text(json.dumps({"CORSRules": [rule]}))
    policy = next(text for text in blocks("json") if '"Principal"' in text)
    (tmp_path / "policy.json").write_text(policy)
    outputs = {}
    for number, transcript in enumerate(block for block in blocks("") if block.startswith("$ trilith")):
        script = "\n".join(re.findall(r"^\$ (.*)$", transcript, re.MULTILINE))
        outputs[script] = shell(cluster, tmp_path, f"exec 2>&1\n{script}")
        shown = [line for line in transcript.splitlines() if not line.startswith("$ ") and not VARIES.search(line)]
        assert [line for line in shown if line not in outputs[script].splitlines()] == []
        if number == 0:
            shell(cluster, tmp_path, "trilith put cat.jpg photos")
    users, links, policies = (
        "".join(output for script, output in outputs.items() if command in script)
        for command in ("trilith user list", "trilith share", "trilith policy")
    )
    assert "app  all on photos" in users
    assert "ann  all in its own account" in users
    assert len(re.findall(r"^http://\S+$", links, re.MULTILINE)) == 3
    assert "valid, statements: 1" in policies
    assert "allowed by statement 1 (All) of policy rights of user app" in policies
    assert "denied by statement 1 (Keep) of the bucket policy" in policies
    assert policy in policies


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
