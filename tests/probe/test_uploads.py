"""`trilith put` resumes the upload of a large file after the client or the server was killed."""

import hashlib
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from urllib.parse import quote

import pytest

from chaos.harness.local_cluster import LocalCluster
from tests.driver import TRILITH, Http
from tests.polling import TIMEOUT_S, block_until

pytestmark = pytest.mark.probe

SIZE = 200_000_000
PARTS = 24  # of 8 MiB


@pytest.fixture(scope="module")
def large(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A file of 200 MB."""
    file = tmp_path_factory.mktemp("large") / "file"
    file.write_bytes(Random(4).randbytes(SIZE))
    return file


@pytest.fixture(autouse=True)
def resume_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the state of interrupted uploads in the test's folder."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def put_command(cluster: LocalCluster, file: Path, key: str, *words: str) -> list[str]:
    """The command that stores the file."""
    put = ["put", str(file), f"default/{key}", "--part-size", "8M", "--json", "--dir", str(cluster.folder)]
    return [*TRILITH, *put, *words]


@contextmanager
def partly_stored(
    command: list[str], http: Http, key: str, parts: int, *, besides: str = ""
) -> Iterator[subprocess.Popen[str]]:
    """Start the command; yields it as soon as the server has `parts` parts, not counting those of upload `besides`."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as running:
        block_until(lambda: len(part_times(http, key, besides=besides)) >= parts or running.poll() is not None)
        assert running.poll() is None, running.communicate()
        yield running


def uploads(http: Http, key: str) -> list[str]:
    """The ids of the key's uploads in progress."""
    page = json.loads(http("GET", f"/buckets/default/uploads?prefix={key}").body)
    return [each["upload_id"] for each in page["uploads"]]


def part_times(http: Http, key: str, *, besides: str = "") -> dict[int, str]:
    """When each part of the key's upload was stored, by its number."""
    found: dict[int, str] = {}
    for upload in set(uploads(http, key)) - {besides}:
        reply = http("GET", f"/buckets/default/uploads/{upload}?key={quote(key)}")
        if reply.status == 200:
            found |= {part["number"]: part["created"] for part in json.loads(reply.body)["parts"]}
    return found


def is_stored(http: Http, key: str, file: Path) -> bool:
    """Whether the object has the file's bytes."""
    body = http("GET", f"/objects/{key}").body
    return hashlib.sha256(body).digest() == hashlib.sha256(file.read_bytes()).digest()


def test_an_upload_resumes_after_its_client_was_killed(cluster: LocalCluster, large: Path) -> None:
    http = Http(cluster.access())
    with partly_stored(put_command(cluster, large, "killed"), http, "killed", 6) as running:
        running.kill()
    before = part_times(http, "killed")
    assert 6 <= len(before) < PARTS
    assert http("HEAD", "/objects/killed").status == 404
    with partly_stored(put_command(cluster, large, "killed"), http, "killed", len(before) + 4) as again:
        now = part_times(http, "killed")
        out, err = again.communicate(timeout=TIMEOUT_S)
    assert {number: now[number] for number in before} == before  # none of them was sent again
    assert (again.returncode, err) == (0, "")
    (made,) = json.loads(out)["stored"]
    assert (made["size"], made["parts"]) == (SIZE, PARTS)
    assert made["resumed_parts"] >= len(before)
    assert is_stored(http, "killed", large)
    assert uploads(http, "killed") == []


def test_an_upload_survives_a_killed_api_process(cluster: LocalCluster, large: Path) -> None:
    http = Http(cluster.access())
    with partly_stored(put_command(cluster, large, "api"), http, "api", 4) as running:
        assert cluster.send_signal("api-1") is not None
        out, err = running.communicate(timeout=TIMEOUT_S)
    assert (running.returncode, err) == (0, "")
    (made,) = json.loads(out)["stored"]
    assert (made["size"], made["parts"], made["resumed_parts"]) == (SIZE, PARTS, 0)
    assert is_stored(http, "api", large)
    assert uploads(http, "api") == []


def test_an_interrupted_upload_is_kept_unless_resuming_is_disabled(
    cluster: LocalCluster, large: Path, tmp_path: Path
) -> None:
    http = Http(cluster.access())
    with partly_stored(put_command(cluster, large, "interrupted"), http, "interrupted", 3) as running:
        running.send_signal(signal.SIGINT)
        _, err = running.communicate(timeout=TIMEOUT_S)
    assert running.returncode == 130
    assert "parts are stored; run the same command again to continue" in err
    (upload,) = uploads(http, "interrupted")
    assert upload in cluster.run_command("uploads", "ls", "default", "--dir", str(cluster.folder)).stdout
    command = put_command(cluster, large, "interrupted", "--no-resume")
    with partly_stored(command, http, "interrupted", 1, besides=upload) as once:
        assert upload not in uploads(http, "interrupted")
        once.send_signal(signal.SIGINT)
        _, err = once.communicate(timeout=TIMEOUT_S)
    assert (once.returncode, err) == (130, "the upload was aborted\n")
    assert uploads(http, "interrupted") == []
    assert os.listdir(tmp_path / "state" / "trilith" / "uploads") == []
