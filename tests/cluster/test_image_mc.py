"""The image's `mc` passes a command to MinIO's client unchanged, unless it has an older name."""

import os
import shlex
import subprocess
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

SCRIPT = Path(__file__).parents[2] / "cluster/image/mc"

CLIENT = """#!/bin/sh
case "$*" in *" info "*) echo '{"policyName":"kept,old"}' && exit ;; esac
printf '%s\\n' "$@"
cat
exit "${CODE:-0}"
"""
"""A stand-in for the client, which prints its arguments and its input."""


@pytest.fixture
def mc(tmp_path):
    (client := tmp_path / "minio-client").write_text(CLIENT)
    client.chmod(0o755)

    def run(line, given="", **variables):
        variables |= {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HOME": str(tmp_path)}
        options = {"input": given, "env": variables, "cwd": tmp_path, "capture_output": True, "text": True}
        return subprocess.run([SCRIPT, *shlex.split(line)], check=False, **options)

    return run


def test_arguments_input_and_exit_code_pass_unchanged(mc):
    done = mc("--json cp -r 'a b' '' 'own/policy/*' -- -C", given="input", CODE="3")
    assert done.stdout.splitlines() == ["--json", "cp", "-r", "a b", "", "own/policy/*", "--", "-C", "input"]
    assert (done.returncode, done.stderr) == (3, "")


@pytest.mark.parametrize(
    ("older", "current"),
    [
        ("-C folder policy set download own/a", "anonymous set download own/a"),
        ("--insecure policy none own/a", "anonymous --insecure set none own/a"),
        ("--quiet config host rm own", "alias rm --quiet own"),
        ("config host list", "alias list"),
        ("admin policy add own name file", "admin policy create own name file"),
        (
            "admin policy set own kept,new user=app",
            "admin policy attach own kept new --user=app admin policy detach own old --user=app",
        ),
    ],
)
def test_an_older_name_becomes_the_current_one(mc, older, current):
    assert mc(older).stdout.split() == current.split()


@pytest.mark.parametrize(
    ("line", "passed"),
    [
        ("config host add --lookup dns own {} a b S3v4", "alias set --path=off --api=S3v4 own {} a b"),
        ("mb own/a", "mb own/a"),
    ],
)
def test_a_command_waits_while_its_server_responds_with_503(mc, line, passed):
    statuses = [200, 503]

    class Starting(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response_only(statuses.pop())
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Starting) as server:
        Thread(target=server.serve_forever, args=[0.01]).start()
        url = f"http://127.0.0.1:{server.server_port}"
        done = mc(line.format(url), MC_HOST_own=url.replace("//", "//key:a@b/c@"))
        server.shutdown()
    assert (statuses, done.stderr) == ([], f"mc: waiting for {url}\n")
    assert done.stdout.split() == passed.format(url).split()
