"""Mutants of the rules of transactions, bucket snapshots and restores (see `chaos.sim.mutants`).

The Raft simulator must find the mutants that depend on members or on direct reads. The bucket snapshot simulator must
find the others.
"""

from functools import partial
from typing import Any

from msgspec.structs import replace

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_rewrites import simulate_bucket_snapshots
from metaraft.protocol.commands.transactions import RenameObject, Transact
from metaraft.protocol.jobs import version_fingerprint
from metaraft.protocol.model import Inline
from metaraft.rows.bucket_snapshots import timeline
from metaraft.rows.bucket_snapshots.versions import must_preserve_version
from metaraft.rows.bucket_snapshots.view import BucketView
from metaraft.rows.jobs import current_object_in_view
from metaraft.state import jobs, objects, versions
from metaraft.state import transactions as operations
from metaraft.state.bucket_snapshots import history, snapshots, trimming
from metaraft.state.counters import Counters
from metaraft.state.jobs import JobStepApplier
from metaraft.state.transactions import UndoLog
from metaraft.state.trash import release_deleted_version_body

_snapshot_mutant = partial(mutant, simulator=simulate_bucket_snapshots)

_ATOMIC = "transactions: all or nothing"
_EXACT = "bucket snapshots: a snapshot or point in time shows exactly what the bucket contained"
_FREED = "bucket snapshots: versions that no snapshot or history needs are freed"


@mutant("reads half a transaction directly", Transact, "changed_keys", _ATOMIC)
def _(_original: Any, self: Transact) -> tuple[str]:
    """the pending keys that a member publishes for direct readers include only the first key of a transaction"""
    return (self.operations[0].key,)


@mutant("reads half a rename directly", RenameObject, "changed_keys", _ATOMIC)
def _(_original: Any, self: RenameObject) -> tuple[str]:
    """the pending keys that a member publishes for direct readers omit the old key of a rename"""
    return (self.key,)


@mutant("keeps the counters of a refusal", Counters, "load", _ATOMIC)
def _(original: Any, self: Counters) -> None:
    """a refused transaction rolls back its rows, but not the revision and usage counters in memory"""
    if not hasattr(self, "state"):
        original(self)


@_snapshot_mutant("keeps half a transaction", UndoLog, "undo", _ATOMIC)
def _(*_: Any) -> None:
    """a refused transaction keeps the effects of its earlier operations"""


@_snapshot_mutant("ignores a check", operations, "check_condition", _ATOMIC)
def _(*_: Any) -> None:
    """a failed condition of a check or a rename does not abort its transaction"""


def _release_version_without_body(original: Any, counters: Counters, bucket: Any, found: Any) -> Any:
    return original(counters, bucket, replace(found, version=replace(found.version, body=Inline(b""))))


@_snapshot_mutant(
    "keeps no references",
    versions,
    "_delete_version_row",
    _EXACT,
    (trimming, "release_deleted_version", _release_version_without_body),
)
def _(original: Any, counters: Counters, location: Any, found: Any, revision: int) -> Any:
    """an old version that a snapshot keeps releases its chunks immediately, instead of when it is trimmed"""
    released = original(counters, location, found, revision)
    is_kept = must_preserve_version(location.bucket, found.version.revision)
    return release_deleted_version_body(counters, location.bucket.space, found.version.body) if is_kept else released


@_snapshot_mutant("trims under a snapshot", trimming, "is_needed_by_snapshot", _EXACT)
def _(original: Any, rows: Any, revisions: list[int], *rest: Any) -> Any:
    """trimming of old versions ignores the oldest snapshot"""
    return original(rows, revisions[1:], *rest)


@_snapshot_mutant("trims within the window", history, "oldest_history_time", _EXACT)
def _(original: Any, bucket: Any, *rest: Any) -> Any:
    """trimming of old versions treats the bucket's history as half of its configured length"""
    return original(replace(bucket, history_ms=bucket.history_ms // 2), *rest)


@_snapshot_mutant("reads one revision too far", BucketView, "__init__", _EXACT)
def _(original: Any, self: BucketView, rows: Any, bucket: Any, revision: int | None) -> None:
    """a snapshot or point in time also shows the first change after it"""
    original(self, rows, bucket, revision and revision + 1)


@_snapshot_mutant("reads one millisecond too early", timeline, "_resolve_history_time", _EXACT)
def _(original: Any, rows: Any, bucket: Any, time_ms: int, *rest: Any) -> Any:
    """a read at a point in time omits the changes made in that same millisecond"""
    earlier = original(rows, bucket, time_ms - 1, *rest)
    return earlier if isinstance(earlier, int) else original(rows, bucket, time_ms, *rest)


@_snapshot_mutant("forgets former tags", objects, "preserve_tags_acl_and_lock", _EXACT)
def _(*_: Any) -> None:
    """tags that are set later also appear in older snapshots"""


@_snapshot_mutant("trims without the trash", trimming, "write_trash_row", _FREED)
def _(*_: Any) -> None:
    """a trimmed version never releases its chunk references"""


@_snapshot_mutant("trims nothing after a removal", snapshots, "extend_revision_range_to_trim", _FREED)
def _(_original: Any, unchanged: Any, *_: Any) -> Any:
    """versions that only a removed snapshot needed are never freed"""
    return unchanged


@_snapshot_mutant(
    "restores over a newer write",
    JobStepApplier,
    "apply_step",
    "restore: a write after the start of the restore is kept",
)
def _(original: Any, self: JobStepApplier, step: Any, counts: Any) -> Any:
    """a restore overwrites objects that a client has written since the restore began"""
    return original(
        self,
        replace(step, target=version_fingerprint(current_object_in_view(self.source_and_target_views()[1], step.key))),
        counts,
    )


@_snapshot_mutant(
    "pins no point", jobs, "put_history_timeline", "restore: its source snapshot or time is kept until it finishes"
)
def _(*_: Any) -> None:
    """the snapshot or point in time that a running job reads can be trimmed"""
