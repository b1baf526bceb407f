"""Invariants of bucket snapshots, bucket history, transactions and jobs, checked in addition to the rewrite invariants.

* A snapshot, and each point in time in the history, shows exactly the versions and tags that the bucket had then. Each
  of these versions has its original content, and its chunks are on the disks.
* A transaction has the same effect as its operations applied in order, or changes no row.
* A restore or a clone sets each key to the object that the key had at the chosen point in time, unless a client has
  written the key meanwhile.
* After all faults have stopped, only the old versions that a snapshot shows are kept, and each snapshot reports the
  space that it holds.
"""

from collections.abc import Sequence
from random import Random
from typing import NamedTuple
from unittest.mock import patch

from api.runtime.http.version_ids import id_of
from chaos.sim.bucket_snapshots.model import (
    Copy,
    Object,
    Objects,
    Past,
    Shown,
    current,
    objects_of,
    restored,
    transacted,
)
from chaos.sim.chunks.daemon import Disk
from chaos.sim.chunks.world import World
from chaos.sim.rewrites.content import Ciphertexts, files_of
from chaos.sim.rewrites.invariants import CheckedState
from chaos.sim.rewrites.workload import KEYS
from metaraft.protocol.bucket_snapshots import Point, alias_of
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.bucket_snapshots import AddSnapshot, EraseKey, RemoveSnapshot, SetHistory, TendSnapshots
from metaraft.protocol.commands.jobs import AdvanceJob, StartJob
from metaraft.protocol.commands.transactions import RenameObject, Transact
from metaraft.protocol.jobs import JobDone
from metaraft.protocol.model import Bucket, Coded, DeleteMarker, Usage, Version, Which
from metaraft.protocol.queries.bucket_snapshots import DiffBucket, DiffFound, GetSnapshots, SnapshotsFound
from metaraft.protocol.queries.jobs import JobsFound, ListJobs, ListPairs
from metaraft.protocol.queries.objects import (
    GetObject,
    ListObjects,
    ListVersions,
    ObjectFound,
    ObjectsFound,
    VersionsFound,
)
from metaraft.protocol.results import Failed, Result
from metaraft.rows.lookups import decode_bucket, decode_version
from metaraft.rows.schema import VERSION_HEAD_BYTES, Kind, object_key_of, prefix
from metaraft.state.bucket_snapshots import trimming

_WATCHED = (Kind.BUCKET, Kind.VERSION, Kind.PAST, Kind.FORMER, Kind.SNAPSHOT, Kind.TICK)
_COUNTED = (
    AddSnapshot,
    RemoveSnapshot,
    SetHistory,
    EraseKey,
    TendSnapshots,
    Transact,
    RenameObject,
    StartJob,
    AdvanceJob,
)
_BATCHES = (1, 3, 250)
"""Choices for the number of rows that one command trims. Small batches let other commands run in between."""

_NEAR_MS = 30_000
"""How far before the start of the history the checker also reads. Such a read may be refused, but must never return
wrong data."""


class _Job(NamedTuple):
    """A restore or clone job: its source and target buckets, the state of both at its start, and how many keys had been
    erased by then."""

    source: str
    target: str
    objects: dict[str, Object]
    began: Copy
    erased: int


