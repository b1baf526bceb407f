"""What a takeover and the switch of `import s3 --follow` cost. `pytest -s` shows the figures.

TRILITH_SMALL_OBJECTS and TRILITH_LARGE_OBJECTS set the numbers of objects. With TRILITH_MINIO_VOLUMES, the filled
volumes stay in that folder for later runs.

The time of a takeover includes the scan of MinIO's files and the server's second start, but not the start of an empty
server. Its memory is the sum of the peaks of all processes. Large objects are taken over faster than a client can
upload them, because a takeover computes no SHA-256.
"""

import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from timeit import timeit

import pytest

from chaos.bench.minio.workloads import WORKLOADS, compile_go_client
from chaos.harness.processes import proportional_memory_bytes
from cluster.limits import MIB
from tests.clients.environments import program
from tests.driver import TRILITH
from tests.migration.filling import put
from tests.migration.importing import following
from tests.migration.stores import ROOT, VARIABLES, Service
from tests.procfs import children_of
from tests.seeded import random_bytes

pytestmark = [pytest.mark.clients, pytest.mark.bench]

COUNTS = {
    "put-small": int(os.environ.get("TRILITH_SMALL_OBJECTS", "1000")),
    "put-large": int(os.environ.get("TRILITH_LARGE_OBJECTS", "16")),
}
KEYS = {"AWS_ACCESS_KEY_ID": ROOT[0], "AWS_SECRET_ACCESS_KEY": ROOT[1]}
LAST_CHANGES = 100


def show(text):
    print(text, flush=True)  # noqa: T201 - the figures are the result


def path_of(number):
    return f"/data/{number}"  # one folder, which is the slowest for MinIO to list


def filled_volume(parent, name):
    """The folder of a stopped MinIO with the objects of a workload, and without a cluster."""
    folder, noise = parent / f"{name}-{COUNTS[name]}", random_bytes(WORKLOADS[name].size)
    if not (filled := folder.with_suffix(".filled")).exists():
        shutil.rmtree(folder, ignore_errors=True)
        with Service([program("minio")], [folder], VARIABLES) as minio, ThreadPoolExecutor(4) as threads:
            put(minio.ready(), "/data")
            list(threads.map(lambda n: put(minio.store, path_of(n), n.to_bytes(8) + noise[8:]), range(COUNTS[name])))
        filled.touch()
    shutil.rmtree(folder / ".trilith", ignore_errors=True)
    return folder


def family(pid):
    return [pid, *(each for child in children_of(pid) for each in family(child))]


def cpu_s(pid):
    """Of a process and all its descendants, also those that have ended."""
    rows = (Path(f"/proc/{one}/stat").read_text().rpartition(")")[2].split() for one in family(pid))
    return sum(int(ticks) for row in rows for ticks in row[11:15]) / os.sysconf("SC_CLK_TCK")


def start_of(server):
    """The seconds, CPU seconds and peak of memory until a server is ready."""
    began, peak = time.monotonic(), 0
    while not server.store.serves():
        assert server.process.poll() is None, server.said
        with suppress(OSError):  # a process has ended
            peak = max(peak, sum(map(proportional_memory_bytes, family(server.process.pid))))
        time.sleep(min(1, 0.1 + (time.monotonic() - began) / 50))  # each sample takes CPU time from the server
    return time.monotonic() - began, cpu_s(server.process.pid), peak


def put_by_clients(client, server, workload, seconds):
    """The objects per second, and the CPU seconds of server and clients for one object."""
    before_s = cpu_s(server.process.pid) + sum(os.times()[2:4])
    line = [client, f"-endpoint={server.store.url}", "-prefix=put", f"-duration={seconds:f}s"]
    line += [f"-{flag}={value}" for flag, value in vars(workload).items() if flag != "title"]
    count, took_s = map(float, subprocess.check_output(line, env=KEYS, input=b"\n").split())
    return count / took_s, (cpu_s(server.process.pid) + sum(os.times()[2:4]) - before_s) / count


def measure_switch(folder, server, state):
    """The cluster of the takeover follows MinIO, which runs on its files again. The takeover saves the first copy."""
    with (
        Service([program("minio")], [folder], VARIABLES) as minio,
        following(folder, minio.ready().url, state) as await_equal,
    ):
        first_s = timeit(await_equal, number=1)
        paths = [path_of(COUNTS["put-small"] * step // LAST_CHANGES) for step in range(LAST_CHANGES)]
        bodies = {path: minio.store.must("GET", path).body[::-1] for path in paths}
        for path, body in bodies.items():
            put(minio.store, path, body)
        switch_s = timeit(await_equal, number=1)
    assert all(server.store.must("GET", path).body == body for path, body in bodies.items())
    show(f"--follow: first equal after {first_s:.1f} s; the switch after {LAST_CHANGES} changes takes {switch_s:.1f} s")


@pytest.mark.parametrize("name", COUNTS)
def test_a_takeover_beside_clients_that_put_the_same(name, tmp_path):
    program("go")
    workload, count, client = WORKLOADS[name], COUNTS[name], compile_go_client(tmp_path)
    folder = filled_volume(Path(os.environ.get("TRILITH_MINIO_VOLUMES", tmp_path)), name)
    with Service(TRILITH, [folder], VARIABLES) as server:
        took_s, used_s, peak = start_of(server)
        show(
            f"\n{count:,} objects: ready after {took_s:.1f} s and {used_s:.1f} CPU s, with {peak / MIB:.0f} MiB at most"
        )
        assert len(server.store.must("GET", path_of(count - 1)).body) == workload.size
        if name == "put-small":
            measure_switch(folder, server, tmp_path)
    shutil.rmtree(folder / ".trilith")
    with Service(TRILITH, [tmp_path / "empty"], VARIABLES) as server:
        start_s, start_cpu_s, _ = start_of(server)
        per_s, each_s = put_by_clients(client, server, workload, took_s - start_s)
    took_s, used_s = took_s - start_s, used_s - start_cpu_s
    show(f"takeover, less an empty start: {count / took_s:.1f}/s, {1000 * used_s / count:.2f} CPU ms each")
    show(f"{workload.title} by {workload.clients} clients: {per_s:.1f}/s, {1000 * each_s:.2f} CPU ms each")
