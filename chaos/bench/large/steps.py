"""The maintenance tasks that `trilith chaos large` measures.

Each step starts a task, waits until it finishes, and returns the number of objects that it processed. An interrupted
step can be run again.
"""

import shutil
from collections.abc import Awaitable, Callable
from math import inf

import trio
from msgspec.structs import replace

from chaos.bench.large.build import OLD_DAYS
from chaos.bench.large.site import Site, Writes
from cluster.config import MirrorConfig
from cluster.local.create import STEWARD_NAME
from metaraft.members.operator import member_of
from metaraft.members.replace import Replacement
from metaraft.members.replacement_state import make_note
from metaraft.protocol.model import DEFAULT_BUCKET
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.lifecycle import GetLifecycle

_BACKUP, _RESTORED = "metadata.snapshot", "restored"
_WRITE_CLIENTS, _WRITE_S = 32, 20.0


async def _write(site: Site) -> int:
    """Store new objects with many clients as fast as possible, and return the number of stored objects."""
    writes = Writes()
    with trio.move_on_after(_WRITE_S):
        await site.write(writes, _WRITE_CLIENTS, inf)
    if writes.failed:
        raise RuntimeError(f"{writes.failed} PUTs failed")
    return writes.stored


async def _replace_member(site: Site) -> int:
    """Delete a follower's folder and replace that member, so that the new member copies the database."""
    config = site.roles.config
    found = min(await site.members(), key=lambda one: (not one.is_learner, one.role == "leader"))
    node = member_of(config, found.name)  # prefers a learner, which an interrupted replacement leaves behind
    site.replaced = node.name
    site.roles.kill(node.name)
    shutil.rmtree(config.path(node.directory))
    await Replacement(site.operator, node, make_note(config, node, address="", other_host=False), site.say).run()
    return site.objects


async def _save_backup(site: Site) -> int:
    (file := site.roles.folder / _BACKUP).unlink(missing_ok=True)
    await site.command("backup", "add", file)
    return site.objects


async def _restore_backup(site: Site) -> int:
    """Restore the backup as a cluster with one member, then delete that cluster and the backup to free their space."""
    config, file, folder = site.roles.config, site.roles.folder / _BACKUP, site.roles.folder / _RESTORED
    shutil.rmtree(folder, ignore_errors=True)
    options = "--members", "1", "--cluster-key-file", config.path(config.identity.cluster_key)
    await site.command("backup", "restore", file, folder, *options)
    shutil.rmtree(folder)
    file.unlink()
    return site.objects


async def _renew_mirror(site: Site) -> int:
    """Enable metadata mirrors, wait until a mirror is up to date, and disable them again.

    On a single drive, only the first member keeps a mirror.
    """

    async def has_mirror() -> bool:
        return any(one.mirror is not None and one.mirror.state == "current" for one in await site.members())

    site.roles.configure(replace(site.roles.config, mirror=MirrorConfig(enabled=True)))
    try:
        await site.until(has_mirror)
    finally:
        site.roles.configure(replace(site.roles.config, mirror=MirrorConfig(enabled=False)))
    return site.objects


async def _count(site: Site) -> int:
    """Start the steward and wait for its first replica scan, which compares all chunk rows with the disks."""
    before = (await site.read(GetSpace())).space.repair

    async def has_ended() -> bool:
        found = (await site.read(GetSpace())).space.repair
        return found is not None and found.count_ms != (before.count_ms if before else 0)

    site.start(STEWARD_NAME)
    await site.until(has_ended)
    return site.objects


async def _check(site: Site) -> int:
    await site.command("check", "--restart")
    return site.objects


async def _scan(site: Site) -> int:
    """Set a lifecycle rule that expires no object, and wait until it has scanned the bucket."""

    async def has_ended() -> bool:
        scan = (await site.read(GetLifecycle(DEFAULT_BUCKET))).scan
        return scan is not None and scan.cursor is None

    await _set_rule(site, 2 * OLD_DAYS)
    await site.until(has_ended)
    return site.objects


async def _set_rule(site: Site, days: int) -> None:
    site.start(STEWARD_NAME)
    options = "--expire-days", str(days), "--yes", "--endpoint", site.roles.access().endpoint
    await site.command("lifecycle", "set", DEFAULT_BUCKET, *options)


async def _expire(site: Site) -> int:
    """Set a lifecycle rule that expires every tenth object, and wait until these objects are deleted.

    Returns the number of scanned objects, so the cost is reported per scanned object.
    """
    target = site.objects - site.objects // 10
    due = await site.built_objects_left() - target

    async def has_ended() -> bool:
        return await site.built_objects_left() <= target

    await _set_rule(site, OLD_DAYS // 2)
    await site.until(has_ended)
    return max(1, 10 * due)


STEPS: dict[str, Callable[[Site], Awaitable[int]]] = {
    "write": _write,
    "replace": _replace_member,
    "backup": _save_backup,
    "restore": _restore_backup,
    "mirror": _renew_mirror,
    "count": _count,
    "check": _check,
    "scan": _scan,
    "expire": _expire,
}
"""The benchmark's steps by name, in the order in which they run."""
