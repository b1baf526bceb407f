"""No command starts an empty store in place of one whose drive is not mounted."""

import pytest

from tests.driver import trilith
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server, contents, refusal

pytestmark = pytest.mark.probe


def test_each_start_waits_for_the_drive_and_a_deleted_folder_starts_as_new(folder):
    with Drives(folder) as drives:
        store = (drive := drives.mount("usb", "ext4")) / "store"
        with Server(store, enter=drives.enter, new=True) as server:
            server.put(objects := contents(1))
        drives.run("umount", drive)
        (secret := folder / "secret").write_text("s" * 32)
        assert "which is not mounted" in refusal(store, enter=drives.enter)
        for words in (["up"], ["up", "--detach"], ["init"], ["autojoin", "--hosts=127.0.0.1", "--secret-file", secret]):
            assert "which is not mounted" in trilith(*words, store, enter=drives.enter, code=1)
        assert not any(drive.iterdir())
        drives.run("mount", "-o", "loop", f"{drive}.image", drive)
        with Server(store, enter=drives.enter) as server:
            assert not server.lacks(objects)
        drives.run("rm", "-r", store)
        assert "made cluster" in trilith("init", store, enter=drives.enter).stdout
