"""Makes one run of a full backup: saves the metadata, and uploads the referenced chunks that the destination lacks.

* The cluster pauses garbage collection from before the metadata is saved until the last chunk has been read. The lock
  on the destination protects the chunks that are already there. Both are confirmed before the manifest is written.
* A chunk that cannot be read is retried at the end. If it fails again, the manifest lists the affected objects.
* A run also repairs the earlier runs (`api.host.backup.repair`). After the run comes `api.host.backup.upkeep`.
* Nothing but a lock is written before the metadata shows that no copy of this cluster uses the destination.
"""

import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from api.client.progress import ProgressMeter
from api.core.events.registry import read_targets
from api.host.backup.catalog import ChunkCatalog
from api.host.backup.connection import BlockingClusterConnection, connect
from api.host.backup.destination import Destination, RunManifest, new_backup_run_name
from api.host.backup.locks import Lock
from api.host.backup.metadata_rows import find_lost_objects, open_backup_rows, referenced_chunks
from api.host.backup.mounts import record_backup_mount, require_mounted_drive
from api.host.backup.opening import (
    TARGET_PREFIX,
    backup_root_folder,
    canonical_destination,
    is_bucket_destination,
    open_destination,
    scratch_parent_folder,
)
from api.host.backup.passwords import NO_SECRETS, BackupSecrets, store_cluster_keys
from api.host.backup.read_order import PackToRead, packs_in_drive_order, packs_in_id_order
from api.host.backup.remove import RunRemovalResult, runs_to_prune
from api.host.backup.repair import BackupScrubber
from api.host.backup.streams import map_in_threads, pack_concurrency
from api.host.backup.upkeep import Opener, prune_and_extend_retention, prune_runs
from api.host.backup.writers import newest_own_run, read_history, require_sole_writer
from api.operator.admin.action import Admin
from api.operator.admin.chunk_files import read_chunk_from_any_disk
from api.steward.backups import host_name
from cluster.config import Config
from cluster.disk import DISK_FULL_ERRNOS
from cluster.errors import Refused, TrilithError
from cluster.local.sudo import give_folder_to_owner, require_owner_can_access
from cluster.process import minimize_memory_use, release_freed_memory
from cluster.sealing import key_id
from cluster.sorted_records import SortedRecords
from metaraft.backup.backup_file import Manifest
from metaraft.backup.runs import RecordedBackupRun, find_backup_record, run_recorded_backup, wait_for_other_backup
from metaraft.backup.save import ProgressListener, save_backup
from metaraft.protocol.commands.backups import (
    BackupProgress,
    BackupRecord,
    BackupSchedule,
    RecordBackupCleanupError,
    SetBackupSchedule,
)
from metaraft.protocol.queries.backups import ListBackups
from metaraft.protocol.queries.chunks import ListedChunk
from trilith._client.http import http_status_of

_CONFIRM_INTERVAL_S = 30.0
"""The interval at which a backup run checks that the cluster has not cancelled it."""


class BackupResult(msgspec.Struct):
    """The result of a finished backup run.

    `is_key_new` is true if no earlier run used the same cluster key. `removal` lists the old runs that were removed. If
    the cleanup after the run failed, `not_removed` is the reason. `damaged_runs` are the earlier runs that cannot be
    restored in full. `has_keys` is false if the cluster has no backup password, so that a restore needs `cluster.key`.
    """

    destination: str
    run: RunManifest
    is_key_new: bool
    removal: RunRemovalResult | None = None
    not_removed: str = ""
    damaged_runs: list[str] = []
    has_keys: bool = True


