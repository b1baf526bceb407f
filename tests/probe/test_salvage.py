"""Real processes on metadata that was set back, or that is damaged in all its copies."""

import re
import shlex
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from chaos.harness.local_cluster import LocalCluster
from chunkd.store.contents import live_chunk_names
from cluster.errors import Unavailable
from cluster.host_files import COPY_FILE
from cluster.identity import read_credentials
from cluster.local.create import ClusterOptions
from cluster.local.endpoints import read_endpoints
from cluster.ports import free_loopback_ports
from tests import folders
from tests.driver import Http, Running, trilith
from tests.long_timeouts import init_cluster, use_long_timeouts
from tests.polling import block_until
from tests.seeded import random_bytes
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe


@contextmanager
def started(folder, *words, code=0):
    """Yields a client and the output of a command that starts the cluster."""
    try:
        output = trilith(*words or ("up", folder, "--detach"), code=code)
        root = read_credentials(folder / "credentials.json")
        yield Http(ConnectionSettings(read_endpoints(folder).object, root.access_key, root.secret_key)), output
    finally:
        trilith("down", folder, code=None)


def status_with(folder, text):
    block_until(LocalCluster(folder).status, lambda found: text in str(found), retried=(Unavailable,))
    return block_until(lambda: trilith("status", folder, code=None), lambda status: text in status)


def wait_refused_deletion(folder):
    log = folder / "run" / "steward-1.log"
    block_until(lambda: "nothing_freed" in log.read_text().rpartition('"ready"')[2])


@pytest.mark.parametrize("case", [pytest.param("kept", marks=pytest.mark.guarantee), "recovered", "late", "given up"])
def test_an_older_image_of_the_system_drive_serves_and_frees_nothing(case):
    with folders.short_folder(folders.DISK) as system, folders.short_folder("/dev/shm") as drives:
        disks, objects = [drives / "a", drives / "b"], {f"/default/{n}": random_bytes(9000 << 4 * n) for n in range(3)}
        folder = init_cluster(system / "c", ClusterOptions(members=3, chunkds=2, apis=1, disks=tuple(map(str, disks))))
        subprocess.run(["cp", "-a", folder, system / "image"], check=True)
        with started(folder) as (http, _):
            assert {http.s3("PUT", name, content).status for name, content in objects.items()} == {200}
            block_until(lambda: len([*drives.glob("*/mirrors/*[0-9a-f]/base")]) == 3)
        stored = [{*live_chunk_names(disk)} for disk in disks]
        shutil.rmtree(folder)
        (system / "image").rename(folder)
        use_long_timeouts(folder, horizon_s=0.5, trash_s=0.0)
        if case == "late":
            for mirror in disks[1].glob("mirrors/*/"):
                mirror.rename(disks[0] / "mirrors" / mirror.name)
            disks[0].rename(drives / "away")
            with started(folder, code=None) as (http, _):
                for number in range(100):  # the journal passes the mirrors
                    assert http.s3("PUT", f"/default/small-{number}", b"x").status == 200
                wait_refused_deletion(folder)
                status_with(folder, "no space is freed for up to a day")
            (drives / "away").rename(disks[0])
        with started(folder, code=None) as (http, _):
            status = status_with(folder, "so nothing is served")
            assert [http.s3(method, "/default/0").status for method in ("GET", "PUT")] == [503, 503]
            if case == "given up":
                trilith("check", folder, "--repair", code=None)
                assert [{*live_chunk_names(disk)} for disk in disks] == stored
                for mirror in {*re.findall(r"The mirror (/\S+)", status_with(folder, "meta-3 was rolled back"))}:
                    shutil.rmtree(mirror)
                block_until(
                    lambda: not any(name for disk in disks for name in live_chunk_names(disk)), retried=(OSError,)
                )
                return
        assert [{*live_chunk_names(disk)} for disk in disks] == stored
        if case == "kept":
            return
        with started(folder, *shlex.split(re.search(r"trilith (recover .*)", status)[1]), "--yes") as (http, _):
            assert {name: http.s3("GET", name).body for name in objects} == objects


@contextmanager
def server(*words):
    address = f"127.0.0.1:{free_loopback_ports(1)[0]}"
    root = {"MINIO_ROOT_USER": "shop", "MINIO_ROOT_PASSWORD": "long-secret"}
    with Running(*words, "--address", address, env=root) as running:
        http = Http(ConnectionSettings(f"http://{address}", *root.values()))
        block_until(lambda: running.process.poll() is not None or http.s3("GET", "/").status == 200, retried=(OSError,))
        assert running.process.poll() is None
        yield http


@pytest.mark.parametrize(("count", "has_root_key"), [(1, True), (1, False), (4, True)])
def test_the_advice_of_a_salvage_leads_back_to_the_server(folder, count, has_root_key):
    volumes = [folder, *(folder.with_name(f"d{number}") for number in range(2, count + 1))]
    objects = {f"/photos/{n:02}": b"<%02d>" % n * (225 if n % 2 else 5000) for n in range(60)}
    with server("server", *volumes) as http:
        block_until(lambda: read_endpoints(folder), retried=(Unavailable,))
        trilith("bucket", "add", "photos", "--versioning", "--dir", folder)
        trilith("bucket", "add", "public", "--access", "public-read", "--dir", folder)
        trilith("user", "add", "anna", "--bucket", "photos/of-anna/", "--permissions", "read", "--dir", folder)
        http.s3("PUT", "/photos/31", b"older")
        assert {http.s3("PUT", name, content).status for name, content in objects.items()} == {200}
    for file in (one for name in ("data.mdb", "base", "*.segment") for one in folder.parent.rglob(name)):
        file.write_bytes(re.sub(rb"<31>|of-anna|:::public", lambda found: bytes(len(found[0])), file.read_bytes()))
    for file in () if has_root_key else (folder / "credentials.json", folder / COPY_FILE):
        file.unlink()
    del objects["/photos/31"]
    ports = [word for pair in zip(("--port", "--admin-port"), free_loopback_ports(2), strict=True) for word in pair]
    with started(folder, "recover", folder, "--yes", *ports, code=8) as (http, report):
        losses = (folder / "before-recovery-1" / "losses.txt").read_text()
        assert "objects in the bucket photos from '30' up to '31'" in losses
        assert all(line in report for line in losses.splitlines())
        assert http.s3("GET", "/public").status == 403
        assert http.s3("GET", "/photos/31").status in (403, 404)
        trilith("check", folder)
        for command in re.findall(r"To open: `\S+ (.*?)`", losses):
            trilith(*shlex.split(command))
        assert (http.s3("GET", "/photos/31").body, http.s3("GET", "/public").status) == (b"older", 200)
        trilith("resume", "--yes", "--dir", folder)
    with server(*shlex.split(re.search(r"trilith (server .*)", report)[1])) as http:
        assert {name: http.s3("GET", name).body for name in objects} == objects
