"""One script of `mc` commands, run twice as init containers are, has equal results on MinIO and on `trilith server`."""

import json
import os
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.api.protocols.iam.sdk import document
from tests.clients.environments import program

pytestmark = pytest.mark.clients

SCRIPT = [line for line in Path(__file__).with_name("init_script.sh").read_text().splitlines() if line[:1] not in "#"]

VARYING = {"duration", "id", "lastmodified", "modtime", "speed", "timestamp", "updatedat", "versionid"}
"""Fields with times and generated ids."""

ADDED = {"checksum", "sid"}
"""Fields that only Trilith returns: the default checksum of an object, and an empty id in a bucket policy."""


@pytest.fixture(scope="module")
def variables():
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{refusing.getsockname()[1]}/"
        yield {"MINIO_NOTIFY_WEBHOOK_ENABLE_APP": "on", "MINIO_NOTIFY_WEBHOOK_ENDPOINT_APP": url}


def without_noise(fields):
    kept = {name: value for name, value in fields.items() if name.lower() not in VARYING | ADDED}
    return kept | {"Action": sorted(kept["Action"])} if "Action" in kept else kept


def comparable(line):
    return json.dumps(json.loads(line, object_hook=without_noise), sort_keys=True) if line.startswith("{") else line


def results(server, folder):
    """The exit code and the output of each line. The words of errors are not compared."""
    (folder / "seed/sub").mkdir(parents=True)
    for name in ("a.txt", "sub/b c.txt"):
        (folder / "seed" / name).write_text(f"{name}\nsecond line\n")
    (folder / "photos.json").write_text(document("s3:*", resource="arn:aws:s3:::photos/*"))
    environ = {
        "PATH": f"{Path(program('mc')).parent}:{os.environ['PATH']}",
        "HOME": str(folder),
        "MC_JSON": "1",
        "MC_HOST_anonymous": server.url,
        "URL": server.url,
        "ROOT_USER": server.access_key,
        "ROOT_PASSWORD": server.secret_key,
    }
    found = []
    for line in SCRIPT * 2:
        done = subprocess.run(
            ["sh", "-c", line], cwd=folder, env=environ, capture_output=True, text=True, timeout=300, check=False
        )
        output = "" if line.startswith("!") else done.stdout.replace(server.url, "").replace(str(folder), "")
        found.append((done.returncode, sorted(map(comparable, output.splitlines()))))
    return found


def test_an_init_script_has_the_same_results_in_two_runs(stores, tmp_path):
    with ThreadPoolExecutor() as pool:
        of_minio, of_trilith = pool.map(results, stores, (tmp_path / "minio", tmp_path / "trilith"))
    wrong = [
        f"{line}\n  MinIO:   {expected}\n  Trilith: {found}"
        for line, expected, found in zip(SCRIPT * 2, of_minio, of_trilith, strict=True)
        if found != expected or found[0]
    ]
    assert not wrong, "\n".join(dict.fromkeys(wrong))


@pytest.mark.parametrize(
    "script", ["image_script.sh", "image_job_script.sh", "older_names_script.sh", "settings_script.sh"]
)
def test_each_line_of_a_job_succeeds_with_the_mc_of_the_image(stores, tmp_path, script):
    (tmp_path / "minio-client").symlink_to(program("mc"))
    programs = f"{Path(__file__).parents[3] / 'cluster/image'}:{tmp_path}"
    failed = []
    for name, server in zip(("minio", "trilith"), stores, strict=True):
        (folder := tmp_path / name).mkdir()
        environ = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(folder), "URL": server.url}
        environ |= {"ROOT_USER": server.access_key, "ROOT_PASSWORD": server.secret_key}
        for line in Path(__file__).with_name(script).read_text().splitlines():
            done = subprocess.run(
                ["sh", "-c", line], cwd=folder, env=environ, capture_output=True, text=True, timeout=300, check=False
            )
            failed += [f"{name}: {line}\n{done.stderr}"] if done.returncode else []
    assert not failed, "\n".join(failed)
