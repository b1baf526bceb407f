"""Reads the state of a running `trilith server`, as the input of its planner (`cluster.planner`)."""

from collections.abc import Iterable

from api.core.data.coding.bucket_schemes import SCHEME_CHOSEN_SETTING, redundancy_of_scheme
from api.core.data.space import disks_in_use
from chunkd.protocol.messages import NodeStatus
from cluster.config import Config
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.local.server_drives import DiskSpace, describe_server
from cluster.local.server_layout import read_choices, read_layout
from cluster.planner.model import BucketUsage, Server
from cluster.work_folder import ServerFolder, server_folders
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.model import SpaceInfo
from metaraft.protocol.queries.buckets import ListBuckets


def read_server_drives(config: Config, space: SpaceInfo, statuses: Iterable[NodeStatus]) -> Server:
    """Return a server's drives, choices and default, without its buckets. Reads only files of its work folder, if it
    has one."""
    working = {one.disk_id: one for one in statuses if one.state in ("ok", "full")}
    disks = {}
    for disk in disks_in_use(space):
        status, is_reserved = working.get(disk.disk_id), disk.state == "draining" or bool(disk.pool)
        total, free = (status.bytes_total, status.bytes_free) if status else (0, 0)
        disks[disk.node] = DiskSpace(disk.weight, total, free, is_reserved)
    only_folder = ServerFolder(config.home, tuple(node.name for node in config.nodes), works=True)
    folders = server_folders(config.base) or [only_folder]
    return describe_server(config, read_layout(config), read_choices(config), folders, disks)


def find_removable_folder(config: Config, disk: str) -> ServerFolder | None:
    """Return the folder with which a disk leaves a `trilith server`, or None if the disk is drained and removed alone.
    Reads only files of the server's work folder."""
    folders, disks = server_folders(config.base), {node.name for node in config.chunkd} | {disk}
    if len(folders) < 2 or is_reachable_by_other_hosts(config):
        return None
    return next((one for one in folders if disks.intersection(one.nodes) == {disk}), None)


async def read_bucket_usage(meta: MetaCalls) -> tuple[BucketUsage, ...]:
    """Return the scheme and the usage of each bucket. Raises the errors of the metadata client."""
    return tuple(
        [
            BucketUsage(
                bucket.name,
                redundancy_of_scheme(bucket.scheme),
                usage.bytes,
                usage.objects,
                is_chosen=SCHEME_CHOSEN_SETTING in settings,
                has_lock=bucket.lock is not None,
            )
            async for page in meta.pages(ListBuckets(with_usage=True, settings=(SCHEME_CHOSEN_SETTING,)))
            for bucket, usage, settings in zip(page.buckets, page.usages, page.settings, strict=True)
        ]
    )
