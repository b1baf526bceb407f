"""Erasure-coded buckets over real chunk daemons, and damage to their fragments."""

from contextlib import asynccontextmanager, contextmanager

from structlog.testing import capture_logs

from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.model import ErasureCoded
from metaraft.protocol.queries.stripes import GetStripes
from tests.api.local_operations import LIMITS, running_operations
from tests.polling import until
from tests.replicas import stored_sizes

ZONES = {ErasureCoded(2, 1): "abc", ErasureCoded(4, 2): "aabbcc", ErasureCoded(8, 3): "aaabbbcccdd"}


@asynccontextmanager
# frozen.
async def coded_operations(root, scheme=ErasureCoded(4, 2), zones=None, limits=LIMITS, most_s=120, **timings):  # noqa: B008
    """The operations with `scheme` on the bucket `bucket`, and a daemon for each letter of `zones`."""
    zones = zones or ZONES[scheme]
    async with running_operations(root, nodes=len(zones), zones=zones, limits=limits, most_s=most_s, **timings) as o:
        o.meta.state.do(SetScheme("bucket", scheme))
        yield o


def stripes_of(o, found):
    """The stripes of an object of one part, in order, with their current holders."""
    [part] = found.version.body.parts
    return [o.meta.state.ask(GetStripes((ref.chunk_id,), part.scheme)).stripes[0] for ref in part.chunks]


async def put_whole(o, key, data):
    """Write an object, and wait until each fragment has a holder. Returns it as a GET finds it, and its stripes."""
    await o.put(key, data)
    found = await o.find(key)
    stripes = await until(lambda: stripes_of(o, found), lambda some: all(all(one.holders) for one in some))
    return await o.find(key), stripes


def daemon_of(o, disk_id):
    return [client.disk_id for client in o.disks.clients].index(disk_id)


def file_of(o, fragment):
    return o.disks.chunk_file(daemon_of(o, fragment.holders[0]), fragment.fragment_id)


@contextmanager
def skipping_as_slow(o, number):
    """The reads inside must skip this daemon because it is slow, before its transfer fails."""
    with capture_logs() as logs:
        yield
    name = o.disks.clients[number].name
    assert next((entry["fault"] for entry in logs if "fault" in entry and entry["node"] == name), None) == "slow"


def stored_bytes(o):
    """The size of all replicas and fragments."""
    return sum(stored_sizes(o.disks.config.path(".")).values())


async def stop(o, *numbers):
    """Stop daemons, and wait until the API process has noticed."""
    for number in numbers:
        await o.disks.stop(number)
    await until(lambda: not any(o.disks.clients[number].connected for number in numbers))
