"""Injects the faults that destroy replicas: corrupt bytes and wiped disks.

The last intact replica of a chunk is never destroyed. Therefore only one of these faults starts at a time, after a
check that another disk has an intact replica of each chunk that the fault may destroy. Only referenced chunks are
corrupted, because an incomplete upload relies on exactly the replicas that it has written.
"""

import shutil
from contextlib import suppress
from random import Random

import trio

from api.core.data.chunk_rows import find_chunks_by_id
from api.core.data.locations import find_replicas
from api.operator.admin.action import Admin
from api.operator.admin.check.consistency import check_consistency
from api.steward.repair.located import LocatedChunk
from chaos.combined.corruption import CORRUPTIONS, corrupt_replica
from chaos.combined.site import ClusterUnderTest, wait_for_condition
from chunkd.store.contents import Replica, list_replicas
from chunkd.store.layout import Layout, read_format
from cluster.errors import TrilithError
from metaraft.protocol.calls import MetaCalls

CORRUPTED_REPLICAS_MAX = 3
"""The maximum number of replicas that one fault corrupts."""

REPAIR_TIMEOUT_S = 60.0
"""How long to wait for pending repairs before wiping a disk. If they take longer, the wipe is skipped."""

EXIT_TIMEOUT_S = 30.0
"""The time within which a chunk daemon must exit after its disk was wiped."""

REPLACE_TIMEOUT_S = 200.0
"""The timeout for replacing a disk, including all retries. One attempt starts four programs, and takes up to 100 s on
an overloaded machine (measured)."""

_DEADLINE_S = 10.0


async def inject_bit_rot(site: ClusterUnderTest, rng: Random) -> None:
    """Corrupt a few replicas on one disk, by flipping a bit, truncating them, or overwriting a part with zeros."""
    names = site.select_fault_free_parts(site.daemon_names)
    how = rng.choice(list(CORRUPTIONS))
    if not names:
        return
    name = rng.choice(names)
    async with site.disk_lock:
        try:
            chosen = await _choose_replicas_to_corrupt(site, name, rng)
        except TrilithError:
            return
        with site.recording_fault("rot", f"{len(chosen)} replicas of {name}: {how}", []):
            for replica in chosen:
                with suppress(FileNotFoundError):  # the replica may have been deleted, compacted or quarantined
                    site.corrupted_replicas.add(corrupt_replica(site.node_folder(name), replica, how, rng))


async def _choose_replicas_to_corrupt(site: ClusterUnderTest, name: str, rng: Random) -> list[Replica]:
    """Return a few replicas or fragments on a daemon's disk that can be corrupted without losing data.

    They belong to referenced chunks that other disks can still serve. Raises TrilithError if the cluster does not
    respond.
    """
    folder = site.node_folder(name)
    disk_id = bytes.fromhex(read_format(folder).disk_id)
    live = await trio.to_thread.run_sync(lambda: [one for one in list_replicas(folder) if one.state == "live"])
    drawn = {one.name[1]: one for one in rng.sample(live, min(len(live), 4 * CORRUPTED_REPLICAS_MAX))}
    deadline = trio.current_time() + _DEADLINE_S
    chunks = await find_chunks_by_id(MetaCalls(site.meta, until=deadline), tuple(drawn))
    ids = [file.chunk_id for chunk in chunks for file in chunk.files]
    others = await find_replicas({node: ids for node in site.nodes.up() if node.disk_id != disk_id}, deadline)
    # Ids of the chunk files that are still corrupt, on any disk.
    unrepaired = {one.name[1] for one in site.undetected_corrupt_replicas()}
    expendable: dict[bytes, bool] = {}
    for chunk in chunks:
        is_safe = LocatedChunk.of(chunk, others).confirmed_redundancy().state != "lost"
        is_safe &= unrepaired.isdisjoint(file.chunk_id for file in chunk.files)
        expendable |= {file.chunk_id: is_safe for file in chunk.files if disk_id in file.holders}
    return [one for chunk_id, one in drawn.items() if expendable.get(chunk_id)][:CORRUPTED_REPLICAS_MAX]


async def inject_disk_wipe(site: ClusterUnderTest, rng: Random) -> None:
    """Wipe the folder of a random chunk daemon, and bring the empty folder into service as a new disk."""
    names = site.select_fault_free_parts(site.daemon_names)
    is_killed = rng.random() < 0.5
    if not names or not site.wipes_left:
        return
    name = rng.choice(names)
    async with site.disk_lock:
        # Keeps faults away from the daemons, which must finish pending repairs.
        with site.shielding_from_faults(site.daemon_names):
            is_expendable = await _wait_until_disk_safe_to_wipe(site, name)
        if not is_expendable or name not in site.processes_eligible_for_fault():
            return
        site.wipes_left -= 1
        with site.recording_fault("wipe", name, [name]):
            process = site.roles.processes[name]
            if is_killed:
                process.kill()
                await trio.to_thread.run_sync(process.wait)
            folder = site.node_folder(name)
            old = folder.with_name(f"{name}.old")
            folder.rename(old)
            folder.mkdir(mode=0o700)
            await trio.to_thread.run_sync(shutil.rmtree, old)
            if not await wait_for_condition(lambda: process.poll() is not None, EXIT_TIMEOUT_S):
                site.record_violation(f"{name} is still running {EXIT_TIMEOUT_S:.0f} s after its disk was wiped")
                process.kill()
            await _replace_disk(site, name)


async def _wait_until_disk_safe_to_wipe(site: ClusterUnderTest, name: str) -> bool:
    """Wait until every chunk on a daemon's disk has an intact replica on another disk. Return False on timeout."""
    with trio.move_on_after(REPAIR_TIMEOUT_S):
        while True:
            try:
                if not site.undetected_corrupt_replicas() and await _has_all_chunks_on_other_disks(site, name):
                    return True
            except TrilithError:
                pass  # the metadata members may be suffering another injected fault, so retry the check
            await trio.sleep(1)
    return False


async def _has_all_chunks_on_other_disks(site: ClusterUnderTest, name: str) -> bool:
    disk_id = bytes.fromhex(read_format(site.node_folder(name)).disk_id)
    return not (await check_consistency(Admin(site.roles.config, site.meta, site.nodes), without=disk_id)).missing


async def _replace_disk(site: ClusterUnderTest, name: str) -> None:
    """Run `trilith disk replace`, and start the chunk daemon as soon as the command has prepared its disk."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_start_daemon_when_disk_ready, site, name)
        # The error DiskInUse counts as success: it means that an earlier attempt failed after it had committed the
        # replacement.
        if not await site.retry_disk_command("replace", name, within_s=REPLACE_TIMEOUT_S, done_if=b"DiskInUse"):
            nursery.cancel_scope.cancel()


async def _start_daemon_when_disk_ready(site: ClusterUnderTest, name: str) -> None:
    format_file = Layout(site.node_folder(name)).format
    while not format_file.exists():  # noqa: ASYNC110 - another process creates the file
        await trio.sleep(0.05)
    await site.harness.restart(name)
