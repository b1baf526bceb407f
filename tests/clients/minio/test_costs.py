"""What `trilith server` with one folder costs beside MinIO. `pytest -s` shows the figures."""

import re
import sys
import time
from collections import Counter
from pathlib import Path
from statistics import median

import pytest

from chaos.harness.processes import proportional_memory_bytes
from cluster.limits import MIB
from tests.clients.environments import program
from tests.clients.minio.servers import responds, running
from tests.polling import block_until

pytestmark = [pytest.mark.clients, pytest.mark.bench]

_MAPPING = re.compile(r"^\w+-\w+ \S+ (\w+) \S+ \d+ +(/[^\n]*).*?^Rss: +(\d+).*?^Anonymous: +(\d+)", re.M | re.S)


def memory_mib(pid):
    """Of a process and its children. Mapped files count in full, also if other programs map them too."""
    pids, files = [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())], Counter()
    for one in pids:
        for offset, file, resident, anonymous in _MAPPING.findall(Path(f"/proc/{one}/smaps").read_text()):
            files[file, offset] = max(files[file, offset], (int(resident) - int(anonymous)) * 1024)
    return (files.total() + sum(proportional_memory_bytes(one) for one in pids)) / MIB


def first_start(command):
    began = time.monotonic()
    with running(command, {"MINIO_BROWSER": "on"}) as (_, pid, console):
        seconds = time.monotonic() - began
        block_until(lambda: responds(console, "/console/"))  # MinIO is healthy before it has started its console
        return seconds, memory_mib(pid)


def test_a_new_server_takes_at_most_30_percent_more_memory_than_minio():
    memory = {}
    for name, command in (("MinIO", [program("minio")]), ("Trilith", [sys.executable, "-m", "trilith"])):
        seconds, memory[name] = map(median, zip(*(first_start(command) for _ in range(5)), strict=True))
        sys.stdout.write(f"{name}: ready after {seconds:.2f} s, with {memory[name]:.0f} MiB\n")
    assert memory["Trilith"] <= 1.3 * memory["MinIO"], memory
