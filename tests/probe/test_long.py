"""Tests of memory use on real starts: a large body, in the soak the largest of one request, and many slow uploads."""

import socket
import time

import pytest

from chaos.harness.processes import ClusterProcesses
from cluster.limits import GIB, MIB
from tests.load import load_in_threads
from tests.seeded import random_bytes

pytestmark = [pytest.mark.probe, pytest.mark.long, pytest.mark.real_starts]


@pytest.mark.parametrize("size", [512 * MIB, pytest.param(5 * GIB, marks=pytest.mark.soak)])
def test_a_large_body_uses_less_than_100_mib_of_memory(roles: ClusterProcesses, size: int) -> None:
    access = roles.access()
    host, _, port = access.endpoint.removeprefix("http://").partition(":")
    piece = bytearray(random_bytes(1024 * 1024))
    baseline = roles.resident_bytes("api-1")
    sizes = []
    with (
        load_in_threads(lambda _: sizes.append(roles.resident_bytes("api-1")), pause_s=0.2),
        socket.create_connection((host, int(port)), timeout=300) as raw,
    ):
        head = (
            f"PUT /objects/huge HTTP/1.1\r\nHost: x\r\nContent-Length: {size}\r\n"
            f"Authorization: Bearer {access.access_key}:{access.secret_key}\r\n\r\n"
        )
        raw.sendall(head.encode())
        for number in range(size // len(piece)):
            piece[:8] = number.to_bytes(8)
            raw.sendall(piece)
        answer = raw.recv(65536)
    worst = max(sizes)
    assert answer.startswith(b"HTTP/1.1 20"), answer
    assert worst - baseline < 100 * 1024 * 1024, f"grew by {(worst - baseline) / 1e6:.0f} MB"


def test_64_slow_uploads_use_less_than_320_mib_of_memory(roles: ClusterProcesses) -> None:
    access = roles.access()
    host, _, port = access.endpoint.removeprefix("http://").partition(":")
    baseline = roles.resident_bytes("api-1")
    head = (
        "PUT /objects/slow HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000000\r\n"
        f"Authorization: Bearer {access.access_key}:{access.secret_key}\r\n\r\n"
    ).encode()
    raws = [socket.create_connection((host, int(port)), timeout=30) for _ in range(64)]
    try:
        for raw in raws:
            raw.sendall(head + bytes(100_000))
        deadline = time.monotonic() + 10
        while time.monotonic() < deadline:
            for raw in raws:
                raw.settimeout(0.05)
                try:
                    raw.send(bytes(100_000))
                except TimeoutError, OSError:
                    continue
        assert roles.resident_bytes("api-1") - baseline < 320 * 1024 * 1024
    finally:
        for raw in raws:
            raw.close()
