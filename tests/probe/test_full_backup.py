"""A full backup of a cluster that changes meanwhile comes back equal through the S3 API, on other hardware."""

import json
import os
import signal
import subprocess
import threading
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from hashlib import md5, sha256
from random import Random

import pytest

from api.client.s3 import S3Client
from api.client.s3_writes import md5_header
from api.host.backup import add
from api.host.backup.connection import connect
from api.host.backup.locks import Lock
from api.host.backup.stores import FolderStore
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV, LocalCluster
from cluster.config import FILE_NAME, load
from cluster.errors import Refused
from cluster.host_files import BACKUP_FOLDER
from cluster.limits import MIB
from cluster.local.create import ClusterOptions
from metaraft.backup.runs import find_backup_record
from tests.clients.other_stores import minio
from tests.driver import NEEDED, TRILITH, join, trilith
from tests.load import load_in_threads
from tests.long_timeouts import init_cluster
from tests.polling import block_until
from tests.replicas import replicas_below
from trilith._client.settings import ConnectionSettings

pytestmark = [pytest.mark.probe, pytest.mark.long]

CHANGE_S = 180
BUCKETS = ("plain", "coded", "encrypted", "locked")
RETENTION = b"""<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>
<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"""
QUICK_COLLECTION = {"horizon_s": 10.0, "renew_s": 1.0, "trash_s": 0.0}


class S3:
    """Each request has its own connection, so threads may share this."""

    def __init__(self, access):
        self._access = access

    def __call__(self, method, path, body=b"", query=None, **amz):
        headers = {f"x-amz-{name.replace('_', '-')}": value for name, value in amz.items()}
        with S3Client(self._access) as client:
            response = client.send_bytes(method, path, body, query or {}, headers | md5_header(md5(body).digest()))
            return response.headers, response.body()

    def versions(self, bucket):
        with S3Client(self._access) as client:
            return client.get_xml(f"/{bucket}", {"versions": ""})


@contextmanager
def s3_at(host, keys):
    with host.entered():
        yield S3(ConnectionSettings("http://127.0.0.1:9000", keys["access_key"], keys["secret_key"]))


def body_of(name, size):
    return Random(name).randbytes(size)


def populate(host, s3):
    """Returns the buckets to compare, with the alias of a snapshot."""
    host.run("bucket", "add", "coded", "--coded", "2+1")
    s3("PUT", "/encrypted")
    host.run("bucket", "set", "encrypted", "--encrypt")
    s3("PUT", "/plain")
    s3("PUT", "/locked", bucket_object_lock_enabled="true")
    for bucket in BUCKETS:
        for size in (0, 100, 70_000, 9 * MIB):
            s3("PUT", f"/{bucket}/{size}", body_of(f"{bucket}{size}", size), meta_of=bucket, tagging=f"size={size}")
    until = f"{datetime.now(UTC) + timedelta(days=9):%Y-%m-%dT%H:%M:%SZ}"
    s3("PUT", "/locked/70000", body_of("2", 70_000), object_lock_mode="COMPLIANCE", object_lock_retain_until_date=until)
    s3("DELETE", "/locked/100")
    alias = host.run("bucket", "snapshot", "encrypted", "monday").stdout.split()[-1]
    s3("DELETE", "/encrypted/70000")
    return (*BUCKETS, alias)


def state_of(s3, buckets):
    found = []
    for bucket in buckets:
        found.append(s3("GET", f"/{bucket}", query={"versions": ""})[1])
        for version in s3.versions(bucket).all("Version"):
            path, which = f"/{bucket}/{version.value('Key')}", {"versionId": version.value("VersionId")}
            headers, body = s3("GET", path, query=which)
            for name in ("date", "x-amz-request-id", "x-request-id", "x-amz-id-2", "x-trace-id"):
                del headers[name]
            found += [*headers.items(), sha256(body).digest(), s3("GET", path, query=which | {"tagging": ""})[1]]
    return found


