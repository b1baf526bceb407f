"""Scenarios on three disks, each for some rules of garbage collection.

Garbage from the start is due after 30 seconds, and rounds are one second apart. The steward marks all garbage again
every 60 seconds, so a scenario checks any other rule before that.
"""

from collections.abc import Awaitable, Callable
from itertools import batched

import trio

from chaos.sim.cluster.transcript import Transcript
from chaos.sim.garbage.site import BUCKET, Site
from chaos.sim.simulate import Outcome
from metaraft.protocol.commands.backups import BackupProgress, ReportBackup, StartBackup
from metaraft.protocol.commands.buckets import SetScheme
from metaraft.protocol.commands.chunks import AddHolders, DropGarbage
from metaraft.protocol.commands.objects import DeleteObject
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import GetHolders, HoldersFound
from metaraft.protocol.results import GarbageChunk
from metaraft.rows.pause import PAUSE_KEY

HORIZON_S = 30.0

type Scenario = Callable[[Site], Awaitable[None]]


def simulate(seed: int, *, transcript: Transcript | None = None, scenario: Scenario | None = None) -> Outcome:
    """Play one scenario. By default the seeds take all scenarios in turn."""
    return Site(seed, 3, HORIZON_S, transcript).play(scenario or SCENARIOS[seed % len(SCENARIOS)])


async def down_disk(site: Site) -> None:
    """The garbage of a disk that is down is marked once, and deleted when the disk returns."""
    make_garbage(site, 10)
    await trio.sleep_until(25)
    site.steward.disconnect(site.daemons[0].name, 45)
    await _expect_replicas(site, 44, [10, 0, 0])
    marked = site.world.counts["marked chunks"]
    site.require(marked == 10, "needless work", f"10 chunks were marked {marked} times")
    await _expect_replicas(site, 52, [0, 0, 0])


async def slow_disk(site: Site) -> None:
    """A slow disk delays neither the other disks nor later garbage, and gets the garbage that its queue had to skip."""
    site.call_s[site.daemons[0]] = 15.0
    make_garbage(site, 3300)
    await trio.sleep_until(6)
    make_garbage(site, 10)
    await _expect_replicas(site, 44, [3310, 0, 0])
    site.call_s[site.daemons[0]] = 0.0
    await _expect_replicas(site, 56, [0, 0, 0])


async def backlog(site: Site) -> None:
    """With ten seconds of work, the disks hardly rest."""
    site.call_s.update(dict.fromkeys(site.daemons, 1.0))
    make_garbage(site, 1000)
    await _expect_replicas(site, 48, [0, 0, 0])


async def long_marking(site: Site) -> None:
    """While marking waits for the disks, the horizon still rises."""
    site.call_s.update(dict.fromkeys(site.daemons, 15.0))
    make_garbage(site, 700)
    await trio.sleep_until(10)
    revision = site.state.revision()
    await trio.sleep_until(45)
    site.require((await site.nodes.space.read()).horizon > revision, "pace", "the horizon stands still")


async def backup(site: Site) -> None:
    """Garbage that a backup holds is deleted when the backup ends."""
    revision = site.commit(StartBackup("/backup", "host", full=True)).revision
    make_garbage(site, 10)
    await _expect_replicas(site, 40, [10, 10, 10])
    site.commit(ReportBackup("/backup", revision, BackupProgress(), True))
    await _expect_replicas(site, 45, [0, 0, 0])


async def restart(site: Site) -> None:
    """A restarted daemon refuses deletions for one horizon, and is asked again after that."""
    await trio.sleep_until(30)
    make_garbage(site, 10)
    await trio.sleep_until(55)
    site.daemons[0].start()
    await _expect_replicas(site, 80, [10, 0, 0])
    await _expect_replicas(site, 100, [0, 0, 0])


async def late_acknowledgement(site: Site) -> None:
    """A holder that is added behind the cursor also deletes its replica."""
    (chunk_id,) = make_garbage(site, 1)
    await trio.sleep_until(25)
    site.steward.disconnect(site.daemons[0].name, 1000)
    await _expect_replicas(site, 40, [1, 0, 0])
    site.commit(AddHolders(site.scheme, (site.store(chunk_id, site.daemons[2:]),)))
    await _expect_replicas(site, 100, [1, 0, 0])


