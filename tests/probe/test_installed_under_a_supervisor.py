"""Processes of the previous release start their children from the files of this release, after an upgrade in place."""

import re
import shutil

import pytest

from tests.driver import trilith
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server, contents
from tests.stored.releases import CHECKOUT, OWN_LIBRARIES, RELEASES, copy_program
from trilith import __version__

pytestmark = [pytest.mark.probe, pytest.mark.real_starts]

OBJECTS = contents(1)


def install_this_release(source):
    for package in ("api", "chunkd", "cluster", "metaraft"):
        shutil.rmtree(source / package)
        (source / package).symlink_to(CHECKOUT / package)
    (source / "trilith.py").unlink()
    (source / "trilith").symlink_to(CHECKOUT / "trilith")
    for library in OWN_LIBRARIES:
        shutil.rmtree(source / library)


def test_the_supervisor_of_the_previous_release_starts_its_roles_and_fills_a_new_drive(folder, tmp_path):
    source = copy_program(RELEASES[-1].commit, tmp_path / "source")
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