def back_up_under_changes(host, s3, destination):
    """Between the saved state and its first chunk, objects are deleted and rewritten, and their chunks become due for
    collection. Returns the number of a write that was acknowledged before the backup."""
    config, catalog = load(host.folder / FILE_NAME), add.ChunkCatalog

    def change_first(*arguments, **options):
        for size in (70_000, 9 * MIB):
            s3("DELETE", f"/coded/{size}")
        host.run("bucket", "snapshot", "encrypted", "monday", "--remove")
        host.run("bucket", "set", "plain", "--encrypt", "--existing")
        block_until(lambda: "x-amz-server-side-encryption" in s3("HEAD", f"/plain/{9 * MIB}")[0], timeout_s=CHANGE_S)
        with connect(config) as cluster:
            changed = cluster.call(cluster.admin.read_space).revision
            block_until(lambda: cluster.call(cluster.admin.read_space).horizon > changed, timeout_s=CHANGE_S)
        return catalog(*arguments, **options)

    def write(number):
        s3("PUT", "/default/busy", body_of(number, 20_000), meta_number=str(number))

    with load_in_threads(write, pause_s=0.1) as rounds, pytest.MonkeyPatch.context() as patch:
        patch.setattr(add, "ChunkCatalog", change_first)
        acknowledged = block_until(lambda: rounds[0])
        assert not add.add_backup_run(config, destination).run.lost.objects
    return acknowledged


def assert_restored(s3, buckets, state, acknowledged):
    assert state_of(s3, buckets) == state
    headers, body = s3("GET", "/default/busy")
    number = int(headers["x-amz-meta-number"])
    assert number >= acknowledged
    assert body == body_of(number, 20_000)
    locked = {"versionId": s3("HEAD", "/locked/70000")[0]["x-amz-version-id"]}
    with pytest.raises(Refused, match="lock"):
        s3("DELETE", "/locked/70000", query=locked)
    for bucket in BUCKETS:
        s3("PUT", f"/{bucket}/new", body_of("new", 2 * MIB))


def start(host, *options):
    """Returns the root key."""
    host.init(*options, timings=QUICK_COLLECTION)
    host.up()
    return json.loads((host.folder / "credentials.json").read_text())


def use_keys(monkeypatch, access):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", access.access_key)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", access.secret_key)


@NEEDED
@pytest.mark.clients
def test_three_hosts_come_back_from_minio_on_one_machine_although_the_restore_is_killed(site, tmp_path, monkeypatch):
    one, two, three, four = site.hosts(4)
    root = start(one, "--address", one.address)
    with one.invitation("host", "add", "--count", "2") as token:
        join(token, two, three)
    with s3_at(one, root) as s3, minio(tmp_path) as store:
        (secret := tmp_path / "secret").write_text(store.secret_key)
        login = ("--login", store.access_key, "--password-file", str(secret))
        one.run("target", "add", "offsite", f"s3+{store.endpoint}/ready", *login)
        buckets = populate(one, s3)
        state = state_of(s3, buckets)
        two.run("backup", "password", env=BACKUP_PASSWORD_ENV)
        acknowledged = back_up_under_changes(one, s3, "target:offsite/first")
    for host in (one, two, three):
        host.lose()
    new = four.folder
    with s3_at(four, root) as s3, minio(tmp_path) as store:
        use_keys(monkeypatch, store)
        (password := tmp_path / "password").write_text(*BACKUP_PASSWORD_ENV.values())
        restore = ["backup", "restore", f"{store.endpoint}/ready/first", f"--password-file={password}"]
        restore += [f"--disk={tmp_path}/{name}" for name in "wxyz"]
        steps = (
            lambda: any(new.parent.glob(".*/metadata")),
            (new / "meta-1").exists,
            (new / "run/api-1.pid").exists,
            lambda: replicas_below(tmp_path),
        )
        for is_reached in steps:
            with four.type(*restore, new, start_new_session=True) as process:
                while not is_reached():
                    with pytest.raises(subprocess.TimeoutExpired):
                        process.wait(0.01)
                os.killpg(process.pid, signal.SIGKILL)
        assert "the restore from a backup has not finished" in four.run("status", "--json", code=None).stdout
        assert "all objects have their content" in four.run(*restore, "--dir", new).stdout
        assert_restored(s3, buckets, state, acknowledged)
    assert "the restore from a backup has not finished" not in four.run("status", "--json", code=None).stdout
    assert two.address not in four.run("disk", "list", "--json")
    assert not any(new.parent.glob(".*"))
    four.run("check")


