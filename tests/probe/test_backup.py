"""The procedure of docs/protect/backup.md: all members lose their disks, and a new cluster is restored from a snapshot,
taken under load, and the old chunk disks.

The old cluster uses TCP between its nodes, the new one Unix sockets, so that the commands are tested over both.
"""

import hashlib
import json
import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import pytest

from api.runtime.http.timestamps import iso_time
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV, LocalCluster
from cluster.exit_codes import CommandExit
from tests.driver import Http, trilith
from tests.http_response import HttpResponse
from tests.load import load_in_threads
from tests.long_timeouts import steward_stopped, use_long_timeouts
from tests.polling import block_until
from tests.ports import move_to_own_ports
from tests.replicas import replicas_below
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

MIB = 1024 * 1024
CORS = b"<CORSConfiguration><CORSRule><AllowedOrigin>http://a</AllowedOrigin><AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>"


@dataclass
class Content:
    """What was acknowledged before the snapshot. `objects`: path with version -> SHA-256."""

    objects: dict[str, str] = field(default_factory=dict)
    chunk_of: dict[str, str] = field(default_factory=dict)
    locked: str = ""
    previous: str = ""
    user: tuple[str, str] = ("", "")

    def put(self, site: LocalCluster, path: str, data: bytes) -> HttpResponse:
        """Store an object."""
        reply = Http(site.access())("PUT", path, data)
        assert reply.status in (200, 201), reply
        self.objects[path] = digest(data)
        return reply

    def put_chunk(self, site: LocalCluster, key: str, size: int) -> None:
        """Store an object of one chunk, and note the id of that chunk."""
        before = {file.name for file in replicas_below(site.folder)}  # names: a late replica of these may still arrive
        self.put(site, f"/objects/{key}", random_bytes(size))
        (self.chunk_of[key],) = {file.name for file in replicas_below(site.folder)} - before

    def check(self, site: LocalCluster) -> None:
        """Check that all objects have the same bytes."""
        for path, expected in self.objects.items():
            reply = Http(site.access())("GET", path)
            assert (reply.status, digest(reply.body)) == (200, expected), (path, reply.status)


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def fill(site: LocalCluster) -> Content:
    """Store objects of every kind, versions, a multipart upload, bucket settings, and a user with a key."""
    content, http = Content(), Http(site.access())
    content.put(site, "/objects/small", b"inline")
    content.put(site, "/objects/empty", b"")
    content.put(site, "/objects/large", random_bytes(20 * MIB))
    content.put_chunk(site, "one-chunk", 3 * MIB)
    content.put_chunk(site, "deleted-later", 2 * MIB)
    content.put_chunk(site, "small-deleted-later", 20_000)
    upload = http("POST", "/buckets/default/uploads?key=parts").json["upload_id"]
    parts = [random_bytes(6 * MIB), random_bytes(MIB)]
    for number, part in enumerate(parts, 1):
        reply = http("PUT", f"/buckets/default/uploads/{upload}/parts/{number}?key=parts", part)
        assert reply.status in (200, 201), reply
    assert http("POST", f"/buckets/default/uploads/{upload}?key=parts").status == 201
    content.objects["/objects/parts"] = digest(b"".join(parts))
    trilith("mb", "coded", "--dir", site.folder)
    trilith("bucket", "set", "coded", "--coded", "2+1", "--dir", site.folder)
    content.put(site, "/buckets/coded/objects/k", random_bytes(3 * MIB))
    fill_past(site, content)
    trilith("mb", "versions", "--dir", site.folder)
    trilith("bucket", "set", "versions", "--versioning", "--dir", site.folder)
    for number in range(3):
        data = random_bytes(10_000 * (number + 1))
        reply = content.put(site, "/buckets/versions/objects/k", data)
        content.objects[f"/buckets/versions/objects/k?version={reply.headers['x-version-id']}"] = digest(data)
    assert http.s3("PUT", "/versions?cors=", CORS).status == 200
    trilith("lock", "enable", "versions", "--days", "1", "--compliance", "--yes", "--dir", site.folder)
    content.locked = content.put(site, "/buckets/versions/objects/locked", b"kept").headers["x-version-id"]
    trilith("lifecycle", "set", "versions", "--expire-days", "30", "--dir", site.folder)
    trilith("bucket", "set", "versions", "--quota", "1MiB", "--dir", site.folder)
    made = json.loads(trilith("user", "add", "ann", "--json", "--dir", site.folder).stdout)
    content.user = made["access_key"], made["secret_key"]
    return content


