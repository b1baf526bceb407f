"""`trilith server` on real file systems that are full, read-only, aborted, frozen or hanging."""

import errno
import itertools
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from chaos.harness.webhook import Webhook
from cluster.limits import MIB
from cluster.ports import free_loopback_ports
from tests.driver import Http, Running, trilith
from tests.load import load_in_threads
from tests.polling import block_until, kill
from tests.probe.mounted_drives import Drives
from tests.seeded import random_bytes
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe

ROOT = "shop", "first-secret"


class Server:
    """A server on these drives, and the objects that it has acknowledged."""

    def __init__(self, drives, folders):
        self.drives, self.folders, self.objects = drives, [one / "data" for one in folders], {}
        self.addresses = [f"127.0.0.1:{port}" for port in free_loopback_ports(2)]
        self.http, self.operator = (Http(ConnectionSettings(f"http://{address}", *ROOT)) for address in self.addresses)

    @contextmanager
    def running(self):
        words = "server", *self.folders, "--address", self.addresses[0], "--console-address", self.addresses[1]
        root = {"MINIO_ROOT_USER": ROOT[0], "MINIO_ROOT_PASSWORD": ROOT[1]}
        with Running(*words, enter=self.drives.enter, env=root) as self.command:
            self.process = self.command.process
            block_until(lambda: self.process.poll() or self.probe("cluster/read") == 200, retried=(OSError,))
            assert self.process.poll() is None
            yield

    def run(self, *words, code=0):
        """The command gets the last folder, because tests break the first."""
        return trilith(*words, "--dir", self.folders[-1], enter=self.drives.enter, code=code)

    def kill(self):
        pid = self.process.pid
        self.process.send_signal(signal.SIGSTOP)
        kill([pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())])

    def probe(self, check):
        return self.http("GET", f"/minio/health/{check}", key=False).status

    def status(self):
        return self.operator("GET", "/status").json

    def put(self, key, size=900, bucket="plain"):
        target, body = f"/{bucket}/{key}", random_bytes(size)
        if (response := self.http.s3("PUT", target, body)).status == 200:
            self.objects[target] = body
        return response

    def delete(self, key):
        assert self.http.s3("DELETE", f"/plain/{key}").status == 204
        assert self.http.s3("GET", f"/plain/{key}").status == 404
        del self.objects[f"/plain/{key}"]

    def populate(self):
        block_until(lambda: self.probe("ready") == 200)
        made = self.operator("POST", "/users", b'{"name": "ann"}', content_type="application/json").json
        self.user = Http(ConnectionSettings(f"http://{self.addresses[0]}", made["access_key"], made["secret_key"]))
        assert [self.user.s3("PUT", *one).status for one in (("/anns",), ("/anns/k", b"hers"))] == [200, 200]
        assert [self.http.s3("PUT", name).status for name in ("/plain", "/sealed")] == [200, 200]
        rule = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>"  # noqa: E501
        setting = f"<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>"
        assert self.http.s3("PUT", "/sealed?encryption=", setting.encode()).status == 200
        for bucket, size in itertools.product(("sealed", "plain"), (MIB, 20_000, 900)):
            assert self.put(size, size, bucket).status == 200

    def check_reads(self):
        objects = self.objects.copy()
        listings = {name: self.http.s3("GET", f"/{name}").body.decode() for name in ("plain", "sealed")}
        for target, body in objects.items():
            assert self.http.s3("GET", target).body == body
            _, bucket, key = target.split("/")
            assert f"<Key>{key}</Key>" in listings[bucket]
        assert self.user.s3("GET", "/anns/k").body == b"hers"
        assert (self.probe("live"), self.probe("cluster/read")) == (200, 200)

    def wait_for_writes(self):
        key = f"later-{len(self.objects)}"
        block_until(lambda: self.put(key, 20_000).status == 200)
        self.check_reads()

    def wait_for_members(self):
        block_until(self.status, lambda found: all(one["up"] and not one["refusal"] for one in found["members"]))

    def check_read_only(self):
        self.check_reads()
        for refused in (self.put("refused"), self.put("refused", MIB), self.http.s3("DELETE", "/plain/900")):
            assert (refused.status, b"read-only" in refused.body.lower()) == (503, True), refused.body
        block_until(self.status, lambda found: "Read-only file system" in str(found["reasons"]))


@pytest.fixture
def drives(folder):
    with Drives(folder) as made:
        yield made


def mounted(drives, count, kind, **options):
    return [drives.mount(f"d{number + 1}", kind, **options) for number in range(count)]


