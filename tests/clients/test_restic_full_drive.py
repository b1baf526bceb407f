"""restic fills the drive of a server, prunes, and backs up again without waiting."""

import re
import shutil
import subprocess

import pytest

from cluster.limits import GIB, MIB
from tests.clients.environments import program
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server
from tests.seeded import random_bytes
from tests.stored.volumes import ROOT

pytestmark = pytest.mark.clients


def test_restic_prunes_on_a_full_drive(tmp_path):
    def command(line):
        if line == "backup .":  # the unchanged files leave packs that are partly used
            for number in range(0, 80, 1 + (source / "0").exists()):
                (source / str(number)).write_bytes(random_bytes(MIB))
        variables = {"AWS_ACCESS_KEY_ID": ROOT[0], "AWS_SECRET_ACCESS_KEY": ROOT[1], "RESTIC_PASSWORD": "of the test"}
        words = [program("restic"), "--no-cache", f"--repo=s3:{server.url}/files", *line.split()]
        return subprocess.Popen(words, cwd=source, env=variables, stderr=subprocess.PIPE, text=True)

    def restic(line):
        with command(line) as running:
            errors = running.stderr.read()
        assert (running.returncode, errors) == (0, ""), line

    (source := tmp_path / "source").mkdir()
    (small := tmp_path / "small").mkdir()
    for number in range(40_000):  # makes an index of over 1 MiB, which the prune must write again
        (small / str(number)).write_text(str(number))
    with Drives(tmp_path) as drives:
        drive = drives.mount("drive", "ext4", 40 * GIB)  # so large that the member's reserve exceeds the disk's
        with Server(drive / "data", enter=drives.enter, new=True) as server:
            server.wait_ok()
            total, _, free = shutil.disk_usage(drives.seen(drive))
            drives.run("fallocate", "-l", str(free - total // 100 - 225 * MIB), drive / "other")
            for line in ("init", f"backup {small}", *["backup ."] * 4):
                restic(line)
            with command("backup .") as refused:
                error = refused.stderr.readline()
                refused.kill()  # it would retry for minutes
            assert "full" in error
            for line in ("unlock", "forget --keep-last 1 --prune --max-repack-size 0", "backup .", "check --read-data"):
                restic(line)
            index = server.http.s3("GET", "/files?list-type=2&prefix=index%2F").body
            assert max(map(int, re.findall(rb"<Size>(\d+)", index))) > MIB
