"""Adds, drains and removes chunk daemons while other faults are being injected."""

import math
import signal
from random import Random

import trio

from chaos.combined.site import CHUNKDS, Site
from cluster.config import FILE_NAME, load
from cluster.process import write_pid

CHANGED_S_MAX = 1200.0
"""The timeout for adding a chunk daemon, or for draining and removing one."""

WIPES_PER_DRAIN = 1
"""The maximum number of disks that may be wiped while another disk is being drained."""


async def change_nodes(site: Site, rng: Random) -> None:
    """Add a chunk daemon, or drain and remove a random daemon if the cluster has more daemons than at the start."""
    if len(site.daemons) <= CHUNKDS:
        with site.fault("node", "a chunk daemon is added", []):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_start_added, site)
                await _change(site, "add")
                nursery.cancel_scope.cancel()
        return
    names = [name for name in site.victims() if name in site.daemons]
    if not names:
        return
    name = rng.choice(names)
    site.wipes_left = WIPES_PER_DRAIN
    try:
        with site.fault("node", f"{name} is drained and removed", [name]):
            await _remove(site, name)
    finally:
        site.wipes_left = math.inf


async def _remove(site: Site, name: str) -> None:
    if not (await _change(site, "drain", name) and await _change(site, "remove", name)):
        # Cancels the drain, because later checks expect chunks on every disk.
        await _change(site, "drain", name, "--cancel")
        return
    process = site.roles.processes.pop(name)
    site.roles.config = load(site.roles.folder / FILE_NAME)
    process.send_signal(signal.SIGTERM)
    await trio.to_thread.run_sync(process.wait)


async def _start_added(site: Site) -> None:
    """Wait until a new chunk daemon appears in the configuration, and start its process, as a supervisor would."""
    # Polls until `trilith node add` has written the new daemon into the configuration.
    while len((config := load(site.roles.folder / FILE_NAME)).chunkd) == len(site.daemons):  # noqa: ASYNC110
        await trio.sleep(0.1)
    site.roles.config = config
    name = site.daemons[-1]
    site.roles.start(name, wait=False)
    write_pid(site.roles.folder / "run" / f"{name}.pid", site.roles.processes[name].pid)


async def _change(site: Site, *arguments: str) -> bool:
    return await site.repeat_node_command(*arguments, within_s=CHANGED_S_MAX)