def fill_past(site: LocalCluster, content: Content) -> None:
    """Make a bucket whose only large object is in a snapshot and in the history."""
    http, data, path = Http(site.access()), random_bytes(100_000), "/buckets/past"
    for method, rest, body in (
        ("PUT", "", b""),
        ("PUT", "/history", b'{"window_s": 86400}'),
        ("PUT", "/objects/k", data),
    ):
        assert http(method, path + rest, body).status in (201, 204)
    alias = http("POST", f"{path}/snapshots", b'{"label": "good"}').json["alias"]
    content.objects[f"/buckets/{alias}/objects/k"] = content.previous = digest(data)
    content.put(site, f"{path}/objects/k", b"overwritten")


@contextmanager
def writing(site: LocalCluster) -> Iterator[dict[str, str]]:
    """Store objects while the context is open; yields the digests of those that were acknowledged."""
    http, acknowledged = Http(site.access()), {}

    def write(writer: int, number: int) -> None:
        data = random_bytes((100, 50_000, 300_000)[number % 3])
        path = f"/objects/load/{writer}/{number}"
        if http("PUT", path, data).status == 201:
            acknowledged[path] = digest(data)

    with load_in_threads(*(partial(write, writer) for writer in range(3)), pause_s=0.05):
        yield acknowledged


@dataclass
class Restored:
    """A restored cluster, the content that it must have, the objects written after the snapshot, the revision of
    the snapshot, and a time after it."""

    site: LocalCluster
    content: Content
    later: set[str]
    revision: int
    saved_at: str


@pytest.fixture(scope="module")
def restored(short_folder: Path) -> Iterator[Restored]:
    """A cluster restored in another folder, with the chunk disks of the old one, whose members lost theirs."""
    old, new = LocalCluster(short_folder / "o"), LocalCluster(short_folder / "n")
    file = short_folder / "snapshot"
    trilith("init", old.folder, "--transport", "tcp")
    move_to_own_ports(old.folder)
    use_long_timeouts(old.folder, horizon_s=2)  # deleted chunks soon move to the trash
    with old:
        with steward_stopped(old):
            content = fill(old)
        with writing(old) as acknowledged:
            block_until(lambda: len(acknowledged) > 30, logs=old.log_tails)
            before = dict(acknowledged)
            saved = json.loads(
                trilith(
                    "backup", "add", file, "--metadata-only", "--dir", old.folder, "--json", env=BACKUP_PASSWORD_ENV
                ).stdout
            )
            at_end = len(acknowledged)
            block_until(lambda: len(acknowledged) > at_end + 30, logs=old.log_tails)
        content.objects |= before
        saved_at = iso_time(int(time.time() * 1000))
        assert Http(old.access())("DELETE", "/buckets/past/objects/k").status == 204
        later = set(acknowledged) - set(before)
        deleted = {content.chunk_of[key]: key for key in ("deleted-later", "small-deleted-later")}
        for key in deleted.values():
            assert Http(old.access())("DELETE", f"/objects/{key}").status == 204
        block_until(lambda: not any(one.name in deleted for one in replicas_below(old.folder)), logs=old.log_tails)
        assert json.loads(trilith("backup", "check", old.folder, "--json").stdout)["chunks"] > 10
    assert json.loads(trilith("backup", "verify", file, "--json").stdout)["snapshot"] == saved
    for member in old.config.member:
        shutil.rmtree(old.folder / member.directory)
    keys = ("--cluster-key-file", old.folder / "cluster.key", "--credentials-file", old.folder / "credentials.json")
    made = json.loads(trilith("backup", "restore", file, new.folder, *keys, "--json").stdout)
    assert made["lost_keys"] == []
    for node in old.config.chunkd:
        trilith("backup", "adopt", old.folder / node.directory, "--dir", new.folder)
    use_long_timeouts(new.folder, horizon_s=2, trash_s=0)
    with new:
        yield Restored(new, content, later, saved["revision"], saved_at)