@NEEDED
def test_one_machine_comes_back_from_a_folder_on_three_hosts(site, tmp_path):
    one, two, three, four = site.hosts(4)
    root = start(four, "--chunkds=6", "--members=1")
    with s3_at(four, root) as s3:
        four.run("class", "add", "ONEZONE_IA", "--disks", "chunk-4,chunk-5,chunk-6", "--copies", "2")
        buckets = populate(four, s3)
        s3("PUT", "/locked/cold", body_of("cold", MIB), storage_class="ONEZONE_IA")
        user = json.loads(four.run("user", "add", "app", "--bucket", "plain", "--permissions", "read", "--json").stdout)
        state = state_of(s3, buckets)
        acknowledged = back_up_under_changes(four, s3, str(tmp_path))
    four.lose()
    options = ("--address", one.address, "--hosts-first", f"--cluster-key-file={four.folder}/cluster.key")
    stopped = trilith("backup", "restore", tmp_path, one.folder, *options, server=one, code=8)
    with one.invitation("host", "add", "--count", "2") as token:
        join(token, two, three)
    trilith(*stopped.stderr.rpartition("To continue it, run: trilith")[2].split(), server=one)
    one.run("check")
    with s3_at(three, root) as s3:
        assert_restored(s3, buckets, state, acknowledged)
    one.lose()
    with s3_at(two, user) as s3:
        assert s3("GET", "/plain/70000")[1] == body_of("plain70000", 70_000)


@pytest.mark.clients
def test_minio_frees_all_versions_of_a_removed_run_and_keeps_a_locked_one(folder, tmp_path, monkeypatch):
    with (
        LocalCluster(init_cluster(folder, ClusterOptions(members=1, chunkds=1))) as cluster,
        minio(tmp_path) as store,
    ):
        use_keys(monkeypatch, store)
        s3 = S3(store)
        s3("PUT", "/vault", bucket_object_lock_enabled="true")
        first, second = (add.add_backup_run(cluster.config, f"{store.endpoint}/vault", 1) for _ in range(2))
        assert second.removal.removed == [first.run.name]
        listed = s3.versions("vault")
        assert not listed.all("DeleteMarker")
        assert {second.run.name in version.value("Key") for version in listed.all("Version")} == {True}
        s3("PUT", "/vault", RETENTION, {"object-lock": ""})
        third, fourth = (add.add_backup_run(cluster.config, f"{store.endpoint}/vault", 1) for _ in range(2))
        assert (fourth.removal.locked, fourth.not_removed) == ([third.run.name], "")
        cluster.run_command(
            "backup",
            "verify",
            f"{store.endpoint}/vault",
            "--run",
            third.run.name,
            f"--cluster-key-file={folder}/cluster.key",
        )


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=["SIGINT", "SIGTERM"])
def test_an_interrupted_run_says_so_and_records_its_end(folder, tmp_path, number):
    destination = tmp_path / "saved"
    line = [*TRILITH, "backup", "add", destination, "--dir", folder]
    with (
        LocalCluster(init_cluster(folder, ClusterOptions(members=1, chunkds=1))) as cluster,
        connect(cluster.config) as connection,
    ):
        record = partial(connection.call, find_backup_record, connection.admin.meta, str(destination))
        add.add_backup_run(cluster.config, str(destination))
        with (
            Lock(FolderStore(destination / BACKUP_FOLDER), exclusive=True).held(),  # the run waits for this
            subprocess.Popen(line, stderr=subprocess.PIPE, text=True) as process,
        ):
            block_until(lambda: record().running)
            process.send_signal(number)
            assert "Run the same command again to resume" in process.communicate()[1]
        assert (process.returncode, record().running, record().failed.code) == (130, None, "Interrupted")


def test_a_run_that_is_interrupted_while_it_starts_a_thread_is_not_left_running(folder, tmp_path, monkeypatch):
    destination, start = str(tmp_path / "saved"), threading.Thread.start

    def interrupted(thread):
        start(thread)
        if thread.name.startswith("ThreadPoolExecutor"):
            with suppress(TimeoutError):  # the thread gets ahead, as on a busy machine
                block_until(lambda: record().running, timeout_s=2)
            raise KeyboardInterrupt

    with (
        LocalCluster(init_cluster(folder, ClusterOptions(members=1, chunkds=1))) as cluster,
        connect(cluster.config) as connection,
    ):
        record = partial(connection.call, find_backup_record, connection.admin.meta, destination)
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", interrupted)
            with pytest.raises(KeyboardInterrupt):
                add.add_backup_run(cluster.config, destination)
        assert record().running is None
