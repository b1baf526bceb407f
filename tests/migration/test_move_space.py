"""A move with the least free space that its plan accepts, on small file systems with data that a real MinIO wrote.

The move is killed at each of the `KILL_POINTS`, and must finish at the next start.
"""

import hashlib
import os
import shutil
import subprocess
import sys
from functools import cache
from typing import NamedTuple

import pytest

from api.migration.minio.drives.volume import Volume
from api.migration.minio.takeover.findings import read_minio_data_and_settings
from api.migration.minio.takeover.plan import TakeoverPlan
from cluster.limits import CHUNK_BYTES, GIB, KIB, MIB
from cluster.planner.model import Choices
from tests.clients.environments import program
from tests.driver import TRILITH
from tests.folders import DISK, short_folder
from tests.migration.filling import configure, put, upload
from tests.migration.killed import FROZEN, kill_all
from tests.migration.stores import ENCODING, KEY_NAME, VARIABLES, Service
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.seeded import random_bytes

pytestmark = pytest.mark.clients

LARGE = 48 * MIB
"""The size of the largest key. A second copy of such a key does not fit into the free space."""

DAMAGED = ("/films/b-damaged", "/films/e-damaged-parts", "/versions/b-damaged-middle")
ENVIRONMENT = VARIABLES | ENCODING | {"TRILITH_TAKEOVER": "move", "TRILITH_ACCEPT_LOSSES": str(len(DAMAGED))}

