"""A host in this process, with members and with disks that no daemon serves."""

import shutil
from contextlib import asynccontextmanager, closing
from pathlib import Path

from cluster.config import FILE_NAME, load
from cluster.mirror_folders import mirror_folders
from metaraft.backup.backup_file import verify_backup_file
from metaraft.mirror.reader import find_mirrors
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.model import Disk
from metaraft.rows.lmdb import DATA_FILE
from metaraft.storage.database import Store
from tests.folders import short_folder
from tests.metaraft.cluster import SMALL, cluster_folder, members_of, soon
from tests.metaraft.metadata import disk_id
from tests.metaraft.mirror.drives import add_disk
from tests.polling import until


class Host:
    def __init__(self, config):
        self.config = config
        self.members = self.client = None
        self._changes = 0

    @property
    def member(self):
        return self.members.running[1]

    def disk(self, number):
        return Path(self.config.base, f"chunk-{number}")

    def add_disk(self, number, cluster_id=None, folder=""):
        add_disk(self.config, number, cluster_id, folder)

    async def commit(self, command):
        await self.client.commit(command, deadline=soon())

    async def change(self):
        self._changes += 1
        await self.commit(RegisterDisk(Disk(disk_id(1), "chunk-1", "zone", self._changes)))

    async def status(self, accept):
        return await until(self.member.mirror.status, accept)

    async def mirrored(self, number=1, *, instead_of=None):
        """Make a change, wait until the only mirror of a disk has it, and compare the rows that the mirror gives."""
        await self.status(lambda one: one.disk == f"chunk-{number}" and one.folder != str(instead_of))
        await self.change()
        index = self.member.journal.last_index
        await self.status(lambda one: one.last_index == index == self.member.store.applied and not one.problem)
        await until(lambda: len(mirror_folders(self.disk(number))) == 1)
        [mirror] = find_mirrors(self.disk(number))
        assert replayed(mirror) == self.member.store.summarize().set_hash
        return mirror

    async def restart(self):
        await self.members.stop(1)
        await self.members.start(1)


def replayed(mirror):
    verify_backup_file(mirror.base_file)
    with short_folder() as folder:
        shutil.copy(mirror.base_file, folder / DATA_FILE)
        with closing(Store.open(folder, cluster_id=mirror.cluster_id, limits=SMALL)) as store:
            store.apply(list(mirror.entries()))
            return store.summarize().set_hash


def flip(file, position):
    with file.open("r+b") as opened:
        opened.seek(position)
        opened.write(bytes([file.read_bytes()[position] ^ 1]))


@asynccontextmanager
async def host_with(disks, *, members=1, limits=SMALL):
    with cluster_folder(members=members, limits=limits) as config:
        host = Host(config)
        for number in range(1, disks + 1):
            host.add_disk(number)
        async with members_of(load(Path(config.base, FILE_NAME))) as (host.members, host.client):
            yield host
