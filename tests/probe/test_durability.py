"""Data is synced to disk before a PUT is acknowledged, and a PUT that is aborted stores nothing.

strace records the system calls of all daemons and members.
"""

import re
import shutil
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest

from chaos.harness.processes import ClusterProcesses
from chunkd.protocol.chunk_format import compute_id_and_hashes
from tests.driver import Http
from tests.long_timeouts import init_cluster
from tests.replicas import Place, Replica
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

CALLS = "trace=fsync,fdatasync,rename,renameat,renameat2,pwrite64,pwritev,pwritev2"


@pytest.fixture(scope="module")
def traces(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The folder of the traces, NAME.trace."""
    return tmp_path_factory.mktemp("traces")


@pytest.fixture(scope="module")
def roles(short_folder: Path, traces: Path) -> Iterator[ClusterProcesses]:
    """A cluster whose members and daemons are traced from their start (-D: the role stays our own child)."""
    strace = shutil.which("strace")
    assert strace is not None, "this test needs strace: apt-get install strace"
    names = [f"{kind}-{n}" for kind in ("meta", "chunk") for n in (1, 2, 3)]
    options = ["-D", "-f", "--seccomp-bpf", "-ttt", "-T", "-y", "-s", "0", "-e", CALLS]
    wrap = {name: [strace, *options, "-o", str(traces / f"{name}.trace")] for name in names}
    with ClusterProcesses(init_cluster(short_folder), wrap=wrap) as running:
        assert Http(running.access())("PUT", "/objects/first", b"x").status == 201
        yield running


class Call(NamedTuple):
    text: str
    began: float
    ended: float


def calls(trace: Path, begin: float, end: float) -> list[Call]:
    """The successful calls that started and completed in the interval, in order."""
    started: dict[str, tuple[float, str]] = {}
    found: list[Call] = []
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
        took = re.search(r"= \d+ <(\d+\.\d+)>$", text)
        if took is not None and begin <= at and at + float(took[1]) <= end:
            found.append(Call(text, at, at + float(took[1])))
    return sorted(found, key=lambda call: call.ended)


def is_sync(call: Call, part_of_path: str) -> bool:
    return call.text.startswith(("fsync(", "fdatasync(")) and part_of_path in call.text


def is_record_synced(place: Place, done: list[Call]) -> bool:
    """Whether these calls have written a record, and begun a sync of its pack afterwards, and synced the folder."""
    for write in done:
        found = re.match(r"pwrite.*, (\d+)(\)| <unfinished).*= (\d+) <", write.text)
        if found and place.path.name in write.text and 0 < place.offset + place.length - int(found[1]) <= int(found[3]):
            is_synced = any(is_sync(call, place.path.name) and call.began > write.ended for call in done)
            return is_synced and any(is_sync(call, f"{place.path.parent}>") for call in done)
    return False


def timed_put(http_to: Http, key: str, data: bytes) -> tuple[float, float]:
    """Store an object; the times of the request and of its response."""
    begin = time.time()
    assert http_to("PUT", f"/objects/{key}", data).status == 201
    return begin, time.time()


def synced_journals(traces: Path, begin: float, end: float) -> int:
    """The number of members that synced their journal in the interval."""
    return sum(
        any(is_sync(call, "journal") for call in calls(traces / f"meta-{n}.trace", begin, end)) for n in (1, 2, 3)
    )


@pytest.mark.guarantee
def test_chunks_directories_and_journals_are_synced_before_the_response(traces: Path, http_to: Http) -> None:
    begin, end = timed_put(http_to, "large", random_bytes(1_000_000))
    stored = 0
    for n in (1, 2, 3):
        texts = [
            call.text for call in calls(traces / f"chunk-{n}.trace", begin, end) if not call.text.startswith("pwrite")
        ]
        kinds = ["rename" if text.startswith("rename") else "sync" for text in texts]
        if "rename" in kinds:
            place = kinds.index("rename")
            file_synced = any("sync" in kind for kind in kinds[:place])
            directory_synced = "sync" in kinds[place + 1 :]
            stored += file_synced and directory_synced
    assert stored >= 2, "fewer than two daemons synced file, name and directory before the response"
    assert synced_journals(traces, begin, end) >= 2


@pytest.mark.guarantee
def test_packed_chunks_of_concurrent_clients_are_each_synced_before_the_response(roles, traces, http_to):
    bodies = [random_bytes(5000 + 4000 * number) for number in range(48)]
    with ThreadPoolExecutor(16) as pool:
        times = list(pool.map(lambda body: timed_put(http_to, f"packed-{len(body)}", body), bodies))
    traced = {node.name: calls(traces / f"{node.name}.trace", 0, time.time()) for node in roles.config.chunkd}
    for body, (_, end) in zip(bodies, times, strict=True):
        stored = 0
        for name, done in traced.items():
            if (replica := Replica(roles.folder / name, compute_id_and_hashes(body)[0].hex())).exists():
                stored += is_record_synced(replica.locate(), [call for call in done if call.ended <= end])
        assert stored >= 2, f"fewer than two daemons synced the record of {len(body)} bytes before the response"


@pytest.mark.guarantee
def test_a_small_object_is_synced_in_two_journals_before_the_response(traces: Path, http_to: Http) -> None:
    assert synced_journals(traces, *timed_put(http_to, "small", b"x" * 1000)) >= 2


@pytest.mark.guarantee
def test_an_aborted_upload_creates_no_object(roles: ClusterProcesses, http_to: Http) -> None:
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