async def no_garbage(site: Site) -> None:
    """Daemons forget old acknowledgements although they get nothing to delete."""
    site.put("kept", [site.world.random.randbytes(32)])
    for _ in range(40):
        site.put("empty", [])
        await trio.sleep(1)
    site.require(not any(one.seen.count() for one in site.daemons), "memory", "a daemon keeps an old acknowledgement")


async def pause(site: Site) -> None:
    """Daemons also forget while a restored cluster is paused, and delete nothing."""
    site.state.rows.put(PAUSE_KEY, b"")
    await site.nodes.space.read(since=trio.current_time())
    make_garbage(site, 10)
    await no_garbage(site)
    await _expect_replicas(site, 45, [11, 11, 11])


async def reuse_in_queue(site: Site) -> None:
    """Chunks are referenced again, and wait in a queue until the horizon has passed that moment too."""
    site.call_s[site.daemons[0]] = 25.0
    ids = make_garbage(site, 300)
    await trio.sleep_until(38)
    site.put("again", ids)
    await trio.sleep_until(42)
    make_garbage(site, 1)
    await trio.sleep_until(115)
    _expect_whole(site, ids)


async def late_deletion(site: Site) -> None:
    """An old deletion arrives after the daemon has forgotten the new put, and after an old put with an equal prefix."""
    ids, daemon = make_garbage(site, 1), site.daemons[0]
    await _expect_replicas(site, 38, [0, 0, 0])
    horizon, disk_id = (await site.nodes.space.read()).horizon, daemon.disk.disk_id
    site.put("again", ids)
    for at in (39, 80):
        await trio.sleep_until(at)
        daemon.put(ids[0][:8] + bytes(24), 0, disk_id)
        daemon.delete(ids, horizon, disk_id)
        site.commit(DropGarbage(horizon, (GarbageChunk(site.scheme, ids[0], (disk_id,)),)))
        _expect_whole(site, ids)


async def surplus(site: Site) -> None:
    """Replicas that repair has dropped are deleted after one horizon, without a sweep."""
    site.scheme = Replicated(2)
    site.commit(SetScheme(BUCKET, site.scheme))
    site.put("kept", [chunk_id := site.world.random.randbytes(32)])
    await trio.sleep_until(15)
    site.store(chunk_id, site.daemons)  # so the first sweep, after 30 seconds, cannot delete it
    await trio.sleep_until(140)
    replicas = sum(len(daemon.disk.replicas) for daemon in site.daemons)
    site.require(replicas == 2, "pace", f"a chunk with two copies has {replicas} replicas")


SCENARIOS: tuple[Scenario, ...] = (
    down_disk,
    slow_disk,
    backlog,
    long_marking,
    backup,
    restart,
    late_acknowledgement,
    no_garbage,
    pause,
    reuse_in_queue,
    late_deletion,
    surplus,
)


def make_garbage(site: Site, chunks: int) -> list[bytes]:
    """Store and delete this number of chunks, and return their ids."""
    ids = [site.world.random.randbytes(32) for _ in range(chunks)]
    for batch in batched(ids, 500, strict=False):
        site.put("garbage", batch)
    site.commit(DeleteObject(BUCKET, "garbage"))
    return ids


async def _expect_replicas(site: Site, at: float, expected: list[int]) -> None:
    await trio.sleep_until(at)
    found = [len(daemon.disk.replicas) for daemon in site.daemons]
    site.require(found == expected, "pace", f"after {at} s the disks have {found} replicas, not {expected}")


def _expect_whole(site: Site, ids: list[bytes]) -> None:
    found = site.state.answer(GetHolders(site.scheme, tuple(ids)))
    assert isinstance(found, HoldersFound)
    for daemon in site.daemons:
        site.require(daemon.disk.replicas.keys() >= {*ids}, "dangling reference", f"{daemon.name} has lost a replica")
        is_holder = all(daemon.disk.disk_id in chunk.holders for chunk in found.chunks.values())
        site.require(is_holder, "lost holder", f"a row has lost {daemon.name}")