class SnapshotState(CheckedState):
    """The simulated metadata. After each change, it reads the bucket at a random point in time and compares the result
    with the model."""

    def __init__(self, world: World, ciphertexts: Ciphertexts, disks: Sequence[Disk]) -> None:
        super().__init__(world, ciphertexts, disks)
        self._random = Random(world.random.random())
        self._pasts: dict[str, Past] = {}
        self._buckets: dict[str, Bucket] = {}
        self._jobs: dict[int, _Job] = {}
        self._contents: dict[str, object] = {}  # original content by ETag
        self._watched: list[tuple[bytes, bytes]] = []
        self._now_ms = 0
        self._has_deleted = False

    def apply(self, command: AnyCommand, envelope: bytes) -> Result:
        """Apply one command, update the model, and check the invariants."""
        if isinstance(command, RemoveSnapshot):
            self._read_points(command.bucket)
        rows = self._lasting_rows() if isinstance(command, Transact | StartJob) else None
        before = {name: past.present for name, past in self._pasts.items()}
        batch = self._random.choice(_BATCHES) if isinstance(command, TendSnapshots) else trimming.BATCH_ROWS
        with patch.object(trimming, "BATCH_ROWS", batch):
            result, self._now_ms = super().apply(command, envelope), self._world.now_ms
        if isinstance(command, _COUNTED):
            outcome = f"refused with {result.code}" if isinstance(result, Failed) else "applied"
            self._world.counts[f"{type(command).__name__} {outcome}"] += 1
            self._world.trace("metadata", "{}: {}", command, result)
        if isinstance(result, Failed) and rows is not None and rows != self._lasting_rows():
            self._world.fail("atomicity", f"{command} failed with {result}, but still changed rows")
        watched, self._watched = self._watched, [*self._rows(*_WATCHED)]
        if watched != self._watched:
            self._note_present()
        self._check_result(command, result, before)
        if watched != self._watched or self._has_deleted:
            self._has_deleted = False
            name = self._random.choice([*self._pasts])
            self._read_point(name, self._random.choice(self._points(name)))
            self._check_pins()
        return result

    def on_deleted(self, disk: Disk, file_id: bytes) -> None:
        """Record that a chunk daemon has deleted a file, so that the invariants are checked after the next command."""
        super().on_deleted(disk, file_id)
        self._has_deleted = True

    def check_counts(self) -> None:
        """Verify all reference counts, and compare all snapshots with the model."""
        super().check_counts()
        for name in self._pasts:
            self._read_points(name)

    def unsettled(self) -> str | None:
        """Describe a difference from the expected final state, or return None if there is none.

        The history of every bucket has expired by this time, because the clients have stopped writing.
        """
        for name, past in self._pasts.items():
            found, needed = self._summary(name), past.ended_in(past.snapshots)
            if found.past.kept != _usage(needed):
                return f"bucket {name} keeps {found.past.kept} of old versions, but its snapshots need {_usage(needed)}"
            for listed in found.snapshots:
                others = past.ended_in(past.snapshots.keys() - {listed.snapshot.revision})
                held = _usage({revision: one for revision, one in needed.items() if revision not in others})
                if listed.held != held:
                    return (
                        f"snapshot {listed.snapshot.label} of {name} reports a usage of {listed.held}, but holds {held}"
                    )
        rows = sum(len(past.ended_in(past.snapshots)) for past in self._pasts.values())
        if (kept := len([*self._rows(Kind.PAST)])) != rows:
            return f"{kept} overwritten or deleted versions are kept, but the snapshots need {rows}"
        return super().unsettled()

    # ---- checks of the current state

    def _lasting_rows(self) -> list[tuple[bytes, bytes]]:
        return [row for row in self.rows.items() if row[0][0] not in (Kind.STATE, Kind.RESULTS)]

    def _summary(self, name: str) -> SnapshotsFound:
        found = self.answer(GetSnapshots(name))
        assert isinstance(found, SnapshotsFound), "the bucket must exist, because the workload never deletes buckets"
        return found

    def _note_present(self) -> None:
        """Record the current snapshots and object versions in the model."""
        buckets = {key: decode_bucket(row) for key, row in self._rows(Kind.BUCKET)}
        self._buckets = {bucket.name: bucket for bucket in buckets.values()}
        copies: dict[str, list[Shown]] = {name: [] for name in self._buckets}
        for key, row in self._rows(Kind.VERSION):
            name, version = buckets[prefix(Kind.BUCKET) + key[1:VERSION_HEAD_BYTES]].name, decode_version(row)
            copies[name].append(_shown(object_key_of(key), version))
            if version.etag not in self._contents:
                self._contents[version.etag] = self._content(version) if version.etag else None
        for name, copy in copies.items():
            past = self._pasts.setdefault(name, Past())
            past.note_snapshots(one.snapshot.revision for one in self._summary(name).snapshots)
            past.note(tuple(copy), self._now_ms)

    def _check_result(self, command: AnyCommand, result: Result, before: dict[str, Copy]) -> None:
        match command, result:
            case Transact() | RenameObject(), _:
                self._check_transaction(command, result, before)
            case _, Failed():
                pass
            case SetHistory(name, history_ms), _:
                self._pasts[name].set_history(history_ms, self._now_ms)
            case EraseKey(name, key), _:
                self._pasts[name].erase(key)
            case StartJob(), JobDone(job):
                scope, source = job.scope, self._pasts[job.scope.bucket]
                assert scope.point is not None, (
                    "the job must have a point in time, because the workload starts no rename jobs"
                )
                began, objects = self._pasts[scope.to_bucket].present, objects_of(source.at(scope.point))
                self._jobs[job.job_id] = _Job(scope.bucket, scope.to_bucket, objects, began, len(source.erased))
            case AdvanceJob(), JobDone(job):
                self._check_steps(command, before)
                self._world.counts[f"jobs done: {job.scope.kind}"] += job.state == "done"
            case _:
                pass

    def _check_transaction(self, command: Transact | RenameObject, result: Result, before: dict[str, Copy]) -> None:
        operations = command.operations if isinstance(command, Transact) else (command,)
        expected = transacted(_all_objects(before), operations)
        if not isinstance(result, Failed):
            is_right = expected == _all_objects({name: past.present for name, past in self._pasts.items()})
        elif result.code in ("PreconditionFailed", "NoSuchKey"):
            is_right = expected == int((result.detail or {}).get("operation", 0))
        else:
            return
        if not is_right:
            self._world.fail("atomicity", f"{command} returned {result}, but the model expects {expected}")

    def _check_steps(self, command: AdvanceJob, before: dict[str, Copy]) -> None:
        """Check the target bucket after a step of a restore or clone job.

        Keys that were erased during the job are skipped, because either object is correct for them.
        """
        job = self._jobs[command.job_id]
        old, new = before[job.target], objects_of(self._pasts[job.target].present)
        for key in set(KEYS) - set(self._pasts[job.source].erased[job.erased :]):
            is_due = command.after < key <= (command.until or key)
            expected = restored(key, job.objects, job.began, old) if is_due else objects_of(old).get(key)
            if new.get(key) != expected:
                self._world.fail("restore", f"{key} of {job.target} is {new.get(key)}, not {expected}, after {command}")

    def _check_pins(self) -> None:
        running = self.answer(ListJobs())
        assert isinstance(running, JobsFound)
        for job in running.jobs:
            if isinstance(page := self.answer(ListPairs(job.scope, job.base, KEYS[-1])), Failed):
                self._world.fail("restore", f"{job} cannot read the snapshot or point in time that it needs: {page}")

    # ---- snapshots and history

    def _points(self, name: str) -> list[Point | None]:
        """Return the points in time at which to read the bucket.

        They are the current state (None), the snapshots, the start of the history, and the times just before and at a
        random recent change.
        """
        past = self._pasts[name]
        oldest_ms = past.oldest_ms(self._now_ms)
        since_ms = oldest_ms - self._random.choice((0, _NEAR_MS))
        change_ms = self._random.choice([oldest_ms, *past.changes_ms(since_ms)])
        times = (Point(time_ms=time_ms) for time_ms in (oldest_ms, change_ms - 1, change_ms) if time_ms < self._now_ms)
        return [None, *map(Point, past.snapshots), *times]

    def _read_points(self, name: str) -> None:
        for point in self._points(name):
            self._read_point(name, point)

    def _read_point(self, name: str, point: Point | None) -> None:
        """List and read the bucket's versions at a point in time, diff them with the current state, and compare all
        results with the model."""
        past = self._pasts[name]
        alias = name if point is None else alias_of(self._buckets[name], point)
        copy = past.present if point is None else past.at(point)
        versions, objects = self.answer(ListVersions(alias)), self.answer(ListObjects(alias))
        if not isinstance(versions, VersionsFound) or not isinstance(objects, ObjectsFound):
            if point is None or point.revision or point.time_ms >= past.oldest_ms(self._now_ms):
                self._world.fail(
                    "past",
                    f"listing {alias} was refused at {self._now_ms} ms, although that state must be kept: {versions}",
                )
            return
        if point is not None:
            self._world.counts["reads of a time" if point.time_ms else "reads of a snapshot"] += 1
        newest = sorted((key, one.revision) for key, one in current(copy).items())
        self._expect(alias, [(one.key, one.revision) for one in objects.objects], newest)
        self._expect(alias, [(one.key, one.revision) for one in versions.versions], [one[:2] for one in copy])
        for key in KEYS:
            self._read_version(GetObject(alias, key, False), next((one for one in copy if one.key == key), None))
        for one in copy:
            self._read_version(GetObject(alias, one.key, False, Which.of(one.version_id)), one)
        for key, later in sorted(
            {(one.key, one.version_id) for one in past.present} - {(one.key, one.version_id) for one in copy}
        ):
            self._read_version(GetObject(alias, key, False, Which.of(later)), None)
        old, new, diff = objects_of(copy), objects_of(past.present), self.answer(DiffBucket(name, point))
        changed = [one.key for one in diff.differences] if isinstance(diff, DiffFound) else diff
        expected = {key for key in KEYS if old.get(key) != new.get(key)}
        if not self._buckets[name].encrypts_existing:  # an unencrypted object and its encrypted copy count as different
            expected |= {
                key for key in old.keys() - expected if self._is_plain(alias, key) != self._is_plain(name, key)
            }
        self._expect(f"the diff of {alias}", changed, sorted(expected))

    def _is_plain(self, bucket: str, key: str) -> bool:
        found = self.answer(GetObject(bucket, key, False))
        return isinstance(found, ObjectFound) and found.version.encryption is None

    def _read_version(self, query: GetObject, expected: Shown | None) -> None:
        found = self.answer(query)
        version = found.version if isinstance(found, ObjectFound) else None
        self._expect(query, version and _shown(query.key, version), expected)
        if version is None or not version.etag or query.which is None:
            return
        if self._meaning(version)[1] != self._contents[version.etag]:
            self._world.fail("content", f"{query} returned content that differs from what was uploaded")
            return
        for part in self._parts(version):
            for ref in part.chunks:
                files = sum(any(one in disk.replicas for disk in self._disks) for one in files_of(ref, part.scheme))
                if files < (part.scheme.k if isinstance(part.scheme, Coded) else 1):
                    self._world.fail("dangling reference", f"the disks lack chunk {ref.chunk_id.hex()[:8]} of {query}")

    def _expect(self, what: object, found: object, expected: object) -> None:
        if found != expected:
            self._world.fail("past", f"{what} returned {found} at {self._now_ms} ms, but the model expects {expected}")


def _shown(key: str, version: Version) -> Shown:
    found = None if isinstance(version.body, DeleteMarker) else Object(version.etag, tuple(version.tags.items()))
    return Shown(key, version.revision, id_of(version), version.size, found)


def _all_objects(copies: dict[str, Copy]) -> Objects:
    return {(name, key): found for name, copy in copies.items() for key, found in objects_of(copy).items()}


def _usage(versions: dict[int, Shown]) -> Usage:
    sizes = [one.size for one in versions.values() if one.object is not None]
    return Usage(sum(sizes), len(sizes))
