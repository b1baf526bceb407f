"""`trilith check` names exactly what differs between objects, replicas and disks, and is silent under load."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

from chaos.harness.processes import ClusterProcesses
from cluster.config import FILE_NAME, dump
from cluster.exit_codes import CommandExit
from tests.driver import Http, trilith
from tests.load import load_in_threads
from tests.polling import block_until
from tests.replicas import Replica, replicas_below
from tests.seeded import random_bytes
from trilith._client.http import HttpClient, decode

pytestmark = pytest.mark.simulated

HORIZON_S = 2.0
ORPHAN = "ab" * 32
NOT_READ = "the stored bytes were not verified; use --read to verify them"


@contextmanager
def running(folder: Path) -> Iterator[ClusterProcesses]:
    """A cluster that collects garbage after seconds."""
    roles = ClusterProcesses(folder)
    timings = msgspec.structs.replace(roles.config.timings, horizon_s=HORIZON_S, trash_s=0.0)
    (folder / FILE_NAME).write_text(dump(msgspec.structs.replace(roles.config, timings=timings)))
    with roles:
        yield roles


def check(folder: Path, *options: str) -> Any:
    return trilith("check", folder, *options, code=None)


def chunk_files(folder: Path) -> dict[str, list[Replica]]:
    """The replicas of each chunk, by daemon."""
    files: dict[str, list[Replica]] = {}
    for replica in replicas_below(folder):
        files.setdefault(replica.name, []).append(replica)
    return files


def chunkds(roles: ClusterProcesses) -> list[dict[str, Any]]:
    """The chunk daemons in the status."""
    with HttpClient(roles.access(operator=True)) as client:
        return list(decode(client.call("GET", "/status"), dict[str, Any])["chunkds"])


@pytest.mark.parametrize("is_packed", [True, False])
def test_each_difference_is_named_and_only_lost_objects_are_deleted(folder: Path, is_packed: bool) -> None:
    with running(folder) as roles:
        roles.stop("steward-1")  # it would restore replicas before they are named
        http = Http(roles.access())
        chunk: dict[str, str] = {}
        for key in ("whole", "corrupt", "missing", "lost"):  # a pack can lose only its last records
            before = chunk_files(folder)
            size = 20_000 if is_packed else 300_000
            assert http("PUT", f"/objects/{key}", random_bytes(size)).status == 201
            block_until(lambda before=before: len(new := chunk_files(folder).keys() - before.keys()) == 1 and new)
            (chunk[key],) = chunk_files(folder).keys() - before.keys()
            block_until(lambda key=key: len(chunk_files(folder)[chunk[key]]) == 3)
        assert http("PUT", "/objects/whole-too", http("GET", "/objects/whole").body).status == 201
        block_until(lambda: all(len(files) == 3 for files in chunk_files(folder).values()))
        healthy = check(folder)
        assert (healthy.returncode, healthy.stdout, healthy.stderr) == (
            0,
            f"{NOT_READ}\n4 chunks: no differences\n",
            "",
        )

        files = chunk_files(folder)
        for replica in (*files[chunk["lost"]], files[chunk["missing"]][0]):
            assert replica.locate().is_packed == is_packed
            replica.cut_off()
        files[chunk["corrupt"]][1].flip(0)
        added = folder / "chunk-3/space-1/ab" / ORPHAN
        added.write_bytes(bytes(5000))
        os.utime(added, (0, 0))
        block_until(lambda: http("GET", "/objects/corrupt").status == 200 and chunkds(roles)[1]["bad"])
        block_until(lambda: ORPHAN in check(folder).stdout)  # its age counts from the daemon's start

        found = check(folder)
        assert found.returncode == CommandExit.INCOMPLETE, found
        assert found.stdout.splitlines() == [
            f"default/corrupt version null: chunk {chunk['corrupt']} has 2 of 3 replicas: corrupt on chunk-2",
            f"default/lost version null: chunk {chunk['lost']} lost: missing on chunk-1, chunk-2, chunk-3",
            f"default/missing version null: chunk {chunk['missing']} has 2 of 3 replicas: missing on chunk-1",
            f"chunk-3: 1 orphan with 4.9 KiB that should have been deleted: {ORPHAN}",
            NOT_READ,
            "4 chunks: 1 lost, 2 with too few replicas, 1 orphan; 3 objects and uploads are affected",
        ]

        added.unlink()
        repaired = check(folder, "--repair")
        assert repaired.returncode == CommandExit.INCOMPLETE, repaired
        assert repaired.stdout.splitlines()[1:] == [NOT_READ, "4 chunks: 1 lost; 1 object or upload is affected"]
        assert "2 replicas were created" in repaired.stderr
        refused = check(folder, "--delete-lost")
        assert refused.returncode == CommandExit.REFUSED
        assert "NotConfirmed: nothing was deleted; --yes skips this confirmation" in refused.stderr
        roles.kill("chunk-1")
        down = check(folder, "--delete-lost", "--yes")
        assert down.returncode == CommandExit.INCOMPLETE
        assert "chunk-1 did not respond" in down.stderr
        assert http("HEAD", "/objects/lost").status == 200
        roles.start("chunk-1")

        deleted = check(folder, "--delete-lost", "--yes")
        assert deleted.stdout.splitlines() == [
            "deleted default/lost version null",
            NOT_READ,
            "3 chunks: no differences",
        ]
        assert deleted.returncode == 0
        assert http("HEAD", "/objects/lost").status == 404
        assert all(http("GET", f"/objects/{key}").status == 200 for key in ("whole", "whole-too", "missing", "corrupt"))
        roles.start("steward-1")
        roles.wait_cluster_ready()  # its state is `ok`


def test_a_healthy_cluster_under_load_has_no_differences(folder: Path) -> None:
    with running(folder) as roles:
        http, randoms = Http(roles.access()), [Random(seed) for seed in range(4)]
        contents = [Random(number).randbytes(5000 + number) for number in range(40)]

        def change(random: Random, _number: int) -> None:
            """Write, overwrite or delete one of a few objects, whose contents repeat."""
            key = f"/objects/k{random.randrange(30)}"
            if random.random() < 0.3:
                assert http("DELETE", key).status in (204, 404)
            else:
                data = random.choice(contents) if random.random() < 0.5 else random.randbytes(9000)
                assert http("PUT", key, data).status in (200, 201)

        with load_in_threads(*(partial(change, random) for random in randoms), pause_s=0.02) as rounds:
            while sum(rounds) < 80:  # the checks follow each other without a pause, so these changes meet them
                found = check(folder)
                assert (found.returncode, found.stderr) == (0, ""), found
                assert found.stdout.endswith(" chunks: no differences\n")
                assert len(found.stdout.splitlines()) == 2


def test_stored_bytes_are_verified_on_request_and_after_reads(folder: Path) -> None:
    roles = ClusterProcesses(folder)
    with roles:
        http = Http(roles.access())
        chunk: dict[str, str] = {}
        for key in ("a/lost", "b/repaired", "c/read"):
            before = chunk_files(folder)
            assert http("PUT", f"/objects/{key}", random_bytes(2 << 20)).status == 201
            (chunk[key],) = chunk_files(folder).keys() - before.keys()
        block_until(lambda: all(len(files) == 3 for files in chunk_files(folder).values()))
        files = chunk_files(folder)
        block_until(lambda: check(folder, "--read").stdout.startswith("read 9 replicas (18.0 MiB): none corrupt\n"))

        def damage(*replicas: Replica) -> None:
            for replica in replicas:
                replica.flip(-1)

        valid = files[chunk["c/read"]][0].read_bytes()
        damage(*files[chunk["c/read"]][1:])
        assert http("GET", "/objects/c/read", Range="bytes=0-9").status == 206  # valid in all replicas
        block_until(lambda: sum(disk["verifier"]["corrupt"] for disk in chunkds(roles) if disk["verifier"]) == 2)
        block_until(lambda: all(path.exists() and path.read_bytes() == valid for path in files[chunk["c/read"]]))

        damage(*files[chunk["a/lost"]], files[chunk["b/repaired"]][1])
        with ThreadPoolExecutor() as pool:  # they do not disturb each other's snapshots
            at_once = list(pool.map(check, [folder] * 3))
        assert {(one.returncode, one.stdout) for one in at_once} == {(0, f"{NOT_READ}\n3 chunks: no differences\n")}
        notes = [line for one in at_once for line in one.stderr.splitlines()]
        # After the repair above.
        assert all(line.startswith("the search for orphans was skipped") for line in notes), notes
        repaired = check(folder, "--read", "default/b", "--repair")
        assert repaired.returncode == 0, repaired
        assert repaired.stdout.splitlines() == [
            f"default/b/repaired version null: chunk {chunk['b/repaired']} was corrupt on chunk-2, and is repaired",
            "read 3 replicas of default/b (6.0 MiB): 1 corrupt",
            "3 chunks: no differences are left",
        ]
        lost = check(folder, "--read", "--repair", "--json")
        report = msgspec.json.decode(lost.stdout)
        assert lost.returncode == CommandExit.INCOMPLETE, lost
        assert (report["read"]["corrupt"], [(one["key"], one["lost"]) for one in report["objects"]]) == (
            3,
            [("a/lost", 1)],
        )
        unknown = check(folder, "--read", "nowhere")
        assert (unknown.returncode, "NoSuchBucket" in unknown.stderr) == (CommandExit.NOT_FOUND, True), unknown
        assert "put the DIRECTORY argument before --read" in check(folder, "--read", str(folder)).stderr
        assert check(folder, "--read", "default", "--delete-lost").returncode == CommandExit.USAGE
