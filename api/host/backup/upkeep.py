"""The upkeep of a backup destination after a run: removes old runs, extends the Object Lock retention, and stores the
cluster keys again if they or the password have changed.

In a bucket with a default retention, the extension keeps the files that a run shares with earlier runs locked for as
long as the run itself. Retention dates are rounded up to a multiple of one to seven days. Until the rounded date
changes, only the files that the last extension did not cover cost a request.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from itertools import chain

import msgspec
from msgspec.structs import replace

from api.host.backup.catalog import ChunkCatalog, pack_name
from api.host.backup.connection import BlockingClusterConnection, connect
from api.host.backup.destination import Destination, RunManifest
from api.host.backup.locks import Lock
from api.host.backup.opening import backup_root_folder, is_bucket_destination, open_destination, scratch_parent_folder
from api.host.backup.passwords import PASSWORDS_FOLDER, store_cluster_keys
from api.host.backup.remove import RunRemovalResult, remove_backup_runs, runs_to_prune
from api.host.backup.stores import BucketStore
from api.host.backup.streams import map_in_threads
from api.host.backup.verify import report_backup_damage
from api.host.backup.writers import claimed_runs, newest_own_run, runs_in_history
from api.steward.backup_password import current_tag, read_stored_tags
from cluster.config import Config
from cluster.errors import UNDECODABLE, Corrupt, Refused, TrilithError
from cluster.local.copied import is_marked_as_copy
from metaraft.protocol.commands.backups import BackupRecord, RecordBackupCleanupError
from metaraft.protocol.locks import DAY_MS, Retention
from metaraft.protocol.queries.backups import ListBackups

type Opener = Callable[[], AbstractContextManager[Destination]]

_RETENTION_FILE = "retention"
_RETENTION_ROUNDING_DAYS_MAX = 7


def repeat_upkeep(config: Config, name: str, keep: int) -> None:
    """Do the upkeep that has failed after the last backup run, or that a new password or cluster key has made due."""
    with connect(replace(config, chunkd=())) as cluster:
        records = cluster.call(cluster.admin.meta.read, ListBackups()).records
        record = next((one for one in records if one.destination == name), BackupRecord(name))
        lacks_keys = current_tag(config) not in ("", read_stored_tags(config).get(name))
        is_retry = record.needs_cleanup_retry and (is_bucket_destination(name) or backup_root_folder(name).is_dir())
        if _is_paused(cluster) or not (lacks_keys or is_retry):
            return
        failure = ""
        if lacks_keys:
            # The keys of a bucket at a URL were only in the environment of the command that wrote it.
            failure = _keys_not_stored("it is a URL") if "://" in name else _store_keys(config, name, records)
        if is_retry and not failure:
            opened = partial(open_destination, name, scratch_parent_folder(config), config)
            try:
                with opened() as destination:
                    run = newest_own_run(destination, config.cluster_id, records)
                failure = prune_and_extend_retention(opened, config, run, keep)[1] if run else ""
            except (TrilithError, OSError) as error:
                failure = f"the space of old backup runs was not freed: {error}"
        _record_failure(cluster, record, failure)


def store_keys_in_all_backups(config: Config, *, revokes: bool = False) -> dict[str, str]:
    """Store the cluster keys in each full backup, as `store_cluster_keys` does. Returns the failures by destination.

    A paused cluster may be a test restore or a copy, so it writes nothing.
    """
    failures = {}
    with connect(replace(config, chunkd=())) as cluster:
        records = cluster.call(cluster.admin.meta.read, ListBackups()).records
        for record in () if _is_paused(cluster) else records:
            if any(run and run.full for run in (record.good, record.running)):
                failures[record.destination] = _store_keys(config, record.destination, records, revokes=revokes)
                if failures[record.destination] or not record.schedule:  # a schedule retries the rest of its upkeep
                    _record_failure(cluster, record, failures[record.destination])
    return {name: failure for name, failure in failures.items() if failure}


def _is_paused(cluster: BlockingClusterConnection) -> bool:
    return is_marked_as_copy(cluster.admin.config) or bool(cluster.call(cluster.admin.read_space).paused)


def _store_keys(config: Config, name: str, records: tuple[BackupRecord, ...], *, revokes: bool = False) -> str:
    """Store the cluster keys in one destination. Returns the failure, or the empty string."""
    try:
        with open_destination(name, scratch_parent_folder(config), config) as destination:
            if not any(destination.store.files("packs")) and not destination.run_names():
                return _keys_not_stored("this host finds no backup there")
            newest_own_run(destination, config.cluster_id, records)
            store_cluster_keys(destination, config, revokes=revokes)
    except (TrilithError, OSError) as error:
        return _keys_not_stored(error)
    return ""


def _keys_not_stored(reason: object) -> str:
    return f"the cluster key was not stored there under the current password: {reason}"


def _record_failure(cluster: BlockingClusterConnection, record: BackupRecord, failure: str) -> None:
    if record.good is not None and record.good.message != failure:
        cluster.call(cluster.admin.meta.commit, RecordBackupCleanupError(record.destination, failure))


def prune_runs(destination: Destination, newest: RunManifest, keep: int) -> RunRemovalResult:
    """Remove all but the last `keep` of the runs that led to the run `newest`. The errors of `Destination` and `Lock`
    propagate."""
    runs = destination.list_runs({})
    old = runs_to_prune(runs_in_history(runs, newest.metadata, newest.history), newest.metadata.cluster_id, keep)
    claimed = claimed_runs(destination, runs)
    return remove_backup_runs(destination, [name for name in old if name not in claimed])


def prune_and_extend_retention(
    opened: Opener, config: Config, newest: RunManifest, keep: int
) -> tuple[RunRemovalResult | None, str]:
    """Remove the old backup runs, and extend the Object Lock retention of the newest run.

    Returns what was removed, and a description of the failures, which is empty if there were none.
    """
    removal, failures = None, []
    if keep:
        try:
            with opened() as destination:
                try:
                    removal = prune_runs(destination, newest, keep)
                except Corrupt:  # damage in files that this backup run did not read back
                    report_backup_damage(destination, config)
                    raise
        except (TrilithError, OSError) as error:
            failures.append(f"the space of old backup runs was not freed: {error}")
    try:
        with opened() as destination:
            extend_backup_retention(destination, config.cluster_id)
    except (TrilithError, OSError) as error:
        failures.append(
            f"the Object Lock retention was not extended (this needs the permission s3:PutObjectRetention): {error}"
        )
    return removal, "; ".join(failures)


class _RetentionRecord(msgspec.Struct):
    """A record of the last extension of the Object Lock retention.

    The files that `run` needs have this `retention` if they were written before `before_s`, by the store's clock.
    """

    run: str
    retention: Retention
    before_s: float


def extend_backup_retention(destination: Destination, cluster_id: str) -> None:
    """Extend the Object Lock retention of all files that a cluster's newest backup run needs.

    The errors of `Destination` and `Lock` propagate.
    """
    if not isinstance(store := destination.store, BucketStore):
        return
    if not (runs := [run for run in destination.list_runs({}) if run.metadata.cluster_id == cluster_id]):
        return
    run = runs[-1]
    file = next((one for one in store.files("runs") if one.name == f"runs/{run.name}"), None)
    if file is None or (own := store.retention(file)) is None:
        return
    days = round((own.until_ms - 1000 * file.written_s) / DAY_MS)
    step_ms = DAY_MS * max(1, min(_RETENTION_ROUNDING_DAYS_MAX, days // 4))
    wanted = Retention(own.mode, -(-own.until_ms // step_ms) * step_ms)
    with Lock(store, exclusive=False).held():
        catalog = ChunkCatalog(destination)

        def files_needed_by(one: RunManifest) -> set[str]:
            packs = catalog.select_chunks(destination.chunk_ids(one)).entries_by_pack()
            return {pack_name(entries[0].pack_id) for entries in packs} | {*catalog.index_files, *destination.key_files}

        needed, covered, before_s = files_needed_by(run), set[str](), 0.0
        with suppress(Corrupt, Refused, *UNDECODABLE):
            last = msgspec.json.decode(destination.read(_RETENTION_FILE), type=_RetentionRecord)
            if last.retention == wanted:
                covered, before_s = files_needed_by(destination.read_run_manifest(last.run)), last.before_s
        due = (
            one.name
            for one in chain.from_iterable(map(store.files, ("keys", PASSWORDS_FOLDER, "states", "packs", "index")))
            if one.name in needed or one.name.startswith((f"states/{run.name}.", f"{PASSWORDS_FOLDER}/"))
            if one.name not in covered or one.written_s >= before_s
        )
        destination.progress.start("extending the retention", None)
        for _ in map_in_threads(partial(store.extend_retention, wanted), due):
            pass
        destination.write(_RETENTION_FILE, msgspec.json.encode(_RetentionRecord(run.name, wanted, file.written_s)))
