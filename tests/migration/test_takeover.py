"""A real MinIO is filled, stopped and replaced by `trilith server` (docs/move/minio.md)."""

import re
import shutil
import sys
import threading
import time
from functools import cache
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import NamedTuple

import pytest

from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from tests.clients.environments import program
from tests.driver import TRILITH, trilith
from tests.folders import DISK, short_folder
from tests.migration.facts import differences, read_facts
from tests.migration.filling import admin, configure, fill, put
from tests.migration.killed import FROZEN, kill_all
from tests.migration.stores import ENCODING, RELEASES, VARIABLES, Service, damage, files_of, status
from tests.polling import block_until
from trilith._client.names import Name
from trilith._client.presigned import presigned_link
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.clients


class Filled(NamedTuple):
    """The folders of a stopped MinIO, and what it has shown."""

    release: str
    folders: list
    keys: dict
    facts: dict

    def minio(self, **options):
        return Service([program(self.release)], self.folders, VARIABLES | ENCODING, **options)

    def trilith(self, command=TRILITH, port=None, **variables):
        return Service(command, self.folders, VARIABLES | ENCODING | variables, "--apis=1", port=port)

    def differences(self, service):
        return differences(self.facts, read_facts(service.ready(), self.keys))


@pytest.fixture(scope="module")
def originals():
    with short_folder(DISK) as top:

        @cache
        def make(release, drives):
            volume = Filled(release, [top / f"{release}-{drives}" / f"d{n}" for n in range(drives)], {}, {})
            with volume.minio() as old:
                volume.keys.update(fill(old.ready()))
                volume.facts.update(read_facts(old.store, volume.keys))
            return volume

        yield make


@pytest.fixture
def filled(originals):
    """Returns a copy of a filled volume."""
    with short_folder(DISK) as top:

        def copy(drives=1, release="minio"):
            volume = originals(release, drives)
            return volume._replace(folders=[shutil.copytree(one, top / one.name) for one in volume.folders])

        yield copy


@pytest.mark.sample("minio@2024.12-1", "minio-4", rest="soak")
@pytest.mark.parametrize("drives", [1, 4])
@pytest.mark.parametrize("release", RELEASES)
def test_clients_see_the_same_and_minio_serves_its_unchanged_files_again(filled, release, drives):
    volume = filled(drives, release)
    files, version = files_of(volume.folders), volume.facts["/versions/deleted Version"][0][0]
    with volume.trilith() as new:
        assert volume.differences(new) == {}, new.said
        assert ("erasure-coded 2+2" in new.said) == (drives == 4)
        access = ConnectionSettings(new.store.url, *volume.keys["key of a member"])
        link = presigned_link(access, "GET", Name("versions", "deleted", version), 3600, time.time())
        assert new.store.fetch(link).body == b"first deleted"
    assert files_of(volume.folders) == files
    with volume.minio(port=new.port) as old:
        assert volume.differences(old) == {}
        assert old.store.fetch(link).body == b"first deleted"


def test_drives_may_fail_before_and_after_and_nothing_is_copied_again(filled):
    volume = filled(4)
    first, second, third, last = volume.folders
    shutil.rmtree(second)
    damage(third, "plain/parts")
    with volume.trilith() as new:
        assert volume.differences(new) == {}
        new.store.must("DELETE", "/plain/a0")
        volume = volume._replace(facts=read_facts(new.store, volume.keys))
    shutil.rmtree(first)
    with volume.trilith() as new:
        assert volume.differences(new) == {}
        put(new.store, "/new")
        put(new.store, "/new/large", bytes(2_000_000))
        assert "is missing" in status(first)
        first.mkdir()
        block_until(lambda: time.sleep(3) or status(last), lambda text: "  ok  " in text, logs=lambda: new.said)
        assert [one.name for one in first.iterdir()] == [".trilith"]
    for one in (first, second):
        shutil.rmtree(one / ".trilith")
    words = re.search(r"`\S+ (recover .*)`", volume.trilith().refusal())[1].split()
    assert "the server is recovered" in trilith(*words, "--yes", env=ENCODING)
    with volume.trilith() as new:
        block_until(lambda: "Trilith " in new.said or new.process.poll() is not None)
        assert [new.store.send("GET", f"/plain/{key}").status for key in ("a0", "parts")] == [404, 200], new.said
        assert "MinIO's files are still in" in status(third)


def test_a_loss_stops_the_start_until_it_is_accepted_and_a_restore_remembers_it(filled):
    volume = filled()
    (folder,) = volume.folders
    damage(folder, "plain/parts")
    said = volume.trilith().refusal()
    assert "plain/parts" in said
    assert "TRILITH_ACCEPT_LOSSES=1" in said
    with volume.trilith(TRILITH_ACCEPT_LOSSES="1") as new:
        assert {name.split()[0] for name in volume.differences(new)} == {"/plain/parts"}
        new.store.must("DELETE", "/plain/a0")
        trilith("backup", "add", folder.parent / "backup", "--dir", folder, env=BACKUP_PASSWORD_ENV)
    key = (folder / ".trilith").rename(folder.parent / "lost") / "cluster.key"
    trilith(
        "backup",
        "restore",
        folder.parent / "backup",
        "--server",
        folder,
        f"--cluster-key-file={key}",
        env=VARIABLES | ENCODING,
    )
    with volume.trilith() as new:
        assert new.ready().send("GET", "/plain/a0").status == 404
        assert "left out 1 item: plain/parts" in status(folder)


