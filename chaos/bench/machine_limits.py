"""Measures the hardware limits of this machine, so that benchmark results from the same run can be compared with
them."""

import hashlib
import os
import platform
import socket
import statistics
import sys
import sysconfig
import tempfile
import threading
import time
import timeit
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
from blake3 import blake3

from cluster.limits import KIB, MIB

SYNC_PAUSE_S = 0.01
"""The pause between the writes of `measure_slowest_sync_s`. It is long enough to add little load, and short enough to
miss little of a stall."""


class MachineLimits(msgspec.Struct, kw_only=True):
    """The measured hardware limits of the machine, in milliseconds and MB/s (10^6 bytes)."""

    cores: int
    fdatasync_4k_p50_ms: float
    fdatasync_4k_p99_ms: float
    memory_copy_mb_s: float
    md5_mb_s: float
    sha256_mb_s: float
    blake3_mb_s: float
    three_synced_writers_mb_s: float
    loopback_mb_s: float
    loopback_round_trips_per_s: float


def describe_python() -> str:
    """Describe the Python interpreter that runs the cluster, and whether it reports profile-guided optimization.

    Debian's Python does not report its optimization.
    """
    is_optimized = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    reports = "reports" if is_optimized else "does not report"
    return f"Python {platform.python_version()} in {sys.base_prefix}, which {reports} profile-guided optimization"


def measure_machine_limits(folder: Path) -> MachineLimits:
    """Measure the machine's hardware limits, with temporary files in `folder`. Takes about ten seconds."""
    with tempfile.TemporaryDirectory(dir=folder, prefix=".machine-") as name:
        syncs = _measure_fdatasync_times(Path(name, "journal"))
        writers = _measure_three_writers_mb_s(Path(name))
    data = os.urandom(64 * MIB)
    target = bytearray(len(data))
    return MachineLimits(
        cores=os.cpu_count() or 1,
        fdatasync_4k_p50_ms=round(syncs[len(syncs) // 2] * 1e3, 3),
        fdatasync_4k_p99_ms=round(syncs[len(syncs) * 99 // 100] * 1e3, 3),
        memory_copy_mb_s=_measure_mb_s(lambda: target.__setitem__(slice(None), data), len(data)),
        md5_mb_s=_measure_mb_s(lambda: hashlib.md5(data, usedforsecurity=False), len(data)),
        sha256_mb_s=_measure_mb_s(lambda: hashlib.sha256(data), len(data)),
        blake3_mb_s=_measure_mb_s(lambda: blake3(data), len(data)),
        three_synced_writers_mb_s=round(writers, 1),
        loopback_mb_s=round(loopback_exchanges_per_s(8 * MIB, count=128) * 8 * MIB / 1e6, 1),
        loopback_round_trips_per_s=round(loopback_exchanges_per_s(4 * KIB, count=10_000), 1),
    )


def measure_slowest_sync_s(folder: Path, stop: threading.Event) -> float:
    """Repeatedly write and sync 4 KiB in `folder` until `stop` is set, and return the longest time that this took.

    Writes at least once.
    """
    slowest_s = 0.0
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        while True:
            began = time.perf_counter()
            os.pwrite(file.fileno(), bytes(4 * KIB), 0)
            os.fdatasync(file.fileno())
            slowest_s = max(slowest_s, time.perf_counter() - began)
            if stop.wait(SYNC_PAUSE_S):
                return slowest_s


def loopback_exchanges_per_s(size: int, *, count: int) -> float:
    """Measure the round trips per second between two threads over loopback TCP.

    Each request has one byte, each response has `size` bytes, and only one request is in flight.
    """
    response, buffer = os.urandom(size), memoryview(bytearray(min(size, MIB)))

    def serve(server: socket.socket) -> None:
        with server:
            while server.recv(1):
                server.sendall(response)

    with (
        ThreadPoolExecutor(1) as pool,
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
    ):
        server, _ = listener.accept()
        for end in (client, server):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        pool.submit(serve, server)
        began = time.perf_counter()
        for _ in range(count):
            client.sendall(b"?")
            left = size
            while left:
                if not (received := client.recv_into(buffer)):
                    raise ConnectionError("the loopback connection was closed before the response was complete")
                left -= received
        return count / (time.perf_counter() - began)


def _measure_mb_s(work: Callable[[], object], size: int) -> float:
    work()
    return round(size / statistics.median(timeit.repeat(work, number=1, repeat=3)) / 1e6, 1)


def _measure_fdatasync_times(file: Path) -> list[float]:
    """Append 4 KiB to a file 300 times, and return the sorted durations in seconds of the fdatasync after each
    append."""
    times = []
    descriptor = os.open(file, os.O_CREAT | os.O_WRONLY)
    try:
        for index in range(300):
            os.pwrite(descriptor, b"x" * 4096, index * 4096)
            began = time.perf_counter()
            os.fdatasync(descriptor)
            times.append(time.perf_counter() - began)
    finally:
        os.close(descriptor)
    return sorted(times)


def _measure_three_writers_mb_s(folder: Path) -> float:
    """Measure the write rate with three replicas, in MB/s of content.

    Three threads each write the same 256 MiB, as fsynced files of 8 MiB.
    """
    content = os.urandom(8 * MIB)
    files = 32

    def write(writer: int) -> None:
        for index in range(files):
            descriptor = os.open(folder / f"{writer}-{index}", os.O_CREAT | os.O_WRONLY)
            os.write(descriptor, content)
            os.fsync(descriptor)
            os.close(descriptor)

    began = time.perf_counter()
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(write, range(3)))
    return files * len(content) / (time.perf_counter() - began) / 1e6