@pytest.mark.sample("1-ext4-True", "1-tmpfs-False", "1-btrfs-True", "4-xfs-True", rest="soak")
@pytest.mark.parametrize(
    ("count", "kind", "is_killed"),
    [
        (1, "ext4", True),
        (1, "xfs", False),
        (1, "tmpfs", False),
        (1, "btrfs", True),
        (2, "ext4", True),
        (4, "ext4", False),
        (4, "xfs", True),
    ],
)
def test_a_restart_on_full_drives_serves_reads_and_deletes(drives, count, kind, is_killed):
    folders = mounted(drives, count, kind, size=(600 if count == 1 else 4096) * MIB)
    server = Server(drives, folders)
    with server.running():
        server.populate()
        if is_killed:
            server.kill()
    fillers = [drives.fill(one) for one in folders]
    with server.running():
        server.check_reads()
        server.delete(900)
        server.delete(MIB)
        assert [server.put("refused", size).status for size in (900, MIB)] == [507, 507]
        for filler in fillers:
            filler.unlink()
        server.wait_for_writes()


def test_deletes_free_space_for_writes_after_a_restart_on_a_full_drive(drives):
    server = Server(drives, folders := mounted(drives, 1, "ext4", size=900 * MIB))
    with server.running():
        server.populate()
        assert {server.put(f"large-{number}", 32 * MIB).status for number in range(12)} == {200}
        server.run("settings", "set", "timings.horizon_full_s=4")
    drives.fill(folders[0])
    with server.running():
        assert server.put("refused").status == 507
        for number in range(12):
            server.delete(f"large-{number}")
        server.wait_for_writes()


@pytest.mark.parametrize("count", [pytest.param(1, marks=pytest.mark.guarantee), 4])
def test_read_only_drives_serve_all_that_was_acknowledged_before_a_kill(drives, count):
    server = Server(drives, folders := mounted(drives, count, "tmpfs"))
    with server.running():
        server.populate()
        server.kill()
    block_until(lambda: drives.remount("ro", *folders) is None, retried=(subprocess.CalledProcessError,))
    with server.running():
        server.check_read_only()
        server.command.wait_for("is serving requests, but")
        drives.remount("rw", *folders)
        server.wait_for_writes()


def test_a_read_only_snapshot_of_a_running_server_is_read(drives):
    server = Server(drives, folders := mounted(drives, 1, "btrfs"))
    with server.running():
        server.populate()
        with writing(server):
            acknowledged = server.objects.copy()
            drives.run("btrfs", "subvolume", "snapshot", "-r", folders[0], folders[0] / "snapshot")
    server.folders, server.objects = [folders[0] / "snapshot" / "data"], acknowledged
    with server.running():
        server.check_read_only()


def test_one_read_only_drive_of_four_costs_nothing(drives):
    server = Server(drives, folders := mounted(drives, 4, "tmpfs"))
    with server.running():
        server.populate()
    drives.remount("ro", folders[0])
    with server.running():
        server.wait_for_writes()
        block_until(server.status, lambda found: "has failed (Read-only file system)" in str(found["reasons"]))
        drives.remount("rw", folders[0])
        server.wait_for_members()


@pytest.mark.parametrize("count", [1, 4])
def test_reads_go_on_when_file_systems_abort(drives, count):
    server = Server(drives, folders := mounted(drives, count, "ext4"))
    with server.running():
        server.populate()
        for drive in folders[:2]:
            server.wait_for_writes()
            with suppress(subprocess.CalledProcessError):
                drives.remount("abort", drive)
        # With one folder the server restarts, to move its sockets off the drive.
        block_until(lambda: b"Read-only" in server.put("refused").body, retried=(OSError,))
        block_until(lambda: server.probe("cluster/read") == 200)
        server.check_reads()
        if count == 1:
            server.command.wait_for("is serving requests, but")


def test_the_first_drive_aborts_and_is_replaced_and_its_backup_fits_one_folder(drives, tmp_path):
    server = Server(drives, folders := mounted(drives, 4, "ext4"))
    with server.running():
        server.populate()
        server.run("bucket", "add", "saved")
        server.run("put", __file__, "saved/file")
        block_until(lambda: server.status()["at_risk"] is False)  # the scan after the start has ended
        with suppress(subprocess.CalledProcessError):
            drives.remount("abort", folders[0])
        [reason] = block_until(lambda: server.status()["reasons"], lambda found: "Unmount it" in str(found))
        assert f"the drive of {server.folders[0]} has failed" in reason
        assert "Clients are served, and no data is at risk" in reason
        server.run("backup", "add", tmp_path / "backup")
        block_until(lambda: subprocess.run([*drives.enter, "umount", folders[0]], check=False).returncode == 0)
        subprocess.check_call([*drives.enter, "mount", "-t", "tmpfs", "-o", "size=8g", "new", folders[0]])
        subprocess.check_call([*drives.enter, "mkdir", "-p", server.folders[0]])
        block_until(lambda: server.status()["reasons"], lambda reasons: not reasons)
        audit = drives.seen(server.folders[0] / "audit/api-1.jsonl")
        block_until(lambda: b"saved/file" in audit.read_bytes(), retried=(OSError,))
    server = Server(drives, [folders[0].with_name("small")])
    with server.running():
        server.populate()
        server.run("backup", "get", tmp_path / "backup", "saved", "--into", "again")


