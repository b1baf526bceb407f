"""Fills the disks of a cluster's chunk daemons, deletes objects, and writes again: for `test_full_chunk_disks`.

`python -P -m tests.probe.full_chunk_disks FOLDER objects|orphans|packs` runs in its own mount namespace,
with the disks on small file systems (tmpfs), and prints a `Report` as JSON.
"""

import os
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random

import msgspec

from chaos.harness.local_cluster import LocalCluster
from cluster.limits import CHUNK_BYTES, MIB
from tests.driver import Http
from tests.http_response import HttpResponse
from tests.long_timeouts import use_long_timeouts
from tests.polling import block_until
from tests.replicas import replicas_on

NOT_MOUNTED = 3
DISK_BYTES = 128 * MIB
NODES = 4
WRONG_MD5 = "AAAAAAAAAAAAAAAAAAAAAA=="


class Report(msgspec.Struct):
    """Statuses of requests, and seconds."""

    with_one_full: int = 0
    replicas_with_one_full: int = 0
    stored: int = 0
    refused_put: int = 0
    refused_put_s: float = 0.0
    refused_part: int = 0
    read: int = 0
    listed: int = 0
    copied: int = 0
    small: int = 0
    deleted: list[int] = []
    freed_s: float = 0.0
    failed_uploads: int = 0
    damaged: list[str] = []
    restarted: bool = False


