"""`TRILITH_TAKEOVER=move` on drives that a real MinIO has filled (docs/move/minio.md).

The move is killed at many points. At some of them, the file systems are also shut down without a flush.
"""

import os
import shutil
import subprocess
import sys

import pytest

from cluster.limits import MIB
from tests.clients.environments import program
from tests.driver import TRILITH
from tests.folders import DISK, short_folder
from tests.migration.facts import differences, read_facts
from tests.migration.filling import configure, fill, put
from tests.migration.killed import FROZEN, kill_all
from tests.migration.stores import ENCODING, RELEASES, VARIABLES, Service, damage, status
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.seeded import random_bytes

pytestmark = pytest.mark.clients

MOVE = {"TRILITH_TAKEOVER": "move"}
POWER_CUT = "the power fails"

MOMENTS = (
    (r"rename.*draft'.*cluster\.toml'", 1),
    ("POST / ", 6),
    ("PUT /bulk/", 3),
    (r"rename.*format\.json\.minio'", 1),
    (r"rename.*format\.json\.new", -1),
    (r"rename.*moved-to-trilith", 1),
    (r"rename.*moved-to-trilith", -2),
    (r"os.remove.*/bulk/.*xl\.meta", 2),
    (r"os.remove.*part\.1", 2),
    (r"os.rmdir.*/bulk/", 3),
    ("PUT /bulk/", 30, POWER_CUT),
    (r"rename.*moved-to-trilith", -1),
    (r"os.remove.*/bulk/.*xl\.meta", -30, POWER_CUT),
    ("PUT /bulk/", 25),
    (r"rename.*moved-to-trilith", 2),
    ("PUT /locked/", 4),
    (r"POST /plain/parts\?uploadId", 1),
    (r"os.remove.*/plain/nest/xl\.meta", -1),
    (r"os.remove.*/versions/.*xl\.meta", 3),
    (r"rename.*cluster\.toml'", 1),
)
"""The counts begin again with each start. A negative count is multiplied by the number of drives, so that the moment
lies between two drives."""


