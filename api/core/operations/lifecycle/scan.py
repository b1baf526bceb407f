"""Scans a bucket, one step at a time, for what its lifecycle rules expire or transition. The steward and
`lifecycle plan` use it.

A scan lists the uploads and then the versions under the prefixes of the rules. All its state is in a cursor, so any
process can continue it. The pages are read at different times, so an action that the scan finds is only a proposal.
Each proposal includes the attributes that it depends on, and the state machine checks them again
(`metaraft.state.lifecycle`).

The listing skips the keys for which nothing can be due (`metaraft.query.lifecycle_filter`). The remainder of a scan can
be divided into **ranges** of keys, each with its own cursor.

As in S3, a version that is removed is not also transitioned, and a version is transitioned before a delete marker hides
it.
"""

from bisect import bisect_right
from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol

import msgspec

from api.runtime.http.version_ids import version_id_of
from metaraft.protocol.clock import Clock
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.lifecycle import SCAN_RANGES_MAX, Action, Expiry
from metaraft.protocol.locks import Lock
from metaraft.protocol.model import Versioning
from metaraft.protocol.queries.lifecycle import SampleKeys
from metaraft.protocol.queries.lifecycle_filter import LifecycleFilter
from metaraft.protocol.queries.objects import ListedVersion, ListVersions
from metaraft.protocol.queries.uploads import ListUploads
lazy from api.core.operations.lifecycle.rules import Rules, ScheduledAction, coldest_due_transition

STEP_ROWS = 500
"""The number of metadata rows that one step of a lifecycle scan compares with the rules. The leader reads them in about
2 ms."""

SKIPPED_PER_ROW = 4
"""How many metadata rows a lifecycle scan's query may skip for each of the `STEP_ROWS` rows that a step examines.
Skipping them takes about as long as reading the step's rows (measured)."""

STEP_QUERIES_MAX = 20
"""The maximum number of metadata queries in one step of a lifecycle scan. A step reaches this limit if its queries
return few rows: when few objects can be due, or when the rules have many prefixes with few objects each."""


class QueryRunner(Protocol):
    """A function that runs a metadata query, and raises the errors of the metadata client."""

    def __call__[A](self, query: Query[A], /) -> Awaitable[A]: ...


class DueAction(NamedTuple):
    """An expiration or transition that the rule `rule_id` has made due, with the size and the id of the affected
    version."""

    expiry: Expiry
    rule_id: str
    size: int = 0
    version_id: str = ""


class ScanStepResult(NamedTuple):
    """The result of one step of a scan, which examined `rows` rows.

    `cursor` is where the scan continues, or None at the end. `locked` counts the versions that would be due if object
    lock did not protect them.
    """

    due: list[DueAction]
    rows: int
    cursor: bytes | None
    locked: int = 0


class _UnexpiredVersionsSummary(msgspec.Struct, array_like=True):
    """A summary of the versions of one key that the scan has examined and that do not expire: their count, and the
    attributes of the oldest."""

    count: int
    revision: int
    created_ms: int
    is_marker: bool
    null: bool
    stored_id: str = ""
    arrived_ms: int = 0
    latest_ms: int = 0
    """The latest creation time among the key's older versions that are due to expire."""

    def noncurrent_since_ms(self, version: ListedVersion, age_start_ms: Callable[[int, int], int]) -> int:
        """Return the time since which `version` has been noncurrent, which normally is when its successor was created.

        A successor's imported creation date only counts if `version` was imported too, so that an import does not make
        the bucket's own versions expire early. Imported dates can be in any order. `age_start_ms` corrects a date
        from a wrong clock.
        """
        if version.arrived_ms:
            return max(self.latest_ms, *(age_start_ms(one.created_ms, one.arrived_ms) for one in (self, version)))
        return age_start_ms(self.arrived_ms or self.created_ms, 0)


class _ScanPosition(msgspec.Struct, array_like=True):
    """The position of a lifecycle scan: the index of the current prefix, and the last row examined under that prefix.

    Cursors are stored in this form. If `last_key` is not empty, the key range to scan ends after that key.
    """

    prefix: int = 0
    key: str = ""
    revision: int | None = None
    upload_id: bytes = b""
    kept: _UnexpiredVersionsSummary | None = None
    last_key: str = ""


async def scan_next_step(
    read: QueryRunner, bucket: str, rules: Rules, cursor: bytes, passed_ms: int, clock: Clock | None = None
) -> ScanStepResult:
    """Run one step of a lifecycle scan: find the expirations and transitions that are due at the time `passed_ms`, in
    the metadata rows after `cursor`, which is empty at the start.

    The cluster's `clock` decides which retentions have ended, and corrects the ages of data with wrong dates.
    """
    position = msgspec.msgpack.decode(cursor, type=_ScanPosition) if cursor else _ScanPosition()
    return await _LifecycleScanStep(
        read, bucket, rules, position, passed_ms, clock or Clock(passed_ms, passed_ms)
    ).step()


