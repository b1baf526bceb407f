"""Processes of an earlier release start their children from the files of this release, after an upgrade in place."""

import json
import re
import shutil
import subprocess
import sys

import pytest

from cluster.local.endpoints import read_endpoints
from tests.driver import trilith
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server, contents
from tests.stored.releases import CHECKOUT, RELEASES, copy_program
from trilith import __version__

pytestmark = [pytest.mark.probe, pytest.mark.real_starts]

RELEASE = RELEASES[5]
"""The last release before the packages of `api` moved into ten folders."""

OBJECTS = contents(1)


def install_this_release(source):
    for package in ("api", "chunkd", "cluster", "metaraft"):
        shutil.rmtree(source / package)
        (source / package).symlink_to(CHECKOUT / package)
    shutil.copy(CHECKOUT / "trilith.py", source)


def test_the_supervisor_of_an_earlier_release_starts_its_roles_and_fills_a_new_drive(folder, tmp_path):
    source = copy_program(RELEASE.commit, tmp_path / "source")
    with Drives(folder) as drives:
        folders = [drives.mount(f"d{number}", "tmpfs") for number in range(1, 5)]
        with Server(*folders, enter=[*drives.enter, "env", f"PYTHONPATH={source}"], new=True) as server:
            server.put(OBJECTS)
            install_this_release(source)

            for name in ("meta-1", "chunk-1", "steward-1", "api-1"):
                trilith("process", "restart", name, "--dir", folders[0], enter=drives.enter)
                server.wait_ok()

            drives.run("umount", "--lazy", folders[3])
            block_until(lambda: "mount point without its drive" in server.findings(), retried=(OSError,))
            drives.run("mount", "-t", "tmpfs", "-o", "size=4g", "tmpfs", folders[3])
            block_until(lambda: any(drives.seen(folders[3]).glob("chunk-*/format")))
            server.wait_ok()
            assert not server.lacks(OBJECTS)
            assert re.search(rf"meta-1 +{__version__}\n", trilith("level", "--dir", folders[0], enter=drives.enter))
            assert "another version was installed" not in server.said  # the supervisor is still that of the release


def test_the_other_tasks_run_under_the_module_paths_of_an_earlier_release(folder, tmp_path):
    def run(*words):
        return subprocess.check_output([sys.executable, "-P", "-m", *map(str, words)], text=True)

    (declaration := tmp_path / "buckets.toml").write_text("[bucket.declared]\n")
    (backup := tmp_path / "backup").mkdir()
    folder.mkdir(exist_ok=True)
    with Server(folder, new=True) as server:
        server.put(OBJECTS)
        run("api.declarations.file", declaration, folder, read_endpoints(folder).operator)
        assert server.http.s3("HEAD", "/declared").status == 200
        assert json.loads(run("api.admin.local.counters", folder))
        assert json.loads(run("api.admin.local.check", folder, '{"format": "json"}'))
        trilith("backup", "add", backup, "--full", "--dir", folder)
        run("api.backup", folder, backup, 3)
        request = json.dumps({"destination": str(backup)})
        listing = json.loads(run("api.backup.requested", folder, "ls", request, "host"))
        assert [entry["key"] for entry in listing["entries"]] == ["declared", "files"]