class Volume:
    """Drives of ext4 with all kinds of facts and `bulk_bytes` of additional objects, which are 90 % full."""

    def __init__(self, drives, count, bulk_bytes):
        self.drives, self.mounts = drives, [drives.mount(f"d{number}", "ext4") for number in range(count)]
        self.folders = [mount / "minio" for mount in self.mounts]
        with self.start([program("minio")]) as old:
            self.keys = fill(old.ready())
            put(old.store, "/bulk")
            configure(old.store, "bulk", "versioning", "VersioningConfiguration", "<Status>Enabled</Status>")
            for number in range(bulk_bytes // (4 * MIB)):
                put(old.store, f"/bulk/{number // 2:04}/a", random_bytes(4 * MIB + (number % 7 - 3) * 999_000))
            self.facts = read_facts(old.store, self.keys)
        for mount in map(drives.seen, self.mounts):
            _, used, free = shutil.disk_usage(mount)
            with (mount / "other files").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, max(1, free - (used + free) // 10))

    def start(self, command=TRILITH, *options, **variables):
        return Service([*self.drives.enter, *command], self.folders, VARIABLES | ENCODING | variables, *options)

    def plan(self, **variables):
        line = [*self.drives.enter, *TRILITH, "import", "minio", *self.folders, "--plan"]
        environ = os.environ | VARIABLES | ENCODING | {"TRILITH_DIR": str(self.mounts[0] / "none")} | variables
        return subprocess.run(line, env=environ, capture_output=True, text=True, check=False)

    def files(self):
        """The names of MinIO's files about objects."""
        tops = [one for folder in self.folders for one in self.drives.seen(folder).glob("[!.]*")]
        return {file for top in tops for file in top.rglob("*") if file.is_file()}

    def assert_refused_by(self, release):
        with self.start([program(release)]) as old:
            block_until(lambda: "Unable to use the drive" in old.said, logs=lambda: old.said)
            old.process.kill()


@pytest.fixture
def drives():
    with short_folder(DISK) as top, Drives(top) as made:
        yield made


@pytest.mark.sample("4", rest="soak")
@pytest.mark.parametrize("count", [1, 4])
def test_full_drives_are_moved_whole_despite_kills_and_power_cuts(drives, count):
    volume = Volume(drives, count, 600 * MIB)
    refused, files = volume.plan(), volume.files()
    assert (refused.returncode, "TRILITH_TAKEOVER=move the data fits" in refused.stdout) == (8, True), refused
    assert "TRILITH_TAKEOVER=move the data fits" in volume.start().refusal()
    assert volume.plan(**MOVE).returncode == 0
    releases = [*RELEASES]
    for number, (pattern, matches, *cut) in enumerate(MOMENTS):
        command = [sys.executable, "-m", "tests.migration.killed", pattern, str(max(matches, -matches * count))]
        with volume.start(command, "--apis=1", **(MOVE if number < 2 else {})) as new:
            try:
                block_until(lambda: FROZEN in new.said or "is ready" in new.said or new.process.poll() is not None)
                assert FROZEN in new.said, (pattern, new.said)
                assert new.store.send("GET", "/versions/same").status == 503
                drives.cut_power(*volume.mounts if cut else ())
            finally:
                kill_all(new.process.pid)
        drives.mount_again(*volume.mounts if cut else ())
        if volume.files() != files:
            volume.assert_refused_by(releases.pop() if releases else "minio")
    assert not releases
    with volume.start(TRILITH, "--apis=1") as new:
        assert differences(volume.facts, read_facts(new.ready(), volume.keys)) == {}, new.said
        put(new.store, "/plain/new", bytes(2 * MIB))
        drives.run(*TRILITH, "check", volume.folders[0], "--read")
    assert {one.name for folder in volume.folders for one in drives.seen(folder).iterdir()} == {
        ".minio.sys",
        ".trilith",
    }


def test_a_running_minio_is_noticed_and_what_cannot_be_carried_over_stays(tmp_path):
    def start(command=TRILITH, **variables):
        return Service(command, [tmp_path], VARIABLES | variables)

    with start([program("minio")]) as old:
        put(old.ready(), "/files")
        for key in ("moved", "damaged", "damaged/inner"):
            put(old.store, f"/files/{key}", random_bytes(300_000))
        put(old.store, "/files/described", b"text", {"x-minio-meta-kind": "own"})
        assert "MinIO is still running on these folders, as process" in start(**MOVE).refusal()
        old.store.must("GET", "/files/moved")
    damage(tmp_path, "files/damaged")
    assert "the header 'x-minio-meta-kind': it is left out" in start(**MOVE).refusal()
    assert "Everything else has been moved" in start(**MOVE, TRILITH_ACCEPT_LOSSES="1").refusal()
    with start(TRILITH_ACCEPT_LOSSES="2") as new:
        assert [new.ready().send("GET", f"/files/{key}").status for key in ("moved", "damaged/inner")] == [200, 200]
        assert "delete .minio.sys, files there" in status(tmp_path)
    assert {one.parent.name for one in tmp_path.glob("files/**/xl.meta")} == {"damaged", "described"}
    (tmp_path / ".trilith").rename(tmp_path / ".elsewhere")
    assert "which is missing" in start().refusal()
    (tmp_path / ".minio.sys/format.json.minio").rename(tmp_path / ".minio.sys/format.json")
    with start([program("minio")]) as old:
        assert old.ready().must("GET", "/files/described").headers["x-minio-meta-kind"] == "own"


@pytest.mark.sample("2-options0", rest="soak")
@pytest.mark.parametrize(("count", "options"), [(2, ()), (4, ("--copies=3",))])
def test_an_unfinished_copy_goes_on_as_a_move_and_a_drive_may_fail(tmp_path, count, options):
    folders = [tmp_path / f"d{number}" for number in range(count)]
    with Service([program("minio")], folders, VARIABLES | ENCODING) as old:
        keys = fill(old.ready())
        facts = read_facts(old.store, keys)
    for pattern, variables in (("PUT /plain/", {}), ("os.remove.*/plain/", MOVE)):
        command = [sys.executable, "-m", "tests.migration.killed", pattern, "3"]
        with Service(command, folders, VARIABLES | ENCODING | variables, "--apis=1", *options) as new:
            try:
                block_until(lambda: FROZEN in new.said or new.process.poll() is not None)
                assert FROZEN in new.said
            finally:
                kill_all(new.process.pid)
    if count == 4:
        shutil.rmtree(folders[0])
    with Service(TRILITH, folders, VARIABLES | ENCODING, "--apis=1", *options) as new:
        assert differences(facts, read_facts(new.ready(), keys)) == {}, new.said
    assert {one.name for one in folders[-1].iterdir()} == {".minio.sys", ".trilith"}
