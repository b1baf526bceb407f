"""Removes the metadata mirrors from a host that has no member. On other hosts, the member does that.

Such a mirror is left behind by a member that has moved or was removed, and by a recovery. It would keep erased data
forever. Every steward does this for its own host, whether or not it holds the steward lease.
"""

from contextlib import suppress
from pathlib import Path

import trio

from api.core.data.nodes import Nodes
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.keep_marks import clear_no_erase_markers
from cluster.local.hosts import local_nodes_only
from cluster.log import get_logger
from cluster.mirror_folders import MirrorFolder, mirror_folders, verified_disk_id
from cluster.node_keys.host_keys import reload_config
from metaraft.protocol.addresses import local_member_slots
from metaraft.protocol.client import MetaClient

INTERVAL_S = 60.0

_log = get_logger("steward")


async def remove_stale_mirrors(config: Config, meta: MetaClient, nodes: Nodes) -> None:
    """Periodically remove the stale metadata mirrors on this host, until cancelled."""
    while True:
        await trio.sleep(INTERVAL_S)
        try:
            await remove_stale_mirrors_once(config, meta, nodes)
        except (TrilithError, OSError) as error:
            _log.warning("mirror_not_removed", reason=str(error))


async def remove_stale_mirrors_once(config: Config, meta: MetaClient, nodes: Nodes) -> None:
    """Remove this host's stale metadata mirrors, provided that each member has an up-to-date mirror or needs none, and
    that no recovery may need them."""

    def find_mirrors() -> list[MirrorFolder]:
        found: list[MirrorFolder] = []
        if not local_member_slots(config, meta.membership):
            for node in local_nodes_only(reload_config(config)).chunkd:
                with suppress(TrilithError, OSError):  # skip an unreadable disk; the status reports it
                    verified_disk_id(disk := config.unresolved_path(node.directory), config.cluster_id)
                    clear_no_erase_markers(disk, config.cluster_id)
                    found += mirror_folders(disk)
        return found

    folders = await trio.to_thread.run_sync(find_mirrors, abandon_on_cancel=True)
    if not folders or (await nodes.space.read(since=trio.current_time())).paused:
        return
    mirrors = [member.mirror for member in await meta.status()]
    if all(one is not None and one.state in ("current", "none", "off") and not one.building for one in mirrors):
        used = {Path(one.folder).name for one in mirrors if one is not None}
        for folder in folders:
            if folder.path.name not in used:
                await trio.to_thread.run_sync(folder.remove, abandon_on_cancel=True)
                _log.info("mirror_removed", folder=str(folder.path))
