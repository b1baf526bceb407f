"""Operations on the lifecycle rules of buckets: get, set and dry-run the rules, compute expiration dates, and restore
archived objects."""

from collections.abc import Awaitable
from contextlib import suppress
from typing import NamedTuple

from api.core.access.call import Call
from api.core.operations.buckets import Buckets
from api.core.operations.commits import commit, read
from api.core.operations.lifecycle import stored
from api.core.operations.lifecycle.configuration import Configuration, refuse_rules_of_minio
from api.core.operations.lifecycle.scan import QueryRunner, ScanStepResult, scan_next_step
from api.core.operations.values import WriteResult
from api.runtime.http.version_ids import normalize_for_idempotency_key
from cluster.errors import Refused, TrilithError
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.lifecycle import RESTORE_DAYS_MAX, RestoreObject, SetLifecycle
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Bucket, Upload
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.lifecycle import GetLifecycle, LifecycleScan
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.results import ObjectRestored
lazy from api.core.operations.lifecycle.rules import Rules, ScheduledAction

PLAN_STEPS_MAX = 20
PLAN_ROWS_MAX = 10_000
"""The maximum number of rows that one page of a lifecycle dry run examines. Together with `PLAN_STEPS_MAX`, it bounds
the duration of a request."""


class Lifecycle(NamedTuple):
    """The lifecycle configuration of a bucket, the revision at which it was set, and the state of the latest scan."""

    configuration: Configuration
    revision: int
    scan: LifecycleScan