class Disks:
    """The disks of the chunk daemons."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.folders = [cluster.folder / node.directory for node in cluster.config.chunkd]

    def mount(self) -> None:
        """Mount them, with the files of empty disks."""
        for folder in self.folders:
            prepared = folder.with_name(f"{folder.name}.prepared")
            shutil.copytree(folder, prepared)
            command = ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=700", "none", folder]
            subprocess.run(command, check=True)
            shutil.copytree(prepared, folder, dirs_exist_ok=True)

    def chunks(self) -> int:
        """The number of replicas."""
        return sum(len(replicas_on(folder)) for folder in self.folders)


def content(word: str) -> bytes:
    """About a chunk."""
    return word.encode() * (CHUNK_BYTES // len(word))


def put_chunk(http: Http, key: str, **headers: str) -> HttpResponse:
    return http("PUT", f"/objects/{key}", content(key), **headers)


def damaged(http: Http, words: dict[str, str]) -> list[str]:
    """The keys that do not have the content of their word."""
    return [key for key, word in words.items() if http("GET", f"/objects/{key}").body != content(word)]


def fill_with_objects(cluster: LocalCluster, disks: Disks) -> Report:
    """Objects take all space, and half of them are deleted."""
    http, report = Http(cluster.access()), Report()
    put = partial(put_chunk, http)

    def states() -> list[str]:
        return [node["state"] for node in cluster.status()["chunkds"]]

    ballast = disks.folders[0] / "ballast"
    with ballast.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, DISK_BYTES - 20 * MIB)
    block_until(lambda: states() == ["full", "ok", "ok", "ok"], logs=cluster.log_tails)
    report.with_one_full = put("one").status
    block_until(lambda: disks.chunks() == 3, logs=cluster.log_tails)
    report.replicas_with_one_full = len(replicas_on(disks.folders[0]))
    ballast.unlink()
    block_until(lambda: states() == ["ok"] * NODES, logs=cluster.log_tails)

    while put(f"key-{report.stored:04}").status == 201:
        report.stored += 1
    block_until(lambda: states().count("ok") < 2, logs=cluster.log_tails)
    began = time.monotonic()
    report.refused_put = put("more").status
    report.refused_put_s = time.monotonic() - began
    upload = http("POST", "/buckets/default/uploads?key=parts").json["upload_id"]
    report.refused_part = http("PUT", f"/buckets/default/uploads/{upload}/parts/1?key=parts", content("part")).status
    report.read = http("GET", "/objects/one").status
    report.listed = http("GET", "/objects?limit=10").status
    report.copied = http("PUT", "/objects/copy", b"", X_Copy_Source="default/one").status
    report.small = http("PUT", "/objects/small", b"small").status

    deleted = range(report.stored // 2)
    report.deleted = [http("DELETE", f"/objects/key-{number:04}").status for number in deleted]
    began = time.monotonic()
    block_until(lambda: put("again").status == 201, timeout_s=480, logs=cluster.log_tails)
    report.freed_s = time.monotonic() - began

    kept = ("one", "again", *(f"key-{number:04}" for number in range(len(deleted), report.stored)))
    report.damaged = damaged(http, {key: key for key in kept} | {"copy": "one"})
    return report


def fill_with_orphans(cluster: LocalCluster, _disks: Disks) -> Report:
    """Uploads that fail take all space. The cluster has no other garbage, which could free space instead."""
    http, report = Http(cluster.access()), Report()
    put = partial(put_chunk, http)
    block_until(lambda: put("one").status == 201, logs=cluster.log_tails)
    while (status := put(f"bad-{report.failed_uploads:04}", Content_MD5=WRONG_MD5).status) == 400:
        report.failed_uploads += 1
    report.refused_put = status
    began = time.monotonic()
    block_until(lambda: put("last").status == 201, timeout_s=480, logs=cluster.log_tails)
    report.freed_s = time.monotonic() - began
    report.damaged = damaged(http, {"one": "one", "last": "last"})
    return report


def fill_with_packs(cluster: LocalCluster, disks: Disks) -> Report:
    """Another program takes the last byte of each disk, and then three of four small objects are deleted."""
    http, report = Http(cluster.access()), Report()
    block_until(cluster.are_all_nodes_up, logs=cluster.log_tails)
    bodies = {f"key-{number}": Random(number).randbytes(200_000) for number in range(320)}
    report.stored = sum(http("PUT", f"/objects/{key}", body).status == 201 for key, body in bodies.items())
    for folder in disks.folders:
        with suppress(OSError):
            (folder / "ballast").write_bytes(bytes(DISK_BYTES))
        assert shutil.disk_usage(folder).free == 0
    report.refused_put = http("PUT", "/objects/more", bytes(5000)).status
    kept = list(bodies)[::4]
    report.deleted = [http("DELETE", f"/objects/{key}").status for key in bodies if key not in kept]
    block_until(lambda: all(shutil.disk_usage(one).free > 25 * MIB for one in disks.folders), logs=cluster.log_tails)
    block_until(lambda: http("PUT", "/objects/more", bytes(5000)).status == 201, logs=cluster.log_tails)
    report.damaged = [key for key in kept if http("GET", f"/objects/{key}").body != bodies[key]]
    assert "none corrupt" in cluster.run_command("check", str(cluster.folder), "--read", check=False).stdout
    return report


def main(folder: str, filling: str) -> None:
    """Run from the command line."""
    cluster = LocalCluster(Path(folder))
    cluster.run_command("init", folder, "--chunkds", str(NODES))
    cluster.set_limits(disk_reserve_bytes=16 * MIB, free_bytes_min=MIB, free_percent_min=0)
    use_long_timeouts(cluster.folder, horizon_full_s=4.0)
    disks = Disks(cluster)
    try:
        disks.mount()
    except subprocess.CalledProcessError:
        sys.exit(NOT_MOUNTED)
    with cluster:
        pids = {name: cluster.pid(name) for name in ("api-1", "steward-1", *(f"chunk-{n + 1}" for n in range(NODES)))}
        fillings = {"objects": fill_with_objects, "orphans": fill_with_orphans, "packs": fill_with_packs}
        report = fillings[filling](cluster, disks)
        report.restarted = any(cluster.pid(name) != pid for name, pid in pids.items())
    sys.stdout.write(msgspec.json.encode(report).decode())


if __name__ == "__main__":
    main(*sys.argv[1:])
