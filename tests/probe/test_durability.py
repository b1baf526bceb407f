"""Data is synced to disk before a PUT is acknowledged, and a PUT that is aborted stores nothing.

strace records the system calls of all daemons and members.
"""

import re
import shutil
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.harness.processes import Roles
from tests.patience import patient
from tests.probe.conftest import Http
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

CALLS = "trace=fsync,fdatasync,rename,renameat,renameat2"


@pytest.fixture(scope="module")
def traces(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of the traces, NAME.trace."""
    return tmp_path_factory.mktemp("traces")


@pytest.fixture(scope="module")
def roles(short_folder: Path, traces: Path) -> Iterator[Roles]:
    """A cluster whose members and daemons are traced from their start (-D: the role stays our own child)."""
    strace = shutil.which("strace")
    assert strace is not None, "this test needs strace: apt-get install strace"
    names = [f"{kind}-{n}" for kind in ("meta", "chunk") for n in (1, 2, 3)]
    options = ["-D", "-f", "--seccomp-bpf", "-ttt", "-T", "-y", "-e", CALLS]
    wrap = {name: [strace, *options, "-o", str(traces / f"{name}.trace")] for name in names}
    with Roles(patient(short_folder), wrap=wrap) as running:
        assert Http(running.access())("PUT", "/objects/first", b"x").status == 201
        yield running


def calls(trace: Path, begin: float, end: float) -> list[tuple[str, float]]:
    """(text, time of completion) of the successful calls that started and completed in the interval, in order."""
    started: dict[str, tuple[float, str]] = {}
    found: list[tuple[str, float]] = []
    for line in trace.read_text(errors="replace").splitlines():
        match = re.match(r"(\d+) +(\d+\.\d+) (.*)", line)
        if match is None:
            continue
        thread, at, text = match[1], float(match[2]), match[3]
        if text.endswith("<unfinished ...>"):
            started[thread] = (at, text)
            continue
        if "resumed>" in text and thread in started:
            at, head = started.pop(thread)
            text = head + text
        took = re.search(r"= 0 <(\d+\.\d+)>$", text)
        if took is not None and begin <= at and at + float(took[1]) <= end:
            found.append((text, at + float(took[1])))
    return sorted(found, key=lambda item: item[1])


def timed_put(http_to: Http, key: str, data: bytes) -> tuple[float, float]:
    """Store an object; the times of the request and of its response."""
    begin = time.time()
    assert http_to("PUT", f"/objects/{key}", data).status == 201
    return begin, time.time()


def synced_journals(traces: Path, begin: float, end: float) -> int:
    """The number of members that synced their journal in the interval."""
    return sum(
        any("sync" in text and "journal" in text for text, _ in calls(traces / f"meta-{n}.trace", begin, end))
        for n in (1, 2, 3)
    )


@pytest.mark.guarantee
def test_chunks_directories_and_journals_are_synced_before_the_response(traces: Path, http_to: Http) -> None:
    begin, end = timed_put(http_to, "large", random_bytes(1_000_000))
    stored = 0
    for n in (1, 2, 3):
        texts = [text for text, _ in calls(traces / f"chunk-{n}.trace", begin, end)]
        kinds = ["rename" if text.startswith("rename") else "sync" for text in texts]
        if "rename" in kinds:
            place = kinds.index("rename")
            file_synced = any("sync" in kind for kind in kinds[:place])
            directory_synced = "sync" in kinds[place + 1 :]
            stored += file_synced and directory_synced
    assert stored >= 2, "fewer than two daemons synced file, name and directory before the response"
    assert synced_journals(traces, begin, end) >= 2


@pytest.mark.guarantee
def test_a_small_object_is_synced_in_two_journals_before_the_response(traces: Path, http_to: Http) -> None:
    assert synced_journals(traces, *timed_put(http_to, "small", b"x" * 1000)) >= 2


@pytest.mark.guarantee
def test_an_aborted_upload_creates_no_object(roles: Roles, http_to: Http) -> None:
    access = roles.access()
    host, _, port = access.endpoint.removeprefix("http://").partition(":")
    for sent in (0, 1, 4097, 8 * 1024 * 1024, 9_000_000):
        with socket.create_connection((host, int(port))) as raw:
            head = (
                "PUT /objects/aborted HTTP/1.1\r\nHost: x\r\nContent-Length: 10000000\r\n"
                f"Authorization: Bearer {access.access_key}:{access.secret_key}\r\n\r\n"
            )
            raw.sendall(head.encode() + bytes(sent))
    assert http_to("GET", "/objects/aborted").status == 404
