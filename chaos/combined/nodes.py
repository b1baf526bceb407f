"""Chunk daemons join and leave while the others have faults."""

import math
import signal
from random import Random

import trio

from chaos.combined.site import CHUNKDS, Site
from cluster.config import FILE_NAME, load
from cluster.process import write_pid

CHANGED_S_MAX = 1200.0
"""How long a node may take to join, or to be drained and removed."""

WIPES_PER_DRAIN = 1
"""Disks that are emptied while another one is drained."""


async def change_nodes(site: Site, rng: Random) -> None:
    """Add a chunk daemon; if there is one more than at the start, drain and remove any of them."""
    if len(site.daemons) <= CHUNKDS:
        with site.fault("node", "one is added", []):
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
        await _change(site, "drain", name, "--cancel")  # later checks expect chunks on each disk
        return
    process = site.roles.processes.pop(name)
    site.roles.config = load(site.roles.folder / FILE_NAME)
    process.send_signal(signal.SIGTERM)
    await trio.to_thread.run_sync(process.wait)


async def _start_added(site: Site) -> None:
    """Start the process of a new section, as a supervisor does."""
    while len((config := load(site.roles.folder / FILE_NAME)).chunkd) == len(site.daemons):  # noqa: ASYNC110 - the command writes it
        await trio.sleep(0.1)
    site.roles.config = config
    name = site.daemons[-1]
    site.roles.start(name, wait=False)
    write_pid(site.roles.folder / "run" / f"{name}.pid", site.roles.processes[name].pid)


async def _change(site: Site, *arguments: str) -> bool:
    return await site.repeat_node_command(*arguments, within_s=CHANGED_S_MAX)