def add_backup_run(
    config: Config,
    destination_text: str,
    keep: int = 0,
    *,
    scheduled: bool = False,
    schedule: BackupSchedule | None = None,
    read: bool = False,
    force: bool = False,
    takes_over: bool = False,
    secrets: BackupSecrets = NO_SECRETS,
    progress: ProgressMeter | None = None,
) -> BackupResult:
    """Back up the running cluster to the destination `destination_text`, and then keep only the newest `keep` runs,
    unless `keep` is 0.

    A new `schedule` is set first, so that the backup contains it, and is undone if the run fails. With `read`, all
    files of the destination are read back and verified. `force` skips `require_mounted_drive`, and `takes_over` skips
    `require_sole_writer`. The errors of these functions and of `wait_for_other_backup`, `run_recorded_backup`,
    `open_destination`, `Lock`, `save_backup` and `Destination` propagate.
    """
    if pack_concurrency() == 1:
        minimize_memory_use()
    name = canonical_destination(destination_text)
    with connect(config, for_backup=True) as cluster:
        if not scheduled:
            (progress or ProgressMeter(None)).start("waiting for another backup run to finish", None)
            cluster.call(wait_for_other_backup, cluster.admin.meta, name)
        before = cluster.call(find_backup_record, cluster.admin.meta, name)
        has_runs = bool(before.schedule or (before.good and before.good.full))
        if not has_runs:  # validate the destination first, so that a mistyped path is not recorded as a failed backup
            _require_valid_destination(cluster, destination_text)
        with _mark_backup_running(cluster, name, scheduled=scheduled) as record:
            is_unchecked = scheduled and not record.revision  # the metadata could not decide whether the run is due
            if is_unchecked and (before.schedule is None or cluster.call(cluster.admin.read_space).paused):
                raise Refused("BackupNotDue", f"no backup to {name} is scheduled")
            scratch = _check_drive_and_get_temp_folder(config, name, has_runs=has_runs, force=force)
            opened = partial(open_destination, destination_text, scratch, config, secrets, progress)
            try:
                with opened() as destination, _set_schedule_with_rollback(cluster, record, schedule, before.schedule):
                    if is_unchecked and before.schedule:
                        _require_last_run_older(destination, before.schedule.every_s)
                    run, earlier, has_keys = _write_run_under_lock(
                        cluster,
                        destination,
                        record,
                        before,
                        secrets.password,
                        read=read,
                        scheduled=scheduled,
                        takes_over=takes_over,
                    )
            except (TrilithError, OSError) as error:
                if scheduled and keep and _is_destination_full(name, error):
                    _make_space(cluster, opened, keep)
                raise
            # After a restart, this server may be a clone. The original's next run must find the runs that it left.
            if scheduled and keep and earlier and earlier[-1].metadata.term != run.metadata.term:
                keep += 1
            leaving = runs_to_prune([*earlier, run], config.cluster_id, keep) if keep else []
            damaged = [one.name for one in earlier if not one.is_intact and one.name not in leaving]
            record.progress = replace(record.progress, repaired_files=run.mended_files, damaged_runs=len(damaged))
        removal, failure = prune_and_extend_retention(opened, config, run, keep)
        if failure:
            with suppress(TrilithError):  # safe to ignore: the failure is also returned to the caller
                cluster.call(cluster.admin.meta.commit, RecordBackupCleanupError(name, failure))
    is_key_new = all(one.cluster_keys[:1] != run.cluster_keys[:1] for one in earlier)
    return BackupResult(name, run, is_key_new, removal, failure, damaged, has_keys)


def _require_last_run_older(destination: Destination, age_s: int) -> None:
    """Raise Refused (BackupNotDue) if a run in the destination began within the last `age_s` seconds."""
    now_s = time.time()
    since, until = (time.strftime("%Y%m%d-%H%M%S", time.gmtime(one)) for one in (now_s - age_s + 1, now_s + 1))
    if any(since <= name < until for name in destination.run_names()):
        raise Refused("BackupNotDue", f"{destination.name} has a recent run")


def _make_space(cluster: BlockingClusterConnection, opened: Opener, keep: int) -> None:
    """Remove the oldest run from a full destination, because the failed run would have replaced it."""
    with suppress(TrilithError, OSError), opened() as destination:
        records = cluster.call(cluster.admin.meta.read, ListBackups()).records
        if newest := newest_own_run(destination, cluster.admin.config.cluster_id, records):
            prune_runs(destination, newest, max(1, keep - 1))


def _is_destination_full(name: str, error: TrilithError | OSError) -> bool:
    if isinstance(error, OSError):
        return error.errno in DISK_FULL_ERRNOS and Path(error.filename or "").is_relative_to(backup_root_folder(name))
    return http_status_of(error) == "507" or error.code.endswith("QuotaExceeded")


def _require_valid_destination(cluster: BlockingClusterConnection, destination_text: str) -> None:
    if is_bucket_destination(destination_text):
        return
    require_owner_can_access(folder := Path(canonical_destination(destination_text)))
    if not folder.is_dir():
        if any(target.name == destination_text for target in cluster.call(read_targets, cluster.admin.meta)):
            raise Refused(
                "BadDestination",
                f"the destination is ambiguous; write {TARGET_PREFIX}{destination_text} for the target, "
                f"or ./{destination_text} for a new folder",
            )
        if folder.exists() or not folder.parent.is_dir():
            raise Refused("BadDestination", f"{folder if folder.exists() else folder.parent} is not a directory")


