"""The maintenance tasks that `trilith chaos measure large` measures.

Each step starts a task, waits until it finishes, and returns the number of objects that it processed. An interrupted
step can be run again.
"""

import shutil
from collections.abc import Awaitable, Callable
from math import inf

import trio
from msgspec.structs import replace

from chaos.bench.large.build import OLD_DAYS
from chaos.bench.large.site import LargeCluster, WriteCounts
from cluster.config import MirrorConfig
from cluster.local.create import STEWARD_NAME
from metaraft.members.operator import find_member_config
from metaraft.members.replace import MemberReplacement
from metaraft.members.replacement_state import create_replacement_plan
from metaraft.protocol.model import DEFAULT_BUCKET
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.lifecycle import GetLifecycle

_BACKUP, _RESTORED = "metadata.snapshot", "restored"
_WRITE_CLIENTS, _WRITE_S = 32, 20.0


async def _write_at_full_speed(site: LargeCluster) -> int:
    """Store new objects with many clients as fast as possible, and return the number of stored objects."""
    writes = WriteCounts()
    with trio.move_on_after(_WRITE_S):
        await site.write_continuously(writes, _WRITE_CLIENTS, inf)
    if writes.failed:
        raise RuntimeError(f"{writes.failed} PUTs failed")
    return writes.stored


async def _replace_member(site: LargeCluster) -> int:
    """Delete a follower's folder and replace that member, so that the new member copies the database."""
    config = site.roles.config
    found = min(await site.member_statuses(), key=lambda one: (not one.is_learner, one.role == "leader"))
    # Prefers a learner (non-voting member), which an interrupted member replacement leaves behind.
    node = find_member_config(config, found.name)
    site.member_being_replaced = node.name
    site.roles.kill(node.name)
    shutil.rmtree(config.path(node.directory))
    await MemberReplacement(
        site.operator, node, create_replacement_plan(config, node, address="", other_host=False), site.say
    ).run()
    return site.objects


async def _save_backup(site: LargeCluster) -> int:
    (file := site.roles.folder / _BACKUP).unlink(missing_ok=True)
    await site.run_command("backup", "add", file, "--metadata-only")
    return site.objects


async def _restore_backup(site: LargeCluster) -> int:
    """Restore the backup as a cluster with one member, then delete that cluster and the backup to free their space."""
    config, file, folder = site.roles.config, site.roles.folder / _BACKUP, site.roles.folder / _RESTORED
    shutil.rmtree(folder, ignore_errors=True)
    options = "--members", "1", "--cluster-key-file", config.path(config.identity.cluster_key)
    await site.run_command("backup", "restore", file, folder, *options)
    shutil.rmtree(folder)
    file.unlink()
    return site.objects


async def _write_metadata_mirror(site: LargeCluster) -> int:
    """Enable metadata mirrors, wait until a mirror is up to date, and disable them again.

    On a single drive, only the first member keeps a mirror.
    """

    async def has_mirror() -> bool:
        return any(one.mirror is not None and one.mirror.state == "current" for one in await site.member_statuses())

    site.roles.configure(replace(site.roles.config, mirror=MirrorConfig(enabled=True)))
    try:
        await site.wait_until(has_mirror)
    finally:
        site.roles.configure(replace(site.roles.config, mirror=MirrorConfig(enabled=False)))
    return site.objects


async def _run_replica_scan(site: LargeCluster) -> int:
    """Start the steward and wait for its first replica scan, which compares all chunk rows with the disks."""
    before = (await site.read(GetSpace())).space.repair

    async def has_scan_finished() -> bool:
        found = (await site.read(GetSpace())).space.repair
        return found is not None and found.count_ms != (before.count_ms if before else 0)

    site.start(STEWARD_NAME)
    await site.wait_until(has_scan_finished)
    return site.objects


async def _run_consistency_check(site: LargeCluster) -> int:
    await site.run_command("check", "--restart")
    return site.objects


async def _run_lifecycle_scan(site: LargeCluster) -> int:
    """Set a lifecycle rule that expires no object, and wait until it has scanned the bucket."""

    async def has_scan_finished() -> bool:
        scan = (await site.read(GetLifecycle(DEFAULT_BUCKET))).scan
        return scan is not None and scan.cursor is None

    await _set_expiration_rule(site, 2 * OLD_DAYS)
    await site.wait_until(has_scan_finished)
    return site.objects


async def _set_expiration_rule(site: LargeCluster, days: int) -> None:
    site.start(STEWARD_NAME)
    options = "--expire-days", str(days), "--yes", "--endpoint", site.roles.access().endpoint
    await site.run_command("lifecycle", "set", DEFAULT_BUCKET, *options)


async def _expire_old_objects(site: LargeCluster) -> int:
    """Set a lifecycle rule that expires every tenth object, and wait until these objects are deleted.

    Returns the number of scanned objects, so the cost is reported per scanned object.
    """
    target = site.objects - site.objects // 10
    due = await site.count_prebuilt_objects() - target

    async def has_expiration_finished() -> bool:
        return await site.count_prebuilt_objects() <= target

    await _set_expiration_rule(site, OLD_DAYS // 2)
    await site.wait_until(has_expiration_finished)
    return max(1, 10 * due)


STEPS: dict[str, Callable[[LargeCluster], Awaitable[int]]] = {
    "write": _write_at_full_speed,
    "replace": _replace_member,
    "backup": _save_backup,
    "restore": _restore_backup,
    "mirror": _write_metadata_mirror,
    "count": _run_replica_scan,
    "check": _run_consistency_check,
    "scan": _run_lifecycle_scan,
    "expire": _expire_old_objects,
}
"""The benchmark's steps by name, in the order in which they run."""
