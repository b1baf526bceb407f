"""A cluster in one process with seven disks, of which a class may get the last four."""

from contextlib import asynccontextmanager

import trio

from api.core.data.locations import find_replicas
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import ErasureCoded
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.objects import GetObject
from tests.api.whole_cluster import running_cluster
from tests.polling import TIMEOUT_S, until
from tests.steady import skipping_idle_time

FAST, COLD = {1, 2, 3}, {4, 5, 6, 7}
IA = {"x-amz-storage-class": "STANDARD_IA"}


def ids(numbers):
    return tuple(number.to_bytes(16) for number in sorted(numbers))


class TieredCluster:
    def __init__(self, cluster):
        self.cluster, self.meta, self.read = cluster, cluster.apps.meta, cluster.read

    async def commit(self, command):
        await self.cluster.commit(command)
        await self.cluster.apps.nodes.space.read(since=trio.current_time())

    async def add_class(self):
        await self.commit(AddClass("STANDARD_IA", ErasureCoded(2, 1), ids(COLD)))

    async def defined(self):
        return (await self.read(GetSpace())).space.classes["STANDARD_IA"]

    async def disks_of(self, key):
        """The disks that the rows name for an object and that have the file; a disk once for each of its files."""
        found = await self.read(GetObject("default", key))
        files = {one.fragment_id: one.holders for stripe in found.stripes for one in stripe.fragments} or found.holders
        nodes = self.cluster.apps.nodes.responding_daemons()
        wanted = {node: [one for one, holders in files.items() if node.disk_id in holders] for node in nodes}
        there = await find_replicas(wanted, trio.current_time() + TIMEOUT_S)
        return sorted(int.from_bytes(disk_id) for disk_id, some in there.items() for _ in some)

    async def settled(self, key, pool, files=3):
        """Wait until an object has this many files, each on a disk of its own among `pool`. Returns the disks."""
        with skipping_idle_time():
            return await until(lambda: self.disks_of(key), lambda found: len(found) == len(pool & {*found}) == files)

    async def status(self):
        return await self.cluster.done("GET", "/status", app=self.cluster.apps.operator)


@asynccontextmanager
async def running_site():
    async with running_cluster(chunkds=7, stewards=1) as cluster:
        yield TieredCluster(cluster)