def _check_drive_and_get_temp_folder(config: Config, name: str, *, has_runs: bool, force: bool) -> Path:
    """Check the drive of the destination, and return the folder for temporary files."""
    if not is_bucket_destination(name):
        require_owner_can_access(Path(name))
        if not force:
            require_mounted_drive(config, name, has_runs=has_runs)
        give_folder_to_owner(backup_root_folder(name))
        record_backup_mount(config, name)
    return scratch_parent_folder(config)


def _write_run_under_lock(
    cluster: BlockingClusterConnection,
    destination: Destination,
    record: RecordedBackupRun,
    before: BackupRecord,
    password: str,
    *,
    read: bool,
    scheduled: bool,
    takes_over: bool,
) -> tuple[RunManifest, list[RunManifest], bool]:
    """Write one backup run to the destination, under its lock.

    Returns the new run, the earlier runs, and whether the destination has the cluster keys under a password.
    """
    record.steps = lambda: destination.steps
    with Lock(destination.store, exclusive=False).held() as lock:
        repair = BackupScrubber(destination)
        for error in repair.unreadable.values():
            # A manual backup fails on an unknown cluster key, because the user can supply it. A scheduled backup
            # uploads everything again under the current key.
            if isinstance(error, Refused) and not (scheduled and error.code == "NoClusterKey"):
                raise error
        read |= before.failed is not None and before.failed.code == "BackupDamaged" and not repair.damage_reports
        name, file, admin = new_backup_run_name(), destination.scratch / "metadata", cluster.admin
        state = save_backup(
            admin.config, admin.nodes.me, file, replace=False, watcher=_MetadataSaveWatcher(destination)
        )
        history = read_history(file, state)
        if not takes_over:
            require_sole_writer(destination, repair.runs, state, history)
        # The keys are read after the metadata was saved, because a rotation may have encrypted its secrets again.
        has_keys = store_cluster_keys(destination, admin.config, password)
        run = replace(_write_run_content(cluster, destination, record, repair, name, state, read=read), history=history)
        cluster.call(record.confirm_chunks_protected_from_gc)
        lock.require_still_held()
        destination.write_run_manifest(run)
        repair.delete_handled_reports()
    return run, repair.runs, has_keys


@contextmanager
def _mark_backup_running(
    cluster: BlockingClusterConnection, name: str, *, scheduled: bool
) -> Iterator[RecordedBackupRun]:
    """Keep the backup run recorded as running in the cluster's metadata for the duration of the block, using
    `run_recorded_backup`.

    If the cluster cancels the run, the block's next call of `confirm` raises an error.
    """
    started, ended = Future[RecordedBackupRun](), Future[None]()

    async def work(record: RecordedBackupRun) -> None:
        started.set_result(record)
        await trio.to_thread.run_sync(ended.result, abandon_on_cancel=True)

    with ThreadPoolExecutor(1) as pool:
        # Start the thread before it has work: a pool does not wait for a thread whose start was interrupted.
        pool.submit(lambda: None)
        host = host_name(cluster.admin.config)
        recording = partial(
            run_recorded_backup, cluster.admin.meta, name, work, full=True, scheduled=scheduled, host=host
        )
        try:
            recorded = pool.submit(cluster.call, recording)
            either: list[Future[Any]] = [started, recorded]
            wait(either, return_when=FIRST_COMPLETED)
            if not started.done():
                recorded.result()
            yield started.result()
        except BaseException as error:
            ended.set_exception(
                error if isinstance(error, Exception) else Refused("Interrupted", "the backup was interrupted")
            )
            raise
        ended.set_result(None)


@contextmanager
def _set_schedule_with_rollback(
    cluster: BlockingClusterConnection,
    record: RecordedBackupRun,
    schedule: BackupSchedule | None,
    previous: BackupSchedule | None,
) -> Iterator[None]:
    """Set a backup schedule, and restore the previous schedule if the block fails.

    The schedule cannot trigger a second backup run, because no steward starts one while this run is recorded as
    running.
    """
    if schedule in (None, previous) or not record.revision:
        yield
        return
    try:
        cluster.call(cluster.admin.meta.commit, SetBackupSchedule(record.destination, schedule))
        yield
    except BaseException:
        with suppress(TrilithError):
            cluster.call(cluster.admin.meta.commit, SetBackupSchedule(record.destination, previous))
        raise


class _MetadataSaveWatcher(ProgressListener):
    """Shows the progress of saving the metadata, and counts that progress as activity of the backup run."""

    def __init__(self, destination: Destination) -> None:
        self._destination = destination

    def begin_step(self, what: str, total: int | None) -> None:
        self._destination.progress.start(f"metadata: {what}", total)

    def add_progress(self, count: int) -> None:
        self._destination.progress.add(count)
        self._destination.count_progress()


