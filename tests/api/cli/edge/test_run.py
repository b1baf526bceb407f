"""`trilith edge run` refuses what cannot work, and its cache outlasts a kill and a full disk."""

import json
import os
import signal
import subprocess
import sys
import urllib.request
from contextlib import closing, contextmanager
from random import Random

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.protocols.origin.token import EdgeToken
from chaos.harness.local_cluster import LocalCluster
from cluster.disk import lock_folder
from cluster.limits import MIB
from tests.polling import block_until

TOKEN = EdgeToken("near", "secret", ("http://127.0.0.1:1",)).to_text()


@pytest.mark.parametrize(
    ("token", "options", "said"),
    [
        ("", [], "has no token"),
        ("trilith-edge-1.cut", [], "not a complete edge token"),
        (EdgeToken("a", "b", ("https://127.0.0.1:1",), "no PEM").to_text(), [], "certificates in the edge token"),
        (TOKEN, ["--size", "100"], "at least 1MiB"),
        (TOKEN, ["--s3-listen", "0.0.0.0"], "--insecure-listen"),
        (TOKEN, ["--origin", "127.0.0.1:1"], "is not http://HOST:PORT"),
        (TOKEN, ["--trusted-proxy", "proxy"], "not an address"),
        (TOKEN, ["--tls-cert", __file__], "cannot be used"),
        (TOKEN, [], "another edge uses"),
    ],
)
def test_refusals(tmp_path, token, options, said):
    (tmp_path / "chunks").mkdir()
    lock = lock_folder(tmp_path / "chunks")
    result = CliRunner().invoke(main, ["edge", "run", str(tmp_path), *options], env={"TRILITH_EDGE_TOKEN": token})
    os.close(lock)
    assert result.exit_code != 0
    assert said in result.output


@contextmanager
def edge_process(folder, access, *wrapper):
    """Yields the process, and a function that returns the Cache-Status and the bytes of an object."""
    log = folder / "log"
    line = [*wrapper, sys.executable, "-P", "-m", "api.cli.main", "edge", "run", str(folder), "--port", "0"]
    with log.open("wb") as file, subprocess.Popen(line, stderr=file) as process:
        try:
            lines = block_until(log.read_text, lambda text: '"ready"' in text and text.endswith("\n")).splitlines()
            url = next(json.loads(line)["url"] for line in lines if '"ready"' in line)

            def call(key, body=None):
                headers = {"authorization": f"Bearer {access.access_key}:{access.secret_key}"}
                request = urllib.request.Request(f"{url}/objects/{key}", body, headers, method="PUT" if body else "GET")
                with closing(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)) as response:
                    return response.headers["cache-status"], response.read()

            yield process, call
        finally:
            process.kill()


@pytest.mark.probe
def test_the_cache_outlasts_a_kill_and_a_full_disk(tmp_path):
    data, folder = Random(1).randbytes(12 * MIB), tmp_path / "edge"
    (folder / "chunks").mkdir(parents=True)
    with LocalCluster(tmp_path / "cluster") as cluster:
        added = cluster.run_command("edge", "add", "near", "--dir", str(cluster.folder), "--json")
        (folder / "token").write_text(json.loads(added.stdout)["token"] + "\n")
        with edge_process(folder, cluster.access()) as (_, call):
            call("a", data)
            assert call("a") == ("near; fwd=miss", data)
        with edge_process(folder, cluster.access()) as (process, call):
            assert call("a") == ("near; fwd=stale; detail=hit", data)
            process.send_signal(signal.SIGTERM)
            assert process.wait() == 0

        mount = [
            "unshare",
            "--mount",
            "sh",
            "-c",
            'mount -t tmpfs -o size=3m none "$0" && exec "$@"',
            folder / "chunks",
        ]
        if subprocess.run([*mount, "true"], check=False, capture_output=True).returncode:
            pytest.skip("no small file system can be mounted here")
        with edge_process(folder, cluster.access(), *mount) as (_, call):
            assert call("a")[1] == call("a")[1] == data
            call("small", data[:100_000])
            block_until(lambda: call("small") == ("near; fwd=stale; detail=hit", data[:100_000]))
        assert "cache_not_written" in (folder / "log").read_text()