SSE_S3 = {"x-amz-server-side-encryption": "AES256"}
SSE_KMS = {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": KEY_NAME}
VIDEO, TEXT = {"content-type": "video/mp4"}, {"content-type": "text/plain"}  # MinIO compresses only the text

BODY = "http.client.send"
KILL_POINTS = {
    "creating the cluster": (r"rename.*draft'.*cluster\.toml'", 1),
    "creating a bucket": ("PUT /films ", 1),
    "copying the first object": (f"PUT /films/a-plain => {BODY}", 40),
    "saving format.json": (r"rename.*format\.json\.minio'", 1),
    "locking MinIO out": (r"rename.*format\.json\.new", 1),
    "writing the first journal": ("rename.*moved-to-trilith", 1),
    "removing the first metadata file": (r"os.remove.*/films/a-plain/xl\.meta", 1),
    "removing the first part file": (r"os.remove.*part\.1", 1),
    "removing an empty folder": ("os.rmdir.*/films/a-plain'", 1),
    "copying a damaged object": (f"PUT /films/b-damaged => {BODY}", 40),
    "after a failed copy": (r"PUT /films/b-damaged => GET /films\?", 1),
    "deleting the chunks of a failed copy": (r"os.remove.*/space-1/", 3),
    "before an encrypted object": ("PUT /films/c-encrypted", 1),
    "copying an encrypted object": (f"PUT /films/c-encrypted => {BODY}", 44),
    "reading an encrypted object back": (r"PUT /films/c-encrypted => GET /films\?", 1),
    "between encrypted parts": (r"PUT /films/d-encrypted-parts\?partNumber=3", 1),
    "copying an encrypted part": (rf"PUT /films/d-encrypted-parts\?partNumber=2 => {BODY}", 20),
    "completing an upload": (r"POST /films/d-encrypted-parts\?uploadId", 1),
    "removing the parts of an upload": (r"os.remove.*d-encrypted-parts => os.remove.*part\.\d", 2),
    "before a damaged part": (rf"PUT /films/e-damaged-parts\?partNumber=2 => {BODY}", 20),
    "after a failed upload": (r"PUT /films/e-damaged-parts\?partNumber=2 => GET /films\?", 1),
    "copying after a failed upload": (f"PUT /films/f-repairable => {BODY}", 40),
    "copying a compressed object": (f"PUT /logs/compressed => {BODY}", 2),
    "removing a compressed and encrypted object": (r"os.remove.*/logs/encrypted/xl\.meta", 1),
    "removing small objects": (r"os.remove.*/small/.*xl\.meta", 20),
    "between two versions": ("PUT /versions/a-intact", 2),
    "before a damaged version": ("PUT /versions/b-damaged-middle", 2),
    "removing the versions around a damaged one": ("shutil.rmtree.*/versions/b-damaged-middle/", 2),
    "after the key with a damaged version": (f"PUT /versions/c-last => {BODY}", 40),
    "recording the end": (r"PUT /versions/c-last => rename.*cluster\.toml'", 1),
}


class Original(NamedTuple):
    """MinIO's folders, and the MD5 of each intact version by its path and id. The last id of a path is current."""

    folders: list
    digests: dict


def write_original(top, count):
    folders, digests = [top / f"d{number}" for number in range(count)], {}

    def add(path, body, headers=VIDEO):
        digests[path, put(store, path, body, headers) or "null"] = hashlib.md5(body).digest()

    with Service([program("minio")], folders, VARIABLES | ENCODING) as old:
        store = old.ready()
        for bucket in ("films", "logs", "small", "versions"):
            put(store, f"/{bucket}")
        configure(store, "versions", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
        for key in ("a-plain", "b-damaged", "f-repairable"):
            add(f"/films/{key}", random_bytes(LARGE))
        add("/films/c-encrypted", random_bytes(LARGE), VIDEO | SSE_S3)
        for key, headers in (("d-encrypted-parts", SSE_KMS), ("e-damaged-parts", SSE_S3)):
            parts = [random_bytes(size) for size in (LARGE // 2, LARGE // 2 - MIB, MIB)]
            upload(store, f"/films/{key}", parts, VIDEO | headers)
            digests[f"/films/{key}", "null"] = hashlib.md5(b"".join(parts)).digest()
        for key, headers in (("compressed", TEXT), ("encrypted", TEXT | SSE_S3)):
            add(f"/logs/{key}", b"".join(b"%s: line %d of a log\n" % (key.encode(), n) for n in range(70_000)), headers)
        for number in range(40):
            add(f"/small/{number}", random_bytes(number**2 * 300))
        for size in (MIB, 300 * KIB):
            add("/versions/a-intact", random_bytes(size))
        for size in (LARGE // 2 - MIB, MIB, LARGE // 2):
            add("/versions/b-damaged-middle", random_bytes(size))
        add("/versions/c-last", random_bytes(LARGE))
    for folder in folders:
        (single,), (last,) = folder.glob("films/b-damaged/*/part.1"), folder.glob("films/e-damaged-parts/*/part.3")
        middle = min(folder.glob("versions/b-damaged-middle/*/part.1"), key=os.path.getsize)
        for part in (single, last, middle):
            flip_bits(part, [part.stat().st_size - 1000])
    if count > 1:  # the first copy of this object has no correct chunk, and the second copy uses the parity
        shard = Volume(folders, ENVIRONMENT).drives.read_key("films", "f-repairable").versions[0].shards
        first = min(shard, key=lambda one: one.number)
        part = first.drive.folder / first.path / "part.1"
        flip_bits(part, range(1000, part.stat().st_size, CHUNK_BYTES // 2))
    lost = [(path, "null") for path in DAMAGED] + [[name for name in digests if name[0] == DAMAGED[2]][1]]
    return Original(folders, {name: digest for name, digest in digests.items() if name not in lost})


def flip_bits(path, offsets):
    with path.open("r+b") as file:
        for offset in offsets:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1]), offset)


@pytest.fixture(scope="module")
def original_on():
    with short_folder(DISK) as top:
        yield cache(lambda count: write_original(top / str(count), count))


@pytest.fixture
def drives():
    with short_folder(DISK) as top, Drives(top) as made:
        yield made


class SmallVolume:
    """A copy of MinIO's folders, each on a file system of 1 GiB."""

    def __init__(self, drives, original, kind="ext4"):
        self.drives, self.original = drives, original
        self.mounts = [drives.mount(folder.name, kind, GIB) for folder in original.folders]
        self.folders = [mount / "minio" for mount in self.mounts]
        for source, folder in zip(original.folders, self.folders, strict=True):
            if kind == "btrfs":
                drives.run("btrfs", "--quiet", "subvolume", "create", folder)
            drives.run("cp", "--archive", "--no-target-directory", source, folder)
            drives.run("sync", "--file-system", folder)

    def planned_spaces(self):
        seen = [*map(self.drives.seen, self.folders)]
        findings = read_minio_data_and_settings(Volume(seen, ENVIRONMENT))
        planned = TakeoverPlan.from_findings(findings, [one / ".trilith" for one in seen], Choices(), moves=True)
        return planned.space_by_file_system()

    def leave_minimum_free(self, extra=0):
        """Fill each drive until the plan has less than 64 KiB, plus `extra`, to spare."""
        for mount, space in zip(self.mounts, self.planned_spaces(), strict=True):
            self.fill(mount, space.needed + space.reserve + 32 * KIB + extra)
        assert extra or all(0 <= one.free - one.needed - one.reserve < 64 * KIB for one in self.planned_spaces())

    def fill(self, mount, free):
        with (self.drives.seen(mount) / "other files").open("ab") as file:
            os.posix_fallocate(file.fileno(), file.tell(), shutil.disk_usage(file.name).free - free)
        self.drives.run("sync", "--file-system", mount)

    def start(self, command=TRILITH, **variables):
        return Service([*self.drives.enter, *command], self.folders, ENVIRONMENT | variables, "--apis=1")

    def plan(self):
        line = [*self.drives.enter, *TRILITH, "import", "minio", *self.folders, "--plan"]
        environ = os.environ | ENVIRONMENT | {"TRILITH_DIR": str(self.mounts[0] / "none")}
        return subprocess.run(line, env=environ, capture_output=True, text=True, check=False)

    def kill_at(self, pattern, matches):
        with self.start([sys.executable, "-m", "tests.migration.killed", pattern, str(matches)]) as new:
            try:
                block_until(lambda: FROZEN in new.said or "is ready" in new.said or new.process.poll() is not None)
                assert FROZEN in new.said, new.said
            finally:
                kill_all(new.process.pid)

    def assert_served_by(self, service):
        store, current = service.ready(), {path: digest for (path, _), digest in self.original.digests.items()}
        for (path, version), digest in self.original.digests.items():
            assert hashlib.md5(store.must("GET", path, {"versionId": version}).body).digest() == digest, path
        assert hashlib.md5(store.must("GET", DAMAGED[2]).body).digest() == current[DAMAGED[2]]

    def assert_minio_serves(self):
        with Service([*self.drives.enter, program("minio")], self.folders, VARIABLES | ENCODING) as old:
            self.assert_served_by(old)

    def assert_move_finishes(self, *kept):
        with self.start() as new:
            self.assert_served_by(new)
            assert "retrying" not in new.said
            assert [new.store.send("HEAD", path).status for path in DAMAGED[:2]] == [404, 404]
            put(new.store, "/films/new", random_bytes(CHUNK_BYTES))
        for folder in map(self.drives.seen, self.folders):
            assert {f"/{one.parent.relative_to(folder)}" for one in folder.glob("[!.]*/**/xl.meta")} == {
                *DAMAGED,
                *kept,
            }
            assert len([*folder.glob("versions/*/*/part.1")]) == 1


@pytest.mark.sample(
    "1-reading an encrypted object back",
    "1-after a failed upload",
    "1-removing the versions around a damaged one",
    rest="soak",
)
@pytest.mark.parametrize("point", KILL_POINTS)
@pytest.mark.parametrize("count", [1, 4])
def test_a_move_with_the_minimum_of_free_space_finishes_after_a_kill(drives, original_on, count, point):
    volume = SmallVolume(drives, original_on(count))
    volume.leave_minimum_free()
    volume.kill_at(*KILL_POINTS[point])
    volume.assert_move_finishes()


def test_a_move_past_damaged_and_immutable_files_finishes_once_the_loss_is_accepted(drives, original_on):
    volume = SmallVolume(drives, original_on(1))
    drives.run("chattr", "+i", volume.folders[0] / "small/39/xl.meta")
    volume.leave_minimum_free()
    assert ((planned := volume.plan()).returncode, "this user cannot delete" in planned.stdout) == (0, True), planned
    assert "by setting TRILITH_ACCEPT_LOSSES=3" in volume.start(TRILITH_ACCEPT_LOSSES="").refusal()
    volume.assert_move_finishes("/small/39")


def test_a_copy_has_the_versions_after_a_damaged_one_once_the_loss_is_accepted(original_on):
    with short_folder(DISK) as top:
        folders, path = [shutil.copytree(original_on(1).folders[0], top / "minio")], DAMAGED[2]
        shutil.rmtree(folders[0] / "films")
        with Service(TRILITH, folders, VARIABLES | ENCODING, "--apis=1") as refused:
            assert "TRILITH_ACCEPT_LOSSES=1" in refused.refusal()
        with Service(TRILITH, folders, VARIABLES | ENCODING | {"TRILITH_ACCEPT_LOSSES": "1"}, "--apis=1") as new:
            store = new.ready()
            for version, digest in ((name[1], md5) for name, md5 in original_on(1).digests.items() if name[0] == path):
                assert hashlib.md5(store.must("GET", path, {"versionId": version}).body).digest() == digest
            assert hashlib.md5(store.must("GET", path).body).digest() == digest


def test_a_move_resumes_on_a_drive_that_a_failed_copy_has_filled(drives, original_on):
    volume = SmallVolume(drives, original_on(1))
    volume.kill_at(*KILL_POINTS["after a failed copy"])
    volume.fill(volume.mounts[0], 255 * MIB)  # less than the reserve
    volume.kill_at("PUT /films/b-damaged", 1)
    assert shutil.disk_usage(drives.seen(volume.mounts[0])).free > 255 * MIB + LARGE // 2


@pytest.mark.sample("snapshot", rest="soak")
@pytest.mark.parametrize("kind", ["snapshot", "hard links"])
def test_the_plan_refuses_a_move_that_would_free_nothing(drives, original_on, kind):
    volume = SmallVolume(drives, original_on(1), "btrfs" if kind == "snapshot" else "ext4")
    (folder,), nightly = volume.folders, volume.mounts[0] / "nightly"
    volume.leave_minimum_free(extra=32 * MIB)
    if kind == "snapshot":
        drives.run("btrfs", "--quiet", "subvolume", "snapshot", "-r", folder, nightly)
    else:
        drives.run("cp", "--archive", "--link", folder, nightly)
    assert ((refused := volume.plan()).returncode, kind in refused.stdout) == (8, True), refused
    assert "NothingFreed" in volume.start().refusal()
    volume.assert_minio_serves()
    if kind == "snapshot":
        drives.run("btrfs", "--quiet", "subvolume", "delete", "--commit-after", nightly)
        drives.run("btrfs", "--quiet", "subvolume", "sync", "-s", "1", folder)
    else:
        drives.run("rm", "--recursive", nightly)
    volume.assert_move_finishes()


def test_a_snapshot_that_is_taken_before_a_restart_is_found_before_minio_is_locked_out(drives, original_on):
    volume = SmallVolume(drives, original_on(1))
    volume.leave_minimum_free(extra=8 * MIB)
    volume.kill_at(*KILL_POINTS["creating a bucket"])
    drives.run("cp", "--archive", "--link", volume.folders[0] / "films", volume.mounts[0] / "nightly")
    assert "NothingFreed" in volume.start().refusal()
    volume.assert_minio_serves()