def test_only_a_change_by_minio_stops_a_later_start_and_its_files_can_go(filled):
    volume = filled()
    (folder,) = volume.folders
    with volume.trilith() as new:
        put(new.ready(), "/plain/from-trilith")
        with volume.minio() as old:
            old.ready()
        assert "MinIO seems to have run" in status(folder)
    with volume.trilith() as new:
        new.ready()
        assert "delete .minio.sys, audit, empty" in status(folder)
    with volume.minio() as old:
        put(old.ready(), "/plain/from-minio")
    assert "MinIO may have run" in trilith("up", folder, code=None)
    value = re.search(r"TRILITH_ACCEPT_LOSSES=([\w-]+)", volume.trilith(TRILITH_ACCEPT_LOSSES="9").refusal())[1]
    with volume.trilith(TRILITH_ACCEPT_LOSSES=value) as new:
        assert new.ready().send("GET", "/plain/from-minio").status == 404
    for one in {*folder.iterdir()} - {folder / ".trilith"}:
        shutil.rmtree(one)
    with volume.trilith() as new:
        assert {name.split()[0] for name in volume.differences(new)} == {"/plain/from-trilith"}
        assert "MinIO" not in status(folder)


def test_a_minio_that_still_takes_writes_is_noticed(filled, tmp_path):
    volume = filled()
    (unrecognized := tmp_path / "store").symlink_to(program("minio"))  # as invisible as one in another container
    with Service([unrecognized], volume.folders, VARIABLES | ENCODING) as old:
        old.ready()
        with volume.trilith() as new:
            block_until(lambda: "total     " in new.said, logs=lambda: new.said)
            put(old.store, "/audit/late")
            assert "has changed since the copy began" in new.refusal()
    inner = volume.folders[0] / ".trilith"
    shutil.rmtree(inner / "chunk-1/mirrors")
    for name in ("cluster.toml", "cluster.copy"):
        (inner / name).unlink()
    assert "only a part of MinIO's data" in trilith("recover", inner, "--plan", code=None, env=ENCODING)


def test_a_stored_target_gets_the_events_of_new_objects_and_none_of_the_copies(tmp_path, request):
    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            keys.extend(re.findall(rb'"Key": ?"(.*?)"', self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200)
            self.end_headers()

    keys, volume, receiver = [], Filled("minio", [tmp_path], {}, {}), HTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=receiver.serve_forever).start()
    request.addfinalizer(lambda: (receiver.shutdown(), receiver.server_close()))
    with volume.minio() as old:
        put(old.ready(), "/files")
        put(old.store, "/files/old")
        target = b"notify_webhook:main endpoint=http://127.0.0.1:%d/" % receiver.server_port
        admin(old.store, "set-config-kv", None, target, sealed=True)
    with volume.minio() as old:
        rule = "<Queue>arn:minio:sqs::main:webhook</Queue><Event>s3:ObjectCreated:*</Event>"
        rule = f"<QueueConfiguration>{rule}</QueueConfiguration>"
        block_until(
            lambda: configure(old.ready(), "files", "notification", "NotificationConfiguration", rule) or True,
            retried=(AssertionError,),
        )
    with volume.trilith() as new:
        put(new.ready(), "/files/new")
        assert block_until(lambda: keys, logs=lambda: new.said) == [b"files/new"]


MOMENTS = (
    (r"rename.*cluster\.toml\.draft", 1),
    (r"rename.*cluster\.key", 1),
    (r"rename.*draft'.*cluster\.toml'", 1),
    (r"rename.*cluster\.copy", 1),
    ("POST /kms", 1),
    ("POST / ", 6),
    ("POST / ", 19),
    ("POST / ", 30),
    (r"PUT /locked\?", 2),
    ("PUT /locked/", 4),
    ("PUT /plain/parts.*partNumber=2", 1),
    (r"POST /plain/parts\?uploadId", 1),
    (r"PUT /plain\?", 2),
    (r"PUT /secret\?", 1),
    ("DELETE /suspended/", 2),
    ("PUT /versions/null-between", 3),
    (r"PUT /versions/ => GET /versions\?", 1),
    (r"rename.*cluster\.toml'", 1),
    (r"rename.*cluster\.copy", 1),
    (r"rename.*endpoints", 1),
)
"""Each moment is later in the takeover than the moment before, and the counts begin again with each start."""


def test_kills_at_many_moments_change_no_result(filled):
    volume = filled()
    files = files_of(volume.folders)
    for number, (pattern, count) in enumerate(MOMENTS):
        with volume.trilith([sys.executable, "-m", "tests.migration.killed", pattern, str(count)]) as new:
            try:
                block_until(lambda: FROZEN in new.said or "is ready" in new.said or new.process.poll() is not None)
                assert FROZEN in new.said, (pattern, new.said)
                assert new.store.send("GET", "/versions/same").status == (503 if number < 19 else 200)
            finally:
                kill_all(new.process.pid)
        if number % 3 == 1:  # the record is not synced, so a power cut may lose it
            shutil.rmtree(volume.folders[0] / ".trilith" / ".takeover", ignore_errors=True)
    with volume.trilith() as new:
        assert volume.differences(new) == {}
        assert not new.store.must("GET", "/plain", {"uploads": ""}).texts("Upload")
    assert files_of(volume.folders) == files
