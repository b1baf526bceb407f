"""Resumes a cluster that is paused after a restore, or because it runs on a copy of its folders.

A paused cluster sends nothing to other systems automatically, and deletes no file on a disk. The disks therefore still
have the files that a newer state of the metadata references. To the restored cluster, those files are orphans.
"""

from api.operator.admin.action import Admin, Plan, Risk
from api.operator.admin.check.consistency import check_consistency
from api.steward.orphans import PAGE_CHUNKS
from api.steward.pause import PausedWork, list_outgoing_work
from cluster.local.copied import remove_copy_mark
from cluster.text import plural
from metaraft.protocol.commands.steward import ResumeCluster
from metaraft.protocol.queries.bucket_snapshots import ListSnapshotSummaries
from metaraft.protocol.queries.buckets import ListBuckets
from metaraft.protocol.queries.chunks import FindOrphans
from metaraft.protocol.queries.inventory import ListInventories
from metaraft.protocol.queries.rewrites import ListRewrites


class ResumePlan(Plan, frozen=True, kw_only=True):
    """The work that starts when the cluster is resumed. `work` is empty if the cluster is not paused."""

    work: tuple[PausedWork, ...] = ()


async def plan_cluster_resume(admin: Admin, *, checks: bool) -> ResumePlan:
    """List the background work that is paused after a restore. With `checks`, also scan all chunks for objects that
    have lost their content."""
    if not (await admin.read_space()).paused:
        return ResumePlan()
    work = (*await list_outgoing_work(admin.meta, admin.config), *await _list_paused_internal_work(admin))
    found = await check_consistency(admin) if checks else None
    if found is None or not (found.objects_missing or (found.missing and found.untraced)):
        return ResumePlan(work=work)
    lost = f"{plural(found.objects_missing, 'object or upload has', 'objects and uploads have')} missing data"
    listing = "`trilith backup check` lists them"
    if found.silent:
        cause, remedy = f"which may be on {', '.join(found.silent)}", "Bring these disks back first"
    elif await _has_orphans(admin):
        cause = (
            "which may be in files on the disks that the restored metadata does not reference, "
            "and that resuming would delete"
        )
        remedy = "Restore a newer backup, or run `trilith recover`"
    else:
        return ResumePlan(work=work, warnings=(f"{lost}, which is not on any disk; {listing}",))
    return ResumePlan(
        work=work,
        risk=Risk(
            "ObjectsLost", f"{lost}, {cause}", f"{listing}. {remedy}; --force resumes anyway and accepts their loss"
        ),
    )


async def resume_paused_cluster(admin: Admin, plan: ResumePlan) -> None:
    """Resume the paused cluster. Raises Refused (ObjectsLost) if the plan found that resuming could lose data."""
    plan.raise_if_risky()
    await admin.meta.commit(ResumeCluster())
    remove_copy_mark(admin.config)


async def _list_paused_internal_work(admin: Admin) -> list[PausedWork]:
    """List the paused work within the cluster that deletes data or uses space."""
    meta = admin.meta
    buckets, summaries = await meta.all_pages(ListBuckets()), await meta.all_pages(ListSnapshotSummaries(0))
    inventories = await meta.all_pages(ListInventories())
    by_kind = {
        "lifecycle rules": [one.name for page in buckets for one in page.buckets if one.lifecycle],
        "scheduled snapshots and snapshot expiry": [one.bucket.name for page in summaries for one in page.pasts],
        "inventory reports": sorted({bucket.name for page in inventories for bucket, _ in page.inventories}),
        "rewrites": sorted((await meta.read(ListRewrites())).buckets),
    }
    work = [PausedWork(kind, tuple(names)) for kind, names in by_kind.items() if names]
    return [*work, PausedWork("garbage collection")]


async def _has_orphans(admin: Admin) -> bool:
    """Return whether any disk stores a chunk that has no row in the metadata."""
    for node in admin.nodes.responding_daemons():
        after, more = b"", True
        while more:
            ids, more = await node.list(after, PAGE_CHUNKS, deadline=admin.meta.deadline())
            after = max(ids, default=after)
            found = await admin.meta.read(FindOrphans(node.disk_id, ids))
            if len(found.chunk_ids) > len(found.known):
                return True
    return False