class Lifecycles:
    """Operations on lifecycle rules. `day_s` is the length of a day in the rules. With `cleans_up_by_tag`, a rule
    that removes uploads or delete markers may have a tag or a size, which S3 refuses."""

    def __init__(self, meta: AccessMetadata, buckets: Buckets, day_s: float, *, cleans_up_by_tag: bool) -> None:
        self._cleans_up_by_tag = cleans_up_by_tag
        self._meta = meta
        self._buckets = buckets
        self._cache = stored.RulesCache(day_s)

    async def get(self, bucket: str, call: Call) -> Lifecycle | None:
        """Return the lifecycle rules of a bucket, or None if it has none. Raises Refused (NoSuchBucket)."""
        found = await read(self._meta, GetLifecycle(bucket), call)
        if (configuration := stored.decode(found)) is None or found.scan is None:
            return None
        return Lifecycle(configuration, found.bucket.lifecycle, found.scan)

    async def put(self, bucket: str, new: Configuration | None, call: Call, replaces: int | None = None) -> None:
        """Replace the lifecycle rules of a bucket, or remove them if `new` is None.

        If `replaces` is not None, the current rules must have that revision; 0 means that there must be no rules.
        Raises Refused (NoSuchBucket, InvalidRequest, InvalidStorageClass, RulesChanged).
        """
        if new is not None and not self._cleans_up_by_tag:
            refuse_rules_of_minio(new)
        current = (await self._buckets.find(bucket, call)).bucket.lifecycle
        if new is None and not current and not replaces:  # nothing to remove
            return
        classes = sorted({name for rule in (() if new is None else new.rules) for name in rule.transition_classes})
        command = SetLifecycle(bucket, None if new is None else stored.encode(new), replaces, tuple(classes))
        await commit(
            self._meta, command, call, call.idempotency_key("SetLifecycle", bucket, "", (command.rules, replaces))
        )

    async def dry_run_rules(
        self, bucket: str, configuration: Configuration, cursor: bytes, days: int, call: Call
    ) -> ScanStepResult:
        """Return one page of what the given rules would expire or transition `days` days from now. Changes nothing.

        Raises Refused (NoSuchBucket, InvalidStorageClass).
        """
        reader, rules = self._query_runner(call), Rules(configuration, self._cache.day_ms)
        await self._buckets.find(bucket, call)
        space = (await reader(GetSpace())).space
        clock = space.clock
        assert clock is not None, "the command that created the bucket has set the clock"
        for name in sorted(
            {name for rule in configuration.rules for name in rule.transition_classes} - space.classes.keys()
        ):
            raise Refused("InvalidStorageClass", f"the storage class {name[:40]!r} is not defined")
        clock = clock.after(days * self._cache.day_ms)
        page = ScanStepResult([], 0, cursor)
        for _ in range(PLAN_STEPS_MAX):
            if page.cursor is None or len(page.due) >= LIST_LIMIT_MAX or page.rows >= PLAN_ROWS_MAX:
                break
            step = await scan_next_step(reader, bucket, rules, page.cursor, clock.expiry_clock.trusted_now_ms, clock)
            page = ScanStepResult(page.due + step.due, page.rows + step.rows, step.cursor, page.locked + step.locked)
        return page

    async def restore(self, name: ObjectName, days: int, call: Call) -> ObjectRestored:
        """Make an archived version readable for `days` days.

        Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion, InvalidArgument, InvalidObjectState; MethodNotAllowed
        for a delete marker).
        """
        if not 0 < days <= RESTORE_DAYS_MAX:
            raise Refused("InvalidArgument", f"an object can be restored for 1 to {RESTORE_DAYS_MAX} days, not {days}")
        command = RestoreObject(name.bucket, name.key, days, self._cache.day_ms, name.which)
        commit_key = call.idempotency_key(
            "RestoreObject", name.bucket, name.key, (days, normalize_for_idempotency_key(name.which))
        )
        try:
            return await commit(self._meta, command, call, commit_key)
        except Refused as error:
            if error.code != "VersionIsDeleteMarker":
                raise
            raise Refused("MethodNotAllowed", error.message, detail={"delete_marker": "true"}) from error

    # ---- expiration dates for response headers

    async def expiration_of_found_version(self, key: str, found: ObjectFound, call: Call) -> ScheduledAction | None:
        """Return when a lifecycle rule expires an object version that a request has read. Returns None for a noncurrent
        version, and for a version read through a snapshot alias."""
        version, may_expire = found.version, found.current and not found.alias
        rules = await self._cached_rules(found.bucket.name, found.bucket.lifecycle, call) if may_expire else None
        return (
            None
            if rules is None
            else rules.current_version_expiration(key, version.created_ms, version.size, version.tags)
        )

    async def expiration_of_written_version(self, new: WriteResult, call: Call) -> ScheduledAction | None:
        """Return when a newly written version expires, or None if no rule expires it."""
        rules = await self._cached_rules(new.bucket, new.lifecycle, call)
        return None if rules is None else rules.current_version_expiration(new.key, new.created_ms, new.size, new.tags)

    async def expiration_of_upload(self, bucket: Bucket, upload: Upload, call: Call) -> ScheduledAction | None:
        """Return when a lifecycle rule aborts an upload, or None if no rule does."""
        rules = await self._cached_rules(bucket.name, bucket.lifecycle, call)
        return None if rules is None else rules.upload_expiration(upload.key, upload.created_ms, upload.tags)

    async def expiration_of_new_upload(self, bucket: str, upload: Upload, call: Call) -> ScheduledAction | None:
        """Look up the bucket by name, and return when a lifecycle rule aborts the upload, or None if no rule does."""
        with suppress(TrilithError):  # a committed write must not fail just because its expiration date is unknown
            return await self.expiration_of_upload(await self._buckets.find_row(bucket, call), upload, call)
        return None

    async def _cached_rules(self, bucket: str, lifecycle: int, call: Call) -> Rules | None:
        """Return the lifecycle rules of a bucket, or None if it has none or they cannot be read.

        Errors are ignored, because a committed write must not fail just because its expiration date is unknown.
        """
        if lifecycle:
            with suppress(TrilithError):
                return await self._cache.get(self._query_runner(call), bucket, lifecycle)
        return None

    def _query_runner(self, call: Call) -> QueryRunner:
        def reader[A](query: Query[A]) -> Awaitable[A]:
            return read(self._meta, query, call)

        return reader
