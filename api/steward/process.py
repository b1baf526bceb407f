"""Assembles one steward process: its connections, the workers for its share of the work, and the workers that need the
lease."""

import os
import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

import trio

from api.core.data.buffers import BufferPool
from api.core.data.chunks_in_use import report_chunks_in_use
from api.core.data.nodes import Nodes
from api.core.data.reader import Reader
from api.core.data.writer import Writer
from api.core.events.notifications.delivery import NotificationDelivery
from api.core.kms.object_keys import ObjectKeys
from api.core.kms.service import KeyService
from api.core.operations.object_reads import ObjectReads
from api.runtime.workers.states import WorkerStates
from api.runtime.workers.worker import Worker, run_workers
from api.steward.backups import ScheduledBackups
from api.steward.bucket_snapshots import SnapshotMaintenance
from api.steward.cluster_keys import ReloadingSealer
from api.steward.conversion import BucketConversion
from api.steward.down_disks import DownDiskRecorder
from api.steward.early_collection import EarlyCollection
from api.steward.feed_trimming import FeedTrimming
from api.steward.garbage_collector import GarbageCollector
from api.steward.horizon import Horizon, nearly_full_horizon_s, round_period_s
from api.steward.host_sync.follower import HostSync
from api.steward.host_sync.restarts import wait_until_settings_change
from api.steward.host_zones import zone_merging_worker
from api.steward.inventory import InventoryReports
from api.steward.jobs import jobs_worker
from api.steward.lease import StewardLease
from api.steward.lifecycle import Expiration
from api.steward.new_members import start_new_members
from api.steward.orphans import OrphanSweep
from api.steward.pause import pausable, resume_harmless_copy
from api.steward.removed_disks import report_removed_disks
from api.steward.repair.reconciler import Reconciler
from api.steward.replication.worker import replication_worker
from api.steward.rewrapping import Rewrapping
from api.steward.rewrites.content import StoredContent
from api.steward.rewrites.worker import rewriting_worker
from api.steward.stale_mirrors import remove_stale_mirrors
from api.steward.subscriptions import Subscriptions
from cluster.config import Config, StewardConfig
from cluster.errors import TrilithError
from cluster.exit_codes import RoleExit
from cluster.identity import NodeIdentity
from cluster.idle import IDLE_CHECK_INTERVAL_S, is_avoiding_drive_access, is_idle, run_idle_tracker
from cluster.limits import Timings
from cluster.log import get_logger
from cluster.memory import memory_budget
from cluster.process import notify_supervisor_ready
from cluster.rpc.catch_up import catch_up_key_registry
from metaraft.direct.reader import DirectReader
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient, TimedMetadata
from metaraft.protocol.commands.steward import Touch
from metaraft.protocol.slices import Share

_log = get_logger("steward")


async def run_role(config: Config, node: StewardConfig, me: NodeIdentity) -> RoleExit:
    """Run the steward until SIGTERM or SIGINT, or until the settings change, and return the exit code. A step in
    progress is interrupted, which is harmless."""
    code, working = RoleExit.DONE, trio.CancelScope()

    async def work(task_status: trio.TaskStatus[MetaClient]) -> None:
        await run_steward(config, node, me, restart, working, task_status=task_status)
        nursery.cancel_scope.cancel()

    async def restart(report: WorkerStates) -> None:
        nonlocal code
        await wait_until_settings_change(config, report)
        _log.info("stopping", reason="the settings have changed")
        code = RoleExit.AGAIN
        working.cancel()

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async with trio.open_nursery() as nursery:
            await catch_up_key_registry(config, me)
            meta: MetaClient = await nursery.start(work)
            _log.info("ready", pid=os.getpid())
            notify_supervisor_ready()
            # The steward never idles if the configured timings are short, as they are in experiments.
            timings = config.timings
            periods = timings.horizon_s, timings.lifecycle_day_s, timings.feed_retention_s, timings.upload_abandoned_s
            if min(periods) > 10 * IDLE_CHECK_INTERVAL_S:
                nursery.start_soon(run_idle_tracker, config)
            async for number in signals:
                _log.info("stopping", signal=signal.Signals(number).name)
                break
            # Commit how far the cluster's clock has advanced since the last lease renewal, which may be long ago.
            if is_idle() or is_avoiding_drive_access():
                with suppress(TrilithError):
                    await meta.commit(Touch(), deadline=trio.current_time() + timings.reconnect_s)
            working.cancel()
    return code


