"""An erasure-coded bucket on real daemons, for tests of the steward and of the commands."""

from contextlib import asynccontextmanager

import trio

from api.steward.repair.reconciler import Reconciler
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.model import CODED_BYTES_MIN, ErasureCoded
from metaraft.protocol.queries.chunks import ListChunks
from tests.api.steward.local_steward import steward
from tests.polling import TIMEOUT_S, until
from tests.seeded import random_bytes

SCHEME = ErasureCoded(4, 2)


class Stripes:
    """Objects of one stripe each in `bucket`. Disks are named by their numbers, and fragments by their indexes."""

    def __init__(self, o, s):
        self.o, self.steward = o, s
        self.contents = {}
        self.ids = [client.disk_id for client in o.disks.clients]

    async def commit(self, command):
        return await self.o.meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)

    async def put(self, key, size=CODED_BYTES_MIN + 70_000, files=6):
        """Store an object, and return its stripe once the rows name this many files."""
        self.contents[key] = random_bytes(size)
        await self.o.put(key, self.contents[key])
        await until(lambda: self.layout(key), lambda layout: sum(map(len, layout)) >= files)
        return await self.stripe(key)

    async def stripe(self, key):
        [ref] = (await self.o.find(key)).version.body.parts[0].chunks
        page = await self.o.meta.read(ListChunks(), deadline=trio.current_time() + TIMEOUT_S)
        return next(chunk for chunk in page.chunks if chunk.chunk_id == ref.chunk_id)

    async def layout(self, key):
        """The disks that the row of each fragment names."""
        return [sorted(map(self.ids.index, holders)) for holders in (await self.stripe(key)).file_holders]

    def file(self, stripe, index):
        fragment = stripe.fragments[index]
        return self.o.disks.chunk_file(self.ids.index(fragment.holders[0]), fragment.chunk_id)

    def flip(self, stripe, index, offset):
        fragment = stripe.fragments[index]
        self.o.disks.flip(self.ids.index(fragment.holders[0]), fragment.chunk_id, offset)

    def reconciler(self):
        return Reconciler(self.o.meta, self.o.disks.nodes, self.o.disks.config.timings)

    async def repair(self):
        await self.reconciler().repair_all(self.steward.epoch)

    async def assert_whole(self):
        """Each fragment is on one disk of its own, and all objects can be read."""
        for key, content in self.contents.items():
            stripe = await self.stripe(key)
            assert len(stripe.holders) == sum(map(len, stripe.file_holders)) == 6
            assert all(self.file(stripe, index).exists() for index in range(6))
            assert await self.o.get(key) == content


@asynccontextmanager
async def coded(root, zones="abcabc"):
    """A daemon for each letter of `zones`, and a bucket coded 4+2."""
    async with steward(root, nodes=len(zones), zones=zones) as (o, s):
        found = Stripes(o, s)
        await found.commit(SetScheme("bucket", SCHEME))
        yield found
