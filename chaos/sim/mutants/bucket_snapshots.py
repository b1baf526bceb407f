"""Mutants of the rules of transactions, snapshots and restores: see `chaos.sim.mutants`. The simulator of snapshots
must find them, and that of the metadata those that depend on members and on direct reads."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_rewrites import simulate_bucket_snapshots
from metaraft.protocol.commands.transactions import RenameObject, Transact
from metaraft.protocol.jobs import mark_of
from metaraft.protocol.model import Inline
from metaraft.rows.bucket_snapshots import timeline
from metaraft.rows.bucket_snapshots.versions import is_covered
from metaraft.rows.bucket_snapshots.view import View
from metaraft.rows.jobs import object_in
from metaraft.state import jobs, objects, versions
from metaraft.state import transactions as operations
from metaraft.state.bucket_snapshots import history, snapshots, trimming
from metaraft.state.counters import Counters
from metaraft.state.jobs import Steps
from metaraft.state.transactions import UndoLog
from metaraft.state.trash import release_body

_snapshot_mutant = partial(mutant, simulator=simulate_bucket_snapshots)

_ATOMIC = "transactions: all or nothing"
_EXACT = "bucket snapshots: a point shows what the bucket had"
_FREED = "bucket snapshots: what nothing covers is freed"


@mutant("reads half a transaction directly", Transact, "changed_keys", _ATOMIC)
def _(_original: Any, self: Transact) -> tuple[str]:
    """a notice names only the first key of a transaction"""
    return (self.operations[0].key,)


@mutant("reads half a rename directly", RenameObject, "changed_keys", _ATOMIC)
def _(_original: Any, self: RenameObject) -> tuple[str]:
    """a notice names only the new key of a rename"""
    return (self.key,)


@mutant("keeps the counters of a refusal", Counters, "load", _ATOMIC)
def _(original: Any, self: Counters) -> None:
    """a refused transaction restores its rows, but not the revision and the usage in memory"""
    if not hasattr(self, "state"):
        original(self)


@_snapshot_mutant("keeps half a transaction", UndoLog, "undo", _ATOMIC)
def _(*_: Any) -> None:
    """a refused transaction keeps its first operations"""


@_snapshot_mutant("ignores a check", operations, "unmet", _ATOMIC)
def _(*_: Any) -> None:
    """the condition of a check or a rename does not stop its transaction"""


def _release_no_body(original: Any, counters: Counters, bucket: Any, found: Any) -> Any:
    return original(counters, bucket, replace(found, version=replace(found.version, body=Inline(b""))))


@_snapshot_mutant("keeps no references", versions, "_remove", _EXACT, (trimming, "release_version", _release_no_body))
def _(original: Any, counters: Counters, place: Any, found: Any, revision: int) -> Any:
    """a version that is kept sends its references to the trash at once, and not when it is trimmed"""
    released = original(counters, place, found, revision)
    is_kept = is_covered(place.bucket, found.version.revision)
    return release_body(counters, place.bucket.space, found.version.body) if is_kept else released


@_snapshot_mutant("trims under a snapshot", trimming, "is_shown", _EXACT)
def _(original: Any, rows: Any, revisions: list[int], *rest: Any) -> Any:
    """trimming ignores the oldest snapshot"""
    return original(rows, revisions[1:], *rest)


@_snapshot_mutant("trims within the window", history, "oldest_time", _EXACT)
def _(original: Any, bucket: Any, *rest: Any) -> Any:
    """trimming takes the history for half as long as it is"""
    return original(replace(bucket, history_ms=bucket.history_ms // 2), *rest)


@_snapshot_mutant("reads one revision too far", View, "__init__", _EXACT)
def _(original: Any, self: View, rows: Any, bucket: Any, revision: int | None) -> None:
    """a point also shows the first change after it"""
    original(self, rows, bucket, revision and revision + 1)


@_snapshot_mutant("reads one millisecond too early", timeline, "_revision_at_time", _EXACT)
def _(original: Any, rows: Any, bucket: Any, time_ms: int, *rest: Any) -> Any:
    """a time lacks the changes of its own millisecond"""
    earlier = original(rows, bucket, time_ms - 1, *rest)
    return earlier if isinstance(earlier, int) else original(rows, bucket, time_ms, *rest)


@_snapshot_mutant("forgets former tags", objects, "keep_former", _EXACT)
def _(*_: Any) -> None:
    """new tags appear in older snapshots"""


@_snapshot_mutant("trims without the trash", trimming, "add_trash", _FREED)
def _(*_: Any) -> None:
    """a version that is trimmed keeps its references"""


@_snapshot_mutant("trims nothing after a removal", snapshots, "with_sweep", _FREED)
def _(_original: Any, unchanged: Any, *_: Any) -> Any:
    """what only a removed snapshot showed stays"""
    return unchanged


@_snapshot_mutant("restores over a newer write", Steps, "take", "restore: a later write stays")
def _(original: Any, self: Steps, step: Any, counts: Any) -> Any:
    """a restore replaces what a client has written since its start"""
    return original(self, replace(step, target=mark_of(object_in(self.views()[1], step.key))), counts)


@_snapshot_mutant("pins no point", jobs, "put_timeline", "restore: its point stays until it ends")
def _(*_: Any) -> None:
    """the snapshot or the time that a job reads may be trimmed"""