async def run_steward(
    config: Config,
    node: StewardConfig,
    me: NodeIdentity,
    watch_settings: Callable[[WorkerStates], Awaitable[None]] | None = None,
    working: trio.CancelScope | None = None,
    *,
    task_status: trio.TaskStatus[MetaClient] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run the steward's workers, or wait for the lease, until cancelled. Reports itself as started once the first
    connections have been attempted.

    If only `working` is cancelled, the steward finishes its last writes and returns.
    """
    meta = MetaClient(config, me, direct=DirectReader(config, me))
    nodes = Nodes.from_config(config, me, meta)
    nodes.deletion_guard.members = meta.status
    keys = KeyService(meta, ReloadingSealer(config.unresolved_path(config.identity.cluster_key)))
    buffers = BufferPool(config.limits, wait_s=memory_budget.memory_wait_s(config.timings))
    object_keys = ObjectKeys(keys)
    reader, writer = Reader(nodes, meta, buffers, config), Writer(nodes, meta, buffers, config)
    replication = partial(replication_worker, config, meta, ObjectReads(meta, reader, object_keys), keys.sealer)
    content = StoredContent(reader, writer, buffers, object_keys, config.timings)
    rewriting = partial(rewriting_worker, meta, nodes, content, config)
    reports = InventoryReports(config, meta, keys.sealer, writer, reader)
    for_lease: list[Callable[[int], Worker]] = [
        partial(jobs_worker, config, meta, keys.sealer, reader.readability, reports.wake_if_due),
        lambda epoch: pausable(reports.worker(epoch), nodes),
    ]
    for_share: list[Callable[[Share], Worker]] = [
        lambda share: pausable(replication(share), nodes),
        lambda share: pausable(rewriting(share), nodes),
    ]
    async with trio.open_nursery() as nursery:
        await nursery.start(meta.run)
        await nursery.start(HostSync(config, meta, me).run, nodes.workers)
        await nursery.start(keys.run)
        await nursery.start(nodes.run)
        await nursery.start(reader.run)
        await nursery.start(writer.run)
        nursery.start_soon(reader.read_notifier.run)
        nursery.start_soon(report_chunks_in_use, nodes, reader.downloads.values(), writer.uncommitted)
        nursery.start_soon(resume_harmless_copy, config, MetaCalls(meta, config.timings))
        nursery.start_soon(start_new_members, config, meta)
        nursery.start_soon(report_removed_disks, config, nodes)
        nursery.start_soon(remove_stale_mirrors, config, meta, nodes)
        backups = pausable(ScheduledBackups(config, meta, nursery).worker(), nodes)
        nursery.start_soon(run_workers, [backups], config.timings, nodes.workers)
        task_status.started(meta)
        if watch_settings is not None:
            nursery.start_soon(watch_settings, nodes.workers)
        with working or trio.CancelScope():
            await run_maintenance_workers(
                config, node.name, meta, nodes, keys, for_lease=for_lease, for_share=for_share, has_relay=True
            )
        await writer.finish()
        nursery.cancel_scope.cancel()


async def run_maintenance_workers(
    config: Config,
    name: str,
    meta: TimedMetadata,
    nodes: Nodes,
    keys: KeyService | None = None,
    *,
    for_lease: Sequence[Callable[[int], Worker]] = (),
    for_share: Sequence[Callable[[Share], Worker]] = (),
    has_relay: bool = False,
) -> None:
    """Run the workers of the steward `name` whenever it holds the lease or a share of the work, until cancelled.

    `for_lease` and `for_share` create additional workers. The simulator passes neither these nor `keys`, and its
    chunk daemons have no relay.
    """
    timings = config.timings
    # Poll the chunk daemons less often than an API process, which must notice immediately when an operator starts
    # tracing requests.
    nodes.polls.allows_skipping, nodes.polls.idle_ticks = True, 2
    horizon = Horizon(int(timings.horizon_s * 1000), int(nearly_full_horizon_s(timings) * 1000))
    early = EarlyCollection(meta, nodes, horizon, config)
    chunks_to_keep = early.chunks_to_keep if has_relay else None
    garbage = GarbageCollector(meta, nodes, horizon, timings, chunks_to_keep)
    orphans = OrphanSweep(meta, nodes, timings, chunks_to_keep)
    reconciler = Reconciler(
        meta, nodes, timings, config.limits.repair_bytes_per_s, orphans.schedule_replica_deletion, is_shared=True
    )
    garbage.on_released = reconciler.record_released_references
    conversion = BucketConversion(meta, nodes, timings, reconciler.schedule_check_of_all_chunks)
    expiration = Expiration(meta, timings)
    deliveries = NotificationDelivery(
        config, meta, ReloadingSealer(config.unresolved_path(config.identity.cluster_key))
    )
    subscriptions = Subscriptions(meta, timings, deliveries.open_handler)
    feed_trimming = FeedTrimming(meta, config.limits, timings)
    down_disks = DownDiskRecorder(meta, nodes, timings)

    async def work(epoch: int) -> None:
        workers = [
            down_disks.worker(epoch),
            zone_merging_worker(meta, nodes, config),
            pausable(orphans.worker(), nodes),
            *reconciler.workers(epoch),
            conversion.worker(epoch),
            pausable(expiration.worker(epoch), nodes),
            pausable(subscriptions.worker(epoch), nodes),
            feed_trimming.worker(epoch),
            pausable(SnapshotMaintenance(meta, timings).worker(epoch), nodes),
            pausable(garbage.worker(epoch), nodes, garbage.step_while_paused),
            *([pausable(early.worker(epoch), nodes)] if has_relay else []),
            *(worker(epoch) for worker in for_lease),
            *([] if keys is None else Rewrapping(meta, keys, timings).workers(epoch)),
        ]
        nodes.polls.allows_skipping, nodes.workers.epoch = False, epoch
        try:
            await run_workers(workers, timings, nodes.workers)
        finally:
            nodes.polls.allows_skipping, nodes.workers.epoch = True, 0

    def share_workers(share: Share) -> list[Worker]:
        scans = reconciler.share_worker(share), pausable(expiration.share_worker(share), nodes)
        return [*scans, *(worker(share) for worker in for_share)]

    # The revision is sampled for garbage collection even without the lease, so that a new steward need not wait for
    # `horizon_s` to pass.
    sampling = Worker(
        "horizon", partial(_sample_revision, horizon, meta, nodes, timings), round_period_s(timings, nearly_full=True)
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(deliveries.run)
        nursery.start_soon(
            run_workers,
            [sampling, pausable(orphans.surplus_deletion_worker(), nodes)],
            timings,
            nodes.workers,
        )
        await StewardLease(name, meta, timings, nodes.workers, time.time).hold(work, share_workers)


async def _sample_revision(horizon: Horizon, meta: TimedMetadata, nodes: Nodes, timings: Timings) -> float:
    """Record the newest revision and its time, from which the garbage collection horizon is computed. Return the
    seconds until the next sample."""
    began = trio.current_time()
    space = await nodes.space.read(since=began)
    nearly_full = any(node.nearly_full for node in nodes.status())
    if nearly_full != horizon.nearly_full:
        _log.info("disk_nearly_full" if nearly_full else "no_disk_nearly_full")
    horizon.add_revision_sample(meta.state_time_ms, space.revision, nearly_full=nearly_full)
    return began + round_period_s(timings, nearly_full=True) - trio.current_time()
