"""How a file is divided into parts, and the threads that send them."""

import hashlib
import json
import os
import signal
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.client.progress import ProgressMeter
from cluster.errors import Corrupt, Refused
from cluster.limits import GIB, MIB, UPLOAD_PARTS_MAX
from tests.api.client.http_script import Script, Seen, Step, answering, error, scripted
from tests.polling import TIMEOUT_S
from trilith._client.names import Name
from trilith._client.parts import (
    PART_BYTES,
    PART_BYTES_MAX,
    PART_BYTES_MIN,
    PartUploader,
    Upload,
    choose_part_size,
    split_into_parts,
)
from trilith._client.settings import ConnectionSettings
from trilith._protocol.schema import PartEntry

X = Name("box", "a/b ü")
DATA = b"first one" + b"second 1!" + b"last"


@given(st.integers(1, 10**6), st.integers(1, 10**4))
def test_the_parts_cover_the_whole_file(size: int, part_bytes: int) -> None:
    part_bytes = max(part_bytes, -(-size // 1000))
    cut = split_into_parts(size, part_bytes)
    assert [piece.number for piece in cut] == list(range(1, len(cut) + 1))
    assert [piece.offset for piece in cut] == [part_bytes * number for number in range(len(cut))]
    assert all(piece.size == part_bytes for piece in cut[:-1])
    assert 0 < cut[-1].size <= part_bytes
    assert sum(piece.size for piece in cut) == size


@given(st.integers(64 * MIB, 5 * 1024 * GIB))
def test_the_part_size_keeps_the_number_of_parts_within_the_limit(size: int) -> None:
    part_bytes = choose_part_size(size, None)
    assert PART_BYTES <= part_bytes <= PART_BYTES_MAX
    assert -(-size // part_bytes) <= UPLOAD_PARTS_MAX
    least = max(PART_BYTES_MIN, -(-size // UPLOAD_PARTS_MAX))
    assert choose_part_size(size, least) == least
    for asked in (0, least - 1, PART_BYTES_MAX + 1):
        with pytest.raises(Refused, match="not possible"):
            choose_part_size(size, asked)


def part(data: bytes, number: int = 1, other: dict[str, object] | None = None) -> bytes:
    """A stored part as the server describes it."""
    facts = {"number": number, "size": len(data), "etag": hashlib.md5(data).hexdigest()}
    facts |= {"sha256": hashlib.sha256(data).hexdigest(), **(other or {})}
    return json.dumps(facts).encode()


class CountingMeter(ProgressMeter):
    """Counts the bytes of the progress bar."""

    def __init__(self) -> None:
        super().__init__(None)
        self.bytes = 0

    def add(self, count: int) -> None:
        """Add bytes, or subtract them before a retry."""
        self.bytes += count


@pytest.fixture
def opened(tmp_path: Path) -> Iterator[BinaryIO]:
    """A file of DATA."""
    (tmp_path / "file").write_bytes(DATA)
    with (tmp_path / "file").open("rb") as file:
        yield file


def sender(script: Script, opened: BinaryIO, meter: ProgressMeter, *there: PartEntry) -> PartUploader:
    """Sends DATA in parts of nine bytes, except the parts `there`, which the server has."""
    upload = Upload(X, "cafe", 9, {entry.number: entry for entry in there})
    return PartUploader(ConnectionSettings(script.endpoint, "AK", "SK"), opened.fileno(), upload, meter)


def test_only_missing_parts_are_sent(opened: BinaryIO) -> None:
    there = PartEntry(2, 9, hashlib.md5(DATA[9:18]).hexdigest())
    with scripted(answering(200, part(DATA[:9])), answering(200, part(DATA[18:], 3))) as script:
        meter = CountingMeter()
        sending = sender(script, opened, meter, there)
        sending.run(split_into_parts(len(DATA), 9), 1)
    assert [(seen.target, seen.body) for seen in script.seen] == [
        ("/buckets/box/uploads/cafe/parts/1?key=a%2Fb%20%C3%BC", DATA[:9]),
        ("/buckets/box/uploads/cafe/parts/3?key=a%2Fb%20%C3%BC", DATA[18:]),
    ]
    assert (sending.etags[2], len(sending.etags), sending.resumed) == (there.etag, 3, 1)
    assert meter.bytes == len(DATA)


def test_bytes_of_a_retry_are_counted_once(opened: BinaryIO) -> None:
    other = PartEntry(1, 9, hashlib.md5(b"different").hexdigest())
    busy = answering(503, error("SlowDown"), headers="Retry-After: 0\r\n")
    with scripted(busy, answering(200, part(DATA[:9]))) as script:
        meter = CountingMeter()
        sending = sender(script, opened, meter, other)
        sending.run(split_into_parts(len(DATA), 9)[:1], 1)
    assert [seen.body for seen in script.seen] == [DATA[:9]] * 2
    assert (meter.bytes, sending.resumed) == (9, 0)


@pytest.mark.parametrize("wrong", [{"etag": "0" * 32}, {"sha256": "0" * 64}, {"size": 8}])
def test_a_part_that_is_stored_with_other_bytes_is_an_error(opened: BinaryIO, wrong: dict[str, object]) -> None:
    with scripted(answering(200, part(DATA[:9], other=wrong))) as script:
        sending = sender(script, opened, ProgressMeter(None))
        with pytest.raises(Corrupt, match="part 1 of box/a/b"):
            sending.run(split_into_parts(len(DATA), 9)[:1], 1)
    assert sending.etags == {}


@pytest.mark.parametrize("jobs", [1, 2, 3])
def test_a_failed_part_stops_all_threads(opened: BinaryIO, jobs: int) -> None:
    before = set(threading.enumerate())  # other threads of this process may end meanwhile
    with scripted(answering(403, error("AccessDenied"))) as script:  # the server accepts only this request
        sending = sender(script, opened, ProgressMeter(None))
        with pytest.raises(Refused) as refused:
            sending.run(split_into_parts(len(DATA), 9), jobs)
    assert refused.value.code == "AccessDenied"
    assert sending.etags == {}
    assert set(threading.enumerate()) <= before


def interrupting(sock: socket.socket, seen: Seen) -> None:
    """Interrupt the client during its request, and never respond."""
    os.kill(os.getpid(), signal.SIGINT)
    while sock.recv(65536):
        pass


def test_an_interrupt_ends_threads_that_wait_for_a_response(opened: BinaryIO) -> None:
    before = set(threading.enumerate())
    steps: list[Step] = [answering(200, part(DATA[:9])), interrupting]
    with scripted(*steps) as script:
        sending = sender(script, opened, ProgressMeter(None))
        with pytest.raises(KeyboardInterrupt):
            sending.run(split_into_parts(len(DATA), 9), 1)
        assert list(sending.etags) == [1]
    assert set(threading.enumerate()) <= before


def test_an_interrupt_while_the_threads_start_ends_those_that_run(opened: BinaryIO, monkeypatch) -> None:
    submit, arrived, closed = ThreadPoolExecutor.submit, threading.Event(), threading.Event()

    def waiting(sock: socket.socket, seen: Seen) -> None:
        arrived.set()
        while sock.recv(65536):
            pass
        closed.set()

    def submit_and_interrupt(pool, work):
        submit(pool, work)
        assert arrived.wait(TIMEOUT_S)
        raise KeyboardInterrupt

    monkeypatch.setattr(ThreadPoolExecutor, "submit", submit_and_interrupt)
    with scripted(waiting) as script:
        sending = sender(script, opened, ProgressMeter(None))
        with pytest.raises(KeyboardInterrupt):
            sending.run(split_into_parts(len(DATA), 9), 2)
        assert closed.wait(TIMEOUT_S)
    assert sending._stopping.is_set()
