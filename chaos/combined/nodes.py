"""Adds, drains and removes chunk daemons while other faults are being injected."""

import math
import signal
from random import Random

import trio

from chaos.combined.site import CHUNKDS, ClusterUnderTest
from cluster.config import FILE_NAME, load
from cluster.process import write_pid

NODE_CHANGE_TIMEOUT_S = 1200.0
"""The timeout for adding a chunk daemon, or for draining and removing one."""

WIPES_PER_DRAIN = 1
"""The maximum number of disks that may be wiped while another disk is being drained."""


async def add_or_remove_daemon(site: ClusterUnderTest, rng: Random) -> None:
    """Add a chunk daemon, or drain and remove a random daemon if the cluster has more daemons than at the start."""
    if len(site.daemon_names) <= CHUNKDS:
        with site.recording_fault("node", "a chunk daemon is added", []):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_start_new_chunk_daemon, site)
                await _run_disk_command(site, "add")
                nursery.cancel_scope.cancel()
        return
    names = [name for name in site.processes_eligible_for_fault() if name in site.daemon_names]
    if not names:
        return
    name = rng.choice(names)
    site.wipes_left = WIPES_PER_DRAIN
    try:
        with site.recording_fault("node", f"{name} is drained and removed", [name]):
            await _drain_and_remove(site, name)
    finally:
        site.wipes_left = math.inf


async def _drain_and_remove(site: ClusterUnderTest, name: str) -> None:
    if not (await _run_disk_command(site, "drain", name) and await _run_disk_command(site, "remove", name)):
        # Cancels the drain, because later checks expect chunks on every disk.
        await _run_disk_command(site, "drain", name, "--cancel")
        return
    process = site.roles.processes.pop(name)
    site.roles.config = load(site.roles.folder / FILE_NAME)
    process.send_signal(signal.SIGTERM)
    await trio.to_thread.run_sync(process.wait)


async def _start_new_chunk_daemon(site: ClusterUnderTest) -> None:
    """Wait until a new chunk daemon appears in the configuration, and start its process, as a supervisor would."""
    # Polls until `trilith disk add` has written the new daemon into the configuration.
    while len((config := load(site.roles.folder / FILE_NAME)).chunkd) == len(site.daemon_names):  # noqa: ASYNC110
        await trio.sleep(0.1)
    site.roles.config = config
    name = site.daemon_names[-1]
    site.roles.start(name, wait=False)
    write_pid(site.roles.folder / "run" / f"{name}.pid", site.roles.processes[name].pid)


async def _run_disk_command(site: ClusterUnderTest, *arguments: str) -> bool:
    return await site.retry_disk_command(*arguments, within_s=NODE_CHANGE_TIMEOUT_S)
