"""A cluster in the test's process with a folder for its full backups, and clusters that are restored from them."""

from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from api.host.backup.add import add_backup_run
from api.host.backup.opening import open_destination
from api.operator.admin.action import connect_to_cluster
from cluster.config import FILE_NAME, dump
from cluster.identity import Credentials, write_credentials
from cluster.local.restored import RestoreRecord, SnapshotInfo, write_restore_record
from metaraft.backup.restore import restore_member_from_backup
from metaraft.backup.runs import find_backup_record
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.commands.chunks import ReleaseChunkReferences
from tests.api import whole_cluster
from tests.api.cli.served import invoke
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from tests.replicas import replicas_below


def body_of(key):
    return key.encode().ljust(10, b".") * 1000


def flip(file, offset=100):
    data = bytearray(file.read_bytes())
    data[offset] ^= 1
    file.write_bytes(data)


async def blocking(function, *arguments, **options):
    return await trio.to_thread.run_sync(partial(function, *arguments, **options))


class BackedUpCluster:
    def __init__(self, cluster, folder):
        self.cluster, self.config, self.folder = cluster, cluster.config, folder
        self.base = Path(self.config.base)
        (self.base / FILE_NAME).write_text(dump(self.config))
        cluster.write_key()
        write_credentials(self.base / "credentials.json", Credentials(ACCESS, SECRET))

    async def put(self, *keys):
        for key in keys:
            await self.cluster.put(f"/objects/{key}", body_of(key))

    async def delete(self, *keys):
        for key in keys:
            await self.cluster.done("DELETE", f"/objects/{key}")
        await self.cluster.commit(ReleaseChunkReferences(1000))

    async def assert_readable(self, *keys):
        for key in keys:
            assert (await self.cluster.get(f"/objects/{key}")).body == body_of(key), key

    async def lose(self, key):
        await self.cluster.wait_for_copies(key, 3)
        for file in replicas_below(self.base):
            if body_of(key) in file.read_bytes():
                file.unlink()

    async def commit(self, command):
        async with connect_to_cluster(replace(self.config, chunkd=())) as (meta, _):
            return await MetaCalls(meta, self.config.timings).commit(command)

    async def record(self):
        return await find_backup_record(MetaCalls(self.cluster.apps.meta, self.config.timings), str(self.folder))

    async def add(self, keep=0, **options):
        return await blocking(add_backup_run, self.config, str(self.folder), keep, **options)

    async def command(self, *words, code=0):
        return await blocking(invoke, *words, "--dir", self.base, code=code)

    def files(self, kind):
        return sorted(filter(Path.is_file, (self.folder / "trilith-backup" / kind).rglob("*")))


@asynccontextmanager
async def running_site(folder, **options):
    async with running_cluster(members=1, **options) as cluster:
        yield BackedUpCluster(cluster, folder)


@asynccontextmanager
async def restored_site(folder, **options):
    """A cluster with the metadata of the newest run, and empty disks."""

    def prepare(config, member):
        with open_destination(str(folder), Path(config.base)) as destination:
            run, file = destination.choose_backup_run(None), destination.scratch / "file"
            destination.fetch_metadata(run, file)
            write_restore_record(Path(config.base), RestoreRecord(SnapshotInfo("", 0, 0, 0, 0), (), run.name))
            restore_member_from_backup(file, config, member)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(whole_cluster, "create_member_files", prepare)
        async with running_site(folder, **options) as site:
            yield site
