"""A server in a btrfs subvolume whose quota is much smaller than the drive."""

from contextlib import suppress

import pytest

from cluster.limits import GIB, MIB
from tests.polling import block_until
from tests.probe.mounted_drives import Drives
from tests.probe.servers import Server
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

QUOTAS = {
    "own": "btrfs qgroup limit 400M share",
    # sysfs does not show which subvolumes a higher qgroup has.
    "hidden": "btrfs qgroup create 1/1 . && btrfs qgroup assign 0/256 1/1 . && btrfs qgroup limit 400M 1/1 .",
}


def is_stored(server, key, size=8 * MIB):
    with suppress(ConnectionError):  # a refusal may close the connection before the body is sent
        return server.http.s3("PUT", f"/files/{key}", random_bytes(size)).status == 200
    return False


@pytest.mark.parametrize("quota", QUOTAS)
def test_a_full_quota_is_reported_and_deletes_free_it(folder, quota):
    with Drives(folder) as drives:
        drive = drives.mount("drive", "btrfs", 20 * GIB)
        prepare = "btrfs subvolume create share && btrfs quota enable . && btrfs quota rescan -W ."
        drives.run("sh", "-c", f"cd {drive} && {prepare} && {QUOTAS[quota]}")
        with Server(drive / "share", enter=drives.enter, new=True) as server:
            count = next(number for number in range(60) if not is_stored(server, number))
            for size in (MIB, 100_000):
                all(is_stored(server, f"{size}-{number}", size) for number in range(40))
            status = block_until(server.status, lambda status: status["chunkds"][0]["state"] == "full")
            assert (count > 10, status["state"]) == (True, "unavailable")
            assert status["chunkds"][0]["bytes_free"] < 400 * MIB
            for number in range(count):
                block_until(lambda: server.http.s3("DELETE", f"/files/{number}").status == 204)  # noqa: B023
            block_until(lambda: is_stored(server, "new"), timeout_s=120, logs=server.findings)
