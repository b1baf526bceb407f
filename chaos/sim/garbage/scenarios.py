"""Scenarios on three disks, each of which checks a few rules of garbage collection.

Garbage that exists at the start is due for deletion after 30 seconds, and collection rounds are one second apart. The
steward marks all garbage again every 60 seconds, so a scenario that tests any other rule must finish its check within
that time.
"""

from collections.abc import Awaitable, Callable
from itertools import batched

import trio

from chaos.sim.cluster.transcript import Transcript
from chaos.sim.garbage.site import BUCKET, GarbageCollectionCluster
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

type Scenario = Callable[[GarbageCollectionCluster], Awaitable[None]]


def simulate(seed: int, *, transcript: Transcript | None = None, scenario: Scenario | None = None) -> Outcome:
    """Play one garbage collection scenario. By default, consecutive seeds cycle through all scenarios."""
    return GarbageCollectionCluster(seed, 3, HORIZON_S, transcript).run_scenario(
        scenario or SCENARIOS[seed % len(SCENARIOS)]
    )


async def check_garbage_on_offline_disk(site: GarbageCollectionCluster) -> None:
    """Check that the garbage on a disk that is down is marked only once, and is deleted when the disk returns."""
    make_garbage(site, 10)
    await trio.sleep_until(25)
    site.steward.disconnect(site.daemons[0].name, 45)
    await _expect_replica_counts(site, 44, [10, 0, 0])
    marked = site.world.counts["marked chunks"]
    site.require(
        marked == 10, "needless work", f"10 garbage chunks were marked {marked} times in total, instead of once each"
    )
    await _expect_replica_counts(site, 52, [0, 0, 0])


async def check_slow_disk_delays_no_others(site: GarbageCollectionCluster) -> None:
    """Check that a slow disk delays neither garbage collection on the other disks nor the deletion of later garbage,
    and that it eventually deletes the garbage that was skipped while its queue was full."""
    site.delete_call_s[site.daemons[0]] = 15.0
    make_garbage(site, 3300)
    await trio.sleep_until(6)
    make_garbage(site, 10)
    await _expect_replica_counts(site, 44, [3310, 0, 0])
    site.delete_call_s[site.daemons[0]] = 0.0
    await _expect_replica_counts(site, 56, [0, 0, 0])


async def check_deletion_backlog(site: GarbageCollectionCluster) -> None:
    """Check that the disks work through a backlog of deletions that takes ten seconds, with hardly any pause."""
    site.delete_call_s.update(dict.fromkeys(site.daemons, 1.0))
    make_garbage(site, 1000)
    await _expect_replica_counts(site, 48, [0, 0, 0])


async def check_horizon_during_slow_marking(site: GarbageCollectionCluster) -> None:
    """Check that the garbage collection horizon (the revision before which unreferenced chunks may be deleted) keeps
    advancing while the marking of garbage waits for slow disks."""
    site.delete_call_s.update(dict.fromkeys(site.daemons, 15.0))
    make_garbage(site, 700)
    await trio.sleep_until(10)
    revision = site.state.revision()
    await trio.sleep_until(45)
    site.require(
        (await site.nodes.space.read()).horizon > revision,
        "pace",
        "the garbage collection horizon has stopped advancing",
    )


async def check_backup_delays_deletion(site: GarbageCollectionCluster) -> None:
    """Check that garbage which a running backup needs is kept, and is deleted when the backup finishes."""
    revision = site.commit(StartBackup("/backup", "host", full=True)).revision
    make_garbage(site, 10)
    await _expect_replica_counts(site, 40, [10, 10, 10])
    site.commit(ReportBackup("/backup", revision, BackupProgress(), True))
    await _expect_replica_counts(site, 45, [0, 0, 0])


async def check_daemon_restart(site: GarbageCollectionCluster) -> None:
    """Check that a restarted chunk daemon refuses to delete chunks for `HORIZON_S` (the garbage collection delay), and
    that the steward retries the deletions afterwards."""
    await trio.sleep_until(30)
    make_garbage(site, 10)
    await trio.sleep_until(55)
    site.daemons[0].start()
    await _expect_replica_counts(site, 80, [10, 0, 0])
    await _expect_replica_counts(site, 100, [0, 0, 0])


async def check_late_acknowledgement(site: GarbageCollectionCluster) -> None:
    """Check that a replica of a garbage chunk is also deleted if it is registered in the metadata after the garbage
    collector has already processed that chunk."""
    (chunk_id,) = make_garbage(site, 1)
    await trio.sleep_until(25)
    site.steward.disconnect(site.daemons[0].name, 1000)
    await _expect_replica_counts(site, 40, [1, 0, 0])
    site.commit(AddHolders(site.scheme, (site.store_chunk(chunk_id, site.daemons[2:]),)))
    await _expect_replica_counts(site, 100, [1, 0, 0])