@pytest.mark.guarantee
def test_a_restored_cluster_has_all_that_was_acknowledged_before_the_snapshot(restored: Restored) -> None:
    site, http = restored.site, Http(restored.site.access())
    found = json.loads(trilith("backup", "check", site.folder, "--json").stdout)
    assert (found["missing"], found["thin"], found["silent"], found["objects"]) == (0, 0, [], [])
    assert found["chunks"] > 10
    repaired = json.loads(trilith("backup", "check", site.folder, "--json", "--repair").stdout)
    # --repair also reports the replicas that were acknowledged late, after the snapshot
    assert (repaired["untold"], repaired["under_replicated"]) == (0, 0)
    restored.content.check(site)
    assert http.s3("GET", "/versions?cors=").status == 200
    assert b"<Days>30</Days>" in http.s3("GET", "/versions?lifecycle=").body
    locked = http("DELETE", f"/buckets/versions/objects/locked?version={restored.content.locked}")
    assert locked.headers["x-error-code"] == "ObjectLocked"
    assert http("PUT", "/buckets/versions/objects/big", bytes(MIB)).headers["x-error-code"] == "QuotaExceeded"
    trilith("mb", "anns", access=site.access(), key=restored.content.user)
    assert [path for path in restored.later if http("GET", path).status == 404]  # written after the snapshot


def test_a_restored_cluster_accepts_writes_with_far_higher_revisions_and_can_be_saved(restored: Restored) -> None:
    site, http = restored.site, Http(restored.site.access())
    data = random_bytes(10 * MIB)
    assert http("PUT", "/objects/new", data).status == 201
    assert http("GET", "/objects/new").body == data
    version = http("PUT", "/buckets/versions/objects/new", b"newer").headers["x-version-id"]
    assert int(version[:16], 16) > restored.revision + (1 << 40)
    assert site.status()["state"] == "ok"
    saved = json.loads(
        trilith(
            "backup",
            "add",
            site.folder / "file",
            "--metadata-only",
            "--dir",
            site.folder,
            "--json",
            env=BACKUP_PASSWORD_ENV,
        ).stdout
    )
    assert saved["revision"] > restored.revision


def test_only_orphans_are_deleted_from_the_disks_after_a_restore(restored: Restored) -> None:
    """The chunks written after the snapshot are orphans. They are deleted once the cluster is resumed."""
    site, disks = restored.site, restored.site.folder.parent / "o"
    referenced: int = json.loads(trilith("backup", "check", site.folder, "--json").stdout)["chunks"]

    def orphans_deleted() -> bool:
        # a write advances the state time, and with it the horizon; this object is inline and has no chunk
        assert Http(site.access())("PUT", "/objects/inline", b"x").status in (200, 201)
        return len({path.name for path in replicas_below(disks)}) == referenced + 2  # the stripe has three files

    assert not orphans_deleted()
    assert "garbage collection" in trilith("resume", "--yes", "--dir", site.folder).stdout
    block_until(orphans_deleted, logs=site.log_tails)
    restored.content.check(site)


def test_a_restored_bucket_goes_back_to_its_snapshot_and_to_a_time(restored: Restored) -> None:
    site, path = restored.site, "/buckets/past/objects/k"

    def restore(point: str) -> bytes:
        trilith("bucket", "restore", "past", "--to", point, "--yes", "--dir", site.folder)
        return Http(site.access())("GET", path).body

    assert digest(restore("good")) == restored.content.previous
    assert restore(restored.saved_at) == b"overwritten"
    trilith("bucket", "snapshot", "past", "good", "--remove", "--dir", site.folder)
    assert json.loads(trilith("check", "--dir", site.folder, "--json").stdout)["counters"]["past"] == []


def test_check_names_the_objects_that_lost_all_replicas(restored: Restored) -> None:
    site = restored.site
    lost = restored.content.chunk_of["one-chunk"]
    files = [path for path in replicas_below(site.folder.parent / "o") if path.name == lost]
    assert len(files) == 3
    data = files[0].read_bytes()
    for file in files:
        file.unlink()
    check = ("backup", "check", site.folder)
    found = json.loads(trilith(*check, "--json", "--repair", code=CommandExit.INCOMPLETE).stdout)
    assert [(one["bucket"], one["key"], one["version_id"], one["missing"]) for one in found["objects"]] == [
        ("default", "one-chunk", "null", 1)
    ]
    text = trilith(*check, code=CommandExit.INCOMPLETE).stdout
    assert "default/one-chunk version null: 1 chunk missing" in text
    trilith("process", "stop", "steward-1", "--dir", site.folder)  # it would repair the chunk before the check
    files[0].write_bytes(data)
    found = json.loads(trilith(*check, "--json", code=CommandExit.INCOMPLETE).stdout)
    trilith("process", "start", "steward-1", "--dir", site.folder)
    assert (found["missing"], found["thin"], found["objects_thin"]) == (0, 1, 1)
    read = Http(site.access())("GET", "/objects/one-chunk")
    assert digest(read.body) == restored.content.objects["/objects/one-chunk"]