def _write_run_content(
    cluster: BlockingClusterConnection,
    destination: Destination,
    record: RecordedBackupRun,
    repair: BackupScrubber,
    name: str,
    manifest: Manifest,
    *,
    read: bool,
) -> RunManifest:
    """Write the saved metadata, the chunks and the chunk list of a backup run, and return the run's manifest, which is
    not written yet."""
    file, admin = destination.scratch / "metadata", cluster.admin
    catalog = ChunkCatalog(destination, writes=True)
    repair.scrub_packs(catalog, manifest.date_ms, everything=read)
    with open_backup_rows(file, destination.count_progress) as rows:
        chunks = total = 0
        for _, size in referenced_chunks(rows):
            chunks, total = chunks + 1, total + size
        stored = catalog.select_chunks(chunk_id for chunk_id, _ in referenced_chunks(rows))
        record.progress = BackupProgress(stored.size, total)
        destination.progress.start("sending the content", total - stored.size)
        lost = stored.missing
        for order in (partial(packs_in_drive_order, cluster, scratch=destination.scratch), packs_in_id_order):
            if lost:
                packs = order(rows, _counting_progress(destination, lost))
                lost = _upload_chunks(cluster, destination, catalog, record, packs)
        catalog.write_index()
        # The threads that compress the metadata cannot reuse the memory that the pack files used.
        release_freed_memory()
        loss = find_lost_objects(rows, lost, destination.scratch)
        id_parts = destination.write_chunk_ids(name, (chunk_id for chunk_id, _ in referenced_chunks(rows)))
    metadata_parts = destination.write_metadata(name, file)
    record.progress = replace(record.progress, done_bytes=total, lost_chunks=loss.chunks)
    assert destination.own_keys is not None, "a destination that was opened for a cluster must have its keys"
    run = RunManifest(
        name=name,
        metadata=manifest,
        metadata_parts=len(metadata_parts),
        id_parts=len(id_parts),
        chunks=chunks,
        content_bytes=total,
        sent_chunks=sum(1 for _ in stored.missing) - sum(1 for _ in lost),
        sent_bytes=catalog.written_bytes + sum(id_parts) + sum(metadata_parts),
        cluster_keys=tuple(key_id(key).hex() for key in destination.own_keys.all),
        lost=loss,
        folder=admin.config.home if admin.config.home.isprintable() else "",
    )
    return repair.repair_earlier_runs(catalog, run)


def _counting_progress(destination: Destination, chunk_ids: Iterable[bytes]) -> Iterator[bytes]:
    for chunk_id in chunk_ids:
        destination.count_progress()
        yield chunk_id


def _upload_chunks(
    cluster: BlockingClusterConnection,
    destination: Destination,
    catalog: ChunkCatalog,
    record: RecordedBackupRun,
    packs: Iterable[PackToRead],
) -> SortedRecords:
    """Copy chunks from the cluster to the destination, and return the ids of the chunks that could not be read."""
    reading = defaultdict[bytes, threading.Lock](threading.Lock)  # a hard drive reads for one pack at a time

    def send_pack(pack: PackToRead) -> list[tuple[ListedChunk, bool]]:
        with reading[pack.disk_id] if pack.disk_id else nullcontext():
            found = cluster.map(partial(read_chunk_from_any_disk, cluster.admin), pack.chunks, pack.concurrency)
        contents = [*zip((one[0] for one in pack.chunks), found, strict=True)]
        catalog.write_pack((chunk.chunk_id, data) for chunk, data in contents if data)
        return [(chunk, bool(data)) for chunk, data in contents]

    lost, confirmed_at = SortedRecords(destination.scratch), time.monotonic()
    cluster.call(_wait_for_disks, cluster.admin)
    for results in map_in_threads(send_pack, packs):
        size, now = sum(chunk.size for chunk, is_sent in results if is_sent), record.progress
        done_bytes = min(now.total_bytes, now.done_bytes + size)
        record.progress = replace(now, done_bytes=done_bytes, sent_bytes=now.sent_bytes + size)
        destination.progress.add(size)
        for chunk, is_sent in results:
            if not is_sent:
                lost.add(chunk.chunk_id)
        if time.monotonic() - confirmed_at > _CONFIRM_INTERVAL_S:
            cluster.call(record.confirm_chunks_protected_from_gc)
            confirmed_at = time.monotonic()
    return lost


async def _wait_for_disks(admin: Admin) -> None:
    """Wait briefly for chunk daemons that are restarting to reconnect."""
    timings = admin.config.timings
    with trio.move_on_after(timings.connect_s + timings.reconnect_s):
        for state in admin.nodes.status():
            if node := admin.nodes.node(state.disk_id):
                await node.wait_connected()