async def check_acknowledgements_expire(site: GarbageCollectionCluster) -> None:
    """Check that chunk daemons drop their in-memory records of old acknowledged puts even if there is no garbage to
    delete."""
    site.put_object("kept", [site.world.random.randbytes(32)])
    for _ in range(40):
        site.put_object("empty", [])
        await trio.sleep(1)
    site.require(
        not any(one.seen.count() for one in site.daemons),
        "memory",
        "a daemon still keeps an old acknowledgement in memory",
    )


async def check_paused_cluster_deletes_nothing(site: GarbageCollectionCluster) -> None:
    """Check that while a restored cluster is paused, chunk daemons delete nothing but still drop their in-memory
    records of old acknowledged puts."""
    site.state.rows.put(PAUSE_KEY, b"")
    await site.nodes.space.read(since=trio.current_time())
    make_garbage(site, 10)
    await check_acknowledgements_expire(site)
    await _expect_replica_counts(site, 45, [11, 11, 11])


async def check_reuse_of_queued_garbage(site: GarbageCollectionCluster) -> None:
    """Check that garbage chunks survive if they are referenced again while they wait in a deletion queue.

    The chunks stay in the queue until their reuse is also older than the garbage collection delay (the horizon).
    """
    site.delete_call_s[site.daemons[0]] = 25.0
    ids = make_garbage(site, 300)
    await trio.sleep_until(38)
    site.put_object("again", ids)
    await trio.sleep_until(42)
    make_garbage(site, 1)
    await trio.sleep_until(115)
    _expect_chunks_intact(site, ids)


async def check_late_deletion(site: GarbageCollectionCluster) -> None:
    """Check that a delayed deletion does not remove a chunk that was stored again.

    The deletion arrives after the chunk daemon has dropped its in-memory record of the new put, and after a delayed
    older put of another chunk with the same id prefix.
    """
    ids, daemon = make_garbage(site, 1), site.daemons[0]
    await _expect_replica_counts(site, 38, [0, 0, 0])
    horizon, disk_id = (await site.nodes.space.read()).horizon, daemon.disk.disk_id
    site.put_object("again", ids)
    for at in (39, 80):
        await trio.sleep_until(at)
        daemon.put(ids[0][:8] + bytes(24), 0, disk_id)
        daemon.delete(ids, horizon, disk_id)
        site.commit(DropGarbage(horizon, (GarbageChunk(site.scheme, ids[0], (disk_id,)),)))
        _expect_chunks_intact(site, ids)


async def check_surplus_replicas(site: GarbageCollectionCluster) -> None:
    """Check that replicas which repair has dropped as surplus are deleted after `HORIZON_S` (the garbage collection
    delay), without waiting for the periodic search for orphaned replicas."""
    site.scheme = Replicated(2)
    site.commit(SetScheme(BUCKET, site.scheme))
    site.put_object("kept", [site.world.random.randbytes(32)])
    await trio.sleep_until(15)
    site.list_call_s = 600  # as on a large disk, the search for orphaned replicas takes long
    await trio.sleep_until(140)
    replicas = sum(len(daemon.disk.replicas) for daemon in site.daemons)
    site.require(replicas == 2, "pace", f"a chunk that needs two copies has {replicas} replicas")


SCENARIOS: tuple[Scenario, ...] = (
    check_garbage_on_offline_disk,
    check_slow_disk_delays_no_others,
    check_deletion_backlog,
    check_horizon_during_slow_marking,
    check_backup_delays_deletion,
    check_daemon_restart,
    check_late_acknowledgement,
    check_acknowledgements_expire,
    check_paused_cluster_deletes_nothing,
    check_reuse_of_queued_garbage,
    check_late_deletion,
    check_surplus_replicas,
)


def make_garbage(site: GarbageCollectionCluster, chunks: int) -> list[bytes]:
    """Store and delete this number of chunks, and return their ids."""
    ids = [site.world.random.randbytes(32) for _ in range(chunks)]
    for batch in batched(ids, 500, strict=False):
        site.put_object("garbage", batch)
    site.commit(DeleteObject(BUCKET, "garbage"))
    return ids


async def _expect_replica_counts(site: GarbageCollectionCluster, at: float, expected: list[int]) -> None:
    await trio.sleep_until(at)
    found = [len(daemon.disk.replicas) for daemon in site.daemons]
    site.require(found == expected, "pace", f"after {at} s the disks have {found} replicas, not {expected}")


def _expect_chunks_intact(site: GarbageCollectionCluster, ids: list[bytes]) -> None:
    found = site.state.answer_query(GetHolders(site.scheme, tuple(ids)))
    assert isinstance(found, HoldersFound)
    for daemon in site.daemons:
        site.require(
            daemon.disk.replicas.keys() >= {*ids},
            "dangling reference",
            f"{daemon.name} has deleted a replica that is still referenced",
        )
        is_holder = all(daemon.disk.disk_id in chunk.holders for chunk in found.chunks.values())
        site.require(is_holder, "lost holder", f"the metadata no longer lists {daemon.name} for a referenced chunk")