async def split_scan_into_key_ranges(read: QueryRunner, bucket: str, rules: Rules, cursor: bytes) -> tuple[bytes, ...]:
    """Split the remainder of a scan into up to `SCAN_RANGES_MAX` ranges of similar size, and return their cursors.

    The first range includes the remaining uploads.
    """
    at, prefixes = msgspec.msgpack.decode(cursor, type=_ScanPosition), rules.version_prefixes
    if not prefixes:
        return (cursor,)
    number = at.prefix - len(rules.upload_prefixes)
    first = prefixes[0] if number < 0 else max(prefixes[number], at.key)
    sampled = (await read(SampleKeys(bucket, first, prefixes[-1]))).keys
    numbers = {key: bisect_right(prefixes, key) - 1 for key in sampled if key > first}
    keys = [key for key, number in numbers.items() if key.startswith(prefixes[number])]
    ends = sorted({keys[part * len(keys) // SCAN_RANGES_MAX] for part in range(1, SCAN_RANGES_MAX)}) if keys else []
    starts = [at, *(_ScanPosition(len(rules.upload_prefixes) + numbers[key], key) for key in ends)]
    for start, end in zip(starts, ends, strict=False):
        start.last_key = end
    return tuple(map(msgspec.msgpack.encode, starts))


class _LifecycleScanStep:
    def __init__(
        self, read: QueryRunner, bucket: str, rules: Rules, position: _ScanPosition, passed_ms: int, clock: Clock
    ) -> None:
        self._read = read
        self._bucket = bucket
        self._rules = rules
        self._at = position
        self._passed_ms = passed_ms
        self._clock = clock
        self._has_leads = any(one.lead_ms for one in clock.ranges)
        self._due: list[DueAction] = []
        self._rows = self._skipped = 0
        self._locked = 0

    async def step(self) -> ScanStepResult:
        last_key = self._at.last_key
        in_range = (prefix for prefix in self._rules.version_prefixes if not last_key or prefix <= last_key)
        prefixes = [*self._rules.upload_prefixes, *in_range]
        for _ in range(STEP_QUERIES_MAX):
            number = self._at.prefix
            if number >= len(prefixes):
                break
            examine = self._examine_uploads if number < len(self._rules.upload_prefixes) else self._examine_versions
            if not await examine(prefixes[number]):
                self._at = _ScanPosition(number + 1, last_key=last_key)
            elif self._rows >= STEP_ROWS:
                break
        cursor = None if self._at.prefix >= len(prefixes) else msgspec.msgpack.encode(self._at)
        return ScanStepResult(self._due, self._rows + self._skipped, cursor, self._locked)

    @property
    def _rows_left_in_step(self) -> int:
        return max(1, STEP_ROWS - self._rows)

    def _age_start_ms(self, date_ms: int, arrived_ms: int = 0) -> int:
        """Return the time for expiry from which the age of data with this date counts.

        The correction is in whole days, so that nothing expires before the midnight that `x-amz-expiration` names. An
        imported date comes from another clock, so the correction stops at the time of the import, `arrived_ms`.
        """
        if not self._has_leads:
            return date_ms
        own_ms, day_ms = max(date_ms, arrived_ms), self._rules.day_ms
        start_ms = own_ms - self._clock.lead_of_date_ms(own_ms) // day_ms * day_ms
        return min(date_ms, start_ms) if arrived_ms > date_ms else start_ms

    async def _examine_uploads(self, prefix: str) -> bool:
        """Apply the lifecycle rules to one page of multipart uploads. Return whether more rows follow under the
        prefix."""
        at = self._at
        page = await self._read(ListUploads(self._bucket, prefix, "", at.key, at.upload_id, self._rows_left_in_step))
        for upload in page.uploads:
            at.key, at.upload_id = upload.key, upload.upload_id
            scheduled = self._rules.upload_expiration(upload.key, self._age_start_ms(upload.created_ms), upload.tags)
            if scheduled is not None and scheduled.due_ms <= self._passed_ms:
                self._due.append(
                    DueAction(Expiry("upload", at.key, scheduled.due_ms, upload_id=at.upload_id), scheduled.rule_id)
                )
        self._rows += len(page.uploads)
        return page.next_after is not None

    async def _examine_versions(self, prefix: str) -> bool:
        """Apply the lifecycle rules to one page of object versions. Return whether more rows follow under the
        prefix."""
        at = self._at
        query = ListVersions(
            self._bucket, prefix, "", at.key, at.revision, limit=self._rows_left_in_step, with_details=True
        )
        conditions = (
            msgspec.structs.replace(one, before_ms=self._clock.dates_written_before(one.before_ms)[1])
            for one in self._rules.listing_filters_for_due_keys(prefix, self._passed_ms)
        )
        row_filter = LifecycleFilter(tuple(conditions), SKIPPED_PER_ROW * STEP_ROWS)
        page = await self._read(msgspec.structs.replace(query, sieve=row_filter, last_key=at.last_key))
        for version in page.versions:
            if version.latest:
                self._finish_key()
            at.key, at.revision = version.key, version.revision
            self._examine_version(version, page.bucket.versioning)
        if page.next_after is None or page.next_after[1] is None:
            self._finish_key()
        if page.next_after is not None:
            at.key, at.revision = page.next_after
        self._rows += len(page.versions)
        self._skipped += page.skipped
        return page.next_after is not None

    def _examine_version(self, version: ListedVersion, versioning: Versioning) -> None:
        """Propose the expiration or transition of one version, if either is due.

        When the key's next older version is examined, a version that expires does not count as its successor or as a
        newer version, because it will be gone by the time the state machine checks that older version.
        """
        kept, size = self._at.kept, None if version.delete_marker else version.size
        if kept is not None:
            since_ms = kept.noncurrent_since_ms(version, self._age_start_ms)
            scheduled = self._rules.noncurrent_version_expiration(
                version.key, since_ms, kept.count - 1, size, version.tags
            )
            if self._propose_action_if_due("noncurrent", scheduled, version, kept.revision):
                kept.latest_ms = max(kept.latest_ms, self._age_start_ms(version.created_ms, version.arrived_ms))
                return
            if size is not None and self._rules.has_moves:
                moves = self._rules.noncurrent_version_transitions(
                    version.key, since_ms, kept.count - 1, size, version.tags
                )
                move = coldest_due_transition(moves, version.storage_class, self._passed_ms)
                self._propose_action_if_due("noncurrent", move, version, kept.revision)
        elif size is not None:
            self._examine_current_version(version, versioning)
        count = 1 if kept is None else kept.count + 1
        self._at.kept = _UnexpiredVersionsSummary(
            count,
            version.revision,
            version.created_ms,
            version.delete_marker,
            version.null,
            version.stored_id,
            version.arrived_ms,
        )

    def _examine_current_version(self, version: ListedVersion, versioning: Versioning) -> None:
        facts = version.key, self._age_start_ms(version.created_ms, version.arrived_ms), version.size, version.tags
        scheduled = self._rules.current_version_expiration(*facts)
        is_removed = version.null and versioning != "enabled" and scheduled and scheduled.due_ms <= self._passed_ms
        if self._rules.has_moves and not is_removed:
            move = coldest_due_transition(
                self._rules.current_version_transitions(*facts), version.storage_class, self._passed_ms
            )
            self._propose_action_if_due("current", move, version)
        self._propose_action_if_due("current", scheduled, version)

    def _finish_key(self) -> None:
        at, kept = self._at, self._at.kept
        at.kept = None
        if kept is not None and kept.count == 1 and kept.is_marker:
            scheduled = self._rules.delete_marker_expiration(
                at.key, self._age_start_ms(kept.created_ms, kept.arrived_ms)
            )
            if scheduled is not None and scheduled.due_ms <= self._passed_ms:
                expiry = Expiry("marker", at.key, scheduled.due_ms, kept.revision)
                self._due.append(DueAction(expiry, scheduled.rule_id, version_id=version_id_of(kept)))

    def _propose_action_if_due(
        self, action: Action, scheduled: ScheduledAction | None, version: ListedVersion, successor: int = 0
    ) -> bool:
        """Add the expiration or transition to the scan's results if it is due and object lock does not prevent it.
        Return whether it was added."""
        if scheduled is None or scheduled.due_ms > self._passed_ms:
            return False
        # Object lock prevents neither a storage class transition nor the creation of a delete marker.
        removes = action == "noncurrent" and not scheduled.storage_class
        if removes and _is_protected_by_object_lock(version.lock, self._clock):
            self._locked += 1
            return False
        facts = version.revision, scheduled.tags, successor, scheduled.newer
        expiry = Expiry(action, version.key, scheduled.due_ms, *facts, storage_class=scheduled.storage_class)
        self._due.append(DueAction(expiry, scheduled.rule_id, version.size, version_id_of(version)))
        return True


def _is_protected_by_object_lock(lock: Lock | None, clock: Clock) -> bool:
    """Return whether a legal hold or a retention protects a version.

    The state machine checks object locks itself. This check only keeps deletions that would be refused out of the Raft
    log and out of a lifecycle plan.
    """
    return lock is not None and (
        bool(lock.hold) or (lock.retention is not None and not clock.has_retention_ended(lock.retention))
    )
