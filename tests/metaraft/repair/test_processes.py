"""A lone member as a real process: it keeps a mirror on its own drive, and repairs what it finds while it runs."""

import os
import shutil
from pathlib import Path
from signal import SIGTERM

import pytest
from msgspec.structs import replace

from cluster.exit_codes import RoleExit
from cluster.limits import KIB, Timings
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.model import Replicated
from tests.metaraft.cluster import SMALL, client_of, cluster_folder, equal_rows, processes_of, soon
from tests.metaraft.mirror.drives import add_disk
from tests.polling import until

pytestmark = pytest.mark.probe


async def test_a_lone_member_restarts_to_repair_a_row_and_names_the_recovery_when_its_folder_is_gone():
    limits, timings = replace(SMALL, journal_segment_bytes=64 * KIB), Timings(scrub_interval_s=0.2)
    with cluster_folder(members=1, limits=limits, timings=timings) as config, processes_of(config) as processes:
        add_disk(config, 1)
        other = add_disk(config, 2, folder="second/chunk-2")
        processes.start(1)
        async with client_of(config) as client:
            await client.commit(CreateBucket("precious", "owner", Replicated(1)), deadline=soon())
            for _ in range(4):
                await client.commit(Touch(bytes(70 * KIB)), deadline=soon())
            await until(lambda: not config.path(f"meta-1/journal/{1:016}.segment").exists())
            [before] = await until(client.status, lambda found: equal_rows(found) and found[0].mirror.folder)
            assert (Path(before.mirror.folder).parents[1], before.mirror.shares_drive) == (other, True)
            with config.path("meta-1/store/data.mdb").open("r+b") as file:
                os.pwrite(file.fileno(), file.read(512 * KIB).replace(b"precious", b"previous"), 0)
            assert await processes.wait(1) == RoleExit.AGAIN
            processes.start(1)
            [after] = await until(client.status, equal_rows)
            assert after.set_hash == before.set_hash
            assert f"repaired its metadata from the mirror in {other}" in (
                said := after.mirror.mended.describe("meta-1")
            )
            assert said.endswith("no change was lost")
            assert said in processes.log(1)
        processes.signal(SIGTERM, 1)
        assert await processes.wait(1) == RoleExit.DONE
        shutil.rmtree(config.path("meta-1"))
        processes.start(1)
        assert await processes.wait(1) == RoleExit.CONFIG
        assert "`trilith recover" in processes.log(1).splitlines()[-1]
        assert "member replace" not in processes.log(1)