@pytest.mark.parametrize("count", [1, 4])
async def test_an_aborted_file_system_reaches_the_webhook(drives, count, nursery):
    def abort():
        with server.running():
            server.populate()
            run("settings", "set", f"alerts.webhook={hook.url}", code=0)
            with suppress(subprocess.CalledProcessError):
                drives.remount("abort", folders[-1])
            block_until(lambda: "has failed" in str(texts))
            assert str(texts).count("Problem:") == 1
            assert (server.probe("status"), server.probe("ready")) == (503, 503 if count == 1 else 200)
            assert f"{count - 1} of {count} disk" in run("status")
            assert count > 1 or "its drive is still faulty" in run("process", "restart", "chunk-1", "--force")
            text = run("report", "-")
            assert "file system has stopped" in text
            assert ROOT[1] not in text
            assert hook.url not in text

    def run(*words, code=None):
        return trilith(*words, "--dir", server.folders[0], enter=drives.enter, code=code)

    server, texts = Server(drives, folders := mounted(drives, count, "ext4")), []
    await nursery.start((hook := Webhook(lambda posted: texts.append(posted.json["text"]) or 200)).run)
    await trio.to_thread.run_sync(abort)


@contextmanager
def writing(server):
    def write(number):
        if number < 300:
            server.put(f"load-{number}")
        else:
            server.http.s3("PUT", "/sealed/again")

    with load_in_threads(write) as rounds:
        block_until(lambda: rounds[0] >= 40)
        yield


@pytest.mark.parametrize("kind", ["ext4", "xfs"])
def test_the_only_drive_is_read_while_it_is_frozen(drives, kind):
    server = Server(drives, folders := mounted(drives, 1, kind))
    with server.running():
        server.populate()
        with writing(server), drives.frozen(folders[0]):
            server.check_reads()
            block_until(server.status, lambda found: "frozen or hangs" in str(found["reasons"]))
            block_until(lambda: server.probe("ready") == server.probe("status") == 503)
            server.check_reads()
        server.wait_for_writes()


@pytest.mark.parametrize("kind", ["ext4", "bindfs"])
def test_reads_and_writes_go_on_while_the_first_drive_or_the_leaders_hangs(drives, kind):
    server = Server(drives, folders := mounted(drives, 4, kind))
    with server.running():
        server.populate()
        for takes_leader in (False, True):
            leader = block_until(lambda: server.status()["leader"])
            with (
                writing(server) if takes_leader else ExitStack(),
                drives.frozen(folders[takes_leader and int(leader[-1]) - 1]),
            ):
                server.check_reads()
                server.wait_for_writes()
            server.wait_for_members()


@pytest.mark.parametrize(("count", "is_full"), [(1, False), (4, False), (1, True)])
def test_drives_that_take_no_writes_are_backed_up_and_checked(drives, tmp_path, count, is_full):
    server = Server(drives, folders := mounted(drives, count, "tmpfs", **({"size": 600 * MIB} if is_full else {})))
    run = partial(trilith, enter=drives.enter, env={"TRILITH_DIR": str(server.folders[0])})
    with server.running():
        server.populate()
        server.kill()
    if is_full:
        drives.fill(folders[0])
    else:
        block_until(lambda: drives.remount("ro", *folders) is None, retried=(subprocess.CalledProcessError,))
    with server.running():
        run("backup", "add", tmp_path / "backup")
        run("check", "--json", code=(0, 8))  # the kill may have left a chunk without its last replica
        for bucket in ("plain", "sealed"):
            run("backup", "get", tmp_path / "backup", bucket, tmp_path / bucket)
    assert {name: (tmp_path / name[1:]).read_bytes() for name in server.objects} == server.objects


def test_a_backup_begins_again_on_another_drive_and_writes_nothing_without_one(drives):
    own, other = mounted(drives, 2, "tmpfs")
    server = Server(drives, [own])
    add = "backup", "add", other / "daily"
    with server.running():
        server.populate()
        server.run(*add)
        drives.run("umount", other)
        assert server.run(*add, code=None).returncode
        assert [*other.iterdir()] == []
        block_until(server.status, lambda found: "may not be mounted" in str(found["reasons"]))
        drives.run("mount", "-t", "tmpfs", "new", other)
        server.run(*add)
        block_until(server.status, lambda found: "backup" not in str(found["reasons"]))
        assert server.http.s3("DELETE", "/sealed/20000").status == 204
        server.run("backup", "get", other / "daily", "sealed", "--into", "sealed")
        server.check_reads()


CREATE_DATABASE = """
import pathlib, sys
from metaraft.storage.database import Store
try:
    Store.create(pathlib.Path(sys.argv[1]), cluster_id="cluster")
except OSError as error:
    sys.exit(error.errno)
"""


def test_a_new_database_on_a_full_drive_fails_with_an_error_and_no_signal(drives):
    drives.fill(drive := drives.mount("d", "tmpfs", size=MIB))
    done = subprocess.run([*drives.enter, sys.executable, "-c", CREATE_DATABASE, drive / "store"], check=False)
    assert done.returncode == errno.ENOSPC
