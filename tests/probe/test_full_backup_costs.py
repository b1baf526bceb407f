"""What a full backup costs: time beside a download, bytes after a small change, and memory. `-s` shows the figures."""

import json
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from api.client.s3 import S3Client
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV, LocalCluster
from cluster.limits import KIB, MIB
from cluster.local.create import ClusterOptions
from tests.driver import TRILITH
from tests.long_timeouts import init_cluster

pytestmark = pytest.mark.probe

WRITERS = 16


def put(cluster, numbers, size, seed=""):
    def write(some):
        with S3Client(cluster.access()) as s3:
            for number in some:
                s3.send_bytes("PUT", f"/default/{number}", Random(f"{seed}{number}").randbytes(size), {}).body()

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, (numbers[start::WRITERS] for start in range(WRITERS))))


def back_up(folder, destination):
    """The run, and the peak of the command's memory without mapped files."""
    line = [*TRILITH, "backup", "add", destination, "--json", "--dir", folder]
    peak = 0
    with subprocess.Popen(line, stdout=subprocess.PIPE, env=os.environ | BACKUP_PASSWORD_ENV) as process:
        while process.poll() is None:
            if found := re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak = max(peak, int(found[1]) * KIB)
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.02)
        assert process.returncode == 0
        return json.load(process.stdout)["run"], peak


@pytest.mark.sample(f"100-{MIB}", rest="bench")
@pytest.mark.parametrize(("count", "size"), [(100, MIB), (200, 5 * MIB), (3000, 64 * KIB)])
def test_a_second_run_sends_little_more_than_the_change(folder, count, size):
    destination = folder.parent / "backup"
    with LocalCluster(init_cluster(folder, ClusterOptions(members=1, chunkds=1))) as cluster:
        put(cluster, range(count), size)
        began = time.monotonic()
        back_up(folder, destination)
        saved = time.monotonic()
        cluster.run_command("sync", "s3://default", str(folder.parent / "copy"), "--dir", str(folder))
        times = f"backup {saved - began:.1f} s, download {time.monotonic() - saved:.1f} s"
        put(cluster, range(0, count, 100), size, "changed")
        share = back_up(folder, destination)[0]["sent_bytes"] / (count * size)
    sys.stdout.write(f"{count} objects of {size} bytes: {times}; the second run sent {share:.2%}\n")
    assert 0.01 < share < 0.02


@pytest.mark.bench
def test_memory_does_not_grow_with_the_number_of_objects(folder):
    peaks = []
    with LocalCluster(init_cluster(folder, ClusterOptions(members=1, chunkds=1))) as cluster:
        for numbers in (range(10_000), range(10_000, 100_000)):
            put(cluster, numbers, 5000)
            run, peak = back_up(folder, folder.parent / f"backup-{numbers.stop}")
            assert run["sent_chunks"] == numbers.stop
            peaks.append(peak // MIB)
    sys.stdout.write(f"peak memory at 10,000 and 100,000 objects: {peaks} MiB\n")
    assert peaks[1] < 1.25 * peaks[0]
