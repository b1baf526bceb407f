"""Reports the chunk daemons that are still configured on this host although a command on another host has removed their
disks."""

from contextlib import suppress

import trio

from api.core.data.nodes import Nodes
from api.core.data.space import was_removed
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.idle import sleep_while_idle
from cluster.local.hosts import local_nodes_only
from cluster.node_keys.host_keys import reload_config


async def report_removed_disks(config: Config, nodes: Nodes) -> None:
    """Report this host's chunk daemons whose disks were removed, until cancelled. Checks after each change of the
    disks, and then repeatedly until no such daemon is left."""
    while True:
        with suppress(TrilithError, OSError):  # the next check for removed disks tries again
            changed, space = nodes.disks_changed, await nodes.space.read()
            here = await trio.to_thread.run_sync(
                lambda: local_nodes_only(reload_config(config)), abandon_on_cancel=True
            )
            names = [node.name for node in here.chunkd if was_removed(space, node.name, bytes.fromhex(node.disk_id))]
            nodes.workers.removed_disks = names
            if not names:
                await changed.wait()
        await sleep_while_idle(config.timings.reconnect_s)
