"""Operations on the lifecycle rules of buckets: read, set, try out, name the date of an expiry; and restores."""

from collections.abc import Awaitable
from contextlib import suppress
from typing import NamedTuple

from api.core.access.call import Call
from api.core.operations.buckets import Buckets
from api.core.operations.commits import commit, read
from api.core.operations.lifecycle import stored
from api.core.operations.lifecycle.configuration import Configuration
from api.core.operations.lifecycle.rules import Ending, Rules
from api.core.operations.lifecycle.scan import Read, Step, next_step
from api.core.operations.values import Written
from api.runtime.http.version_ids import in_commit_key
from cluster.errors import Refused, TrilithError
from cluster.limits import LIST_LIMIT_MAX
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Query
from metaraft.protocol.commands.lifecycle import RESTORE_DAYS_MAX, RestoreObject, SetLifecycle
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.model import Bucket, Upload
from metaraft.protocol.queries.chunks import GetSpace
from metaraft.protocol.queries.lifecycle import GetLifecycle, LifecycleScan
from metaraft.protocol.queries.objects import ObjectFound
from metaraft.protocol.results import Restored

PLAN_STEPS_MAX = 20
PLAN_ROWS_MAX = 10_000
"""A page of a plan ends after this many steps of a scan, or rows. That bounds the time of a request."""


class Lifecycle(NamedTuple):
    """The configuration of a bucket, the revision at which it was set, and the latest scan."""

    configuration: Configuration
    revision: int
    scan: LifecycleScan


class Lifecycles:
    """Operations on lifecycle rules, if a day has `day_s`."""

    def __init__(self, meta: Metadata, buckets: Buckets, day_s: float) -> None:
        self._meta = meta
        self._buckets = buckets
        self._cache = stored.RulesCache(day_s)

    async def get(self, bucket: str, call: Call) -> Lifecycle | None:
        """The rules of a bucket, if it has some. Raises Refused (NoSuchBucket)."""
        if (await self._buckets.find(bucket, call)).bucket.lifecycle:  # older members lack the next query
            found = await read(self._meta, GetLifecycle(bucket), call)
            if (configuration := stored.decode(found)) is not None and found.scan is not None:
                return Lifecycle(configuration, found.bucket.lifecycle, found.scan)
        return None

    async def put(self, bucket: str, new: Configuration | None, call: Call, replaces: int | None = None) -> None:
        """Replace the rules, or remove them (None). Unless `replaces` is None, the present rules must have that
        revision, or 0 if there must be none.

        Raises Refused (NoSuchBucket, InvalidRequest, InvalidStorageClass, LevelTooLow, RulesChanged).
        """
        present = (await self._buckets.find(bucket, call)).bucket.lifecycle
        if new is None and not present and not replaces:  # also succeeds at a level that has no rules
            return
        classes = sorted({name for rule in (() if new is None else new.rules) for name in rule.classes})
        command = SetLifecycle(bucket, None if new is None else stored.encode(new), replaces, tuple(classes))
        await commit(self._meta, command, call, call.commit_key("SetLifecycle", bucket, "", (command.rules, replaces)))

    async def plan(self, bucket: str, configuration: Configuration, cursor: bytes, days: int, call: Call) -> Step:
        """A page of what the rules would end or move if they were set in `days` days. Raises Refused (NoSuchBucket,
        InvalidStorageClass, LevelTooLow)."""
        reader, rules = self._reader(call), Rules(configuration, self._cache.day_ms)
        await self._buckets.find(bucket, call)
        space = (await reader(GetSpace())).space
        if (clock := space.clock) is None:
            raise Refused("LevelTooLow", "lifecycle rules need feature level 3; see `trilith level`")
        for name in sorted({name for rule in configuration.rules for name in rule.classes} - space.classes.keys()):
            raise Refused("InvalidStorageClass", f"the storage class {name[:40]!r} is not defined")
        at_ms = clock.for_expiry.passed_ms + days * self._cache.day_ms
        locks_late_ms = clock.for_expiry.passed_ms - clock.passed_ms
        page = Step([], 0, cursor)
        for _ in range(PLAN_STEPS_MAX):
            if page.cursor is None or len(page.due) >= LIST_LIMIT_MAX or page.rows >= PLAN_ROWS_MAX:
                break
            step = await next_step(reader, bucket, rules, page.cursor, at_ms, locks_late_ms)
            page = Step(page.due + step.due, page.rows + step.rows, step.cursor, page.locked + step.locked)
        return page

    async def restore(self, name: ObjectName, days: int, call: Call) -> Restored:
        """Make a version in an archive readable for `days` days.

        Raises Refused (NoSuchBucket, NoSuchKey, NoSuchVersion, InvalidArgument, InvalidObjectState, LevelTooLow;
        MethodNotAllowed for a delete marker).
        """
        if not 0 < days <= RESTORE_DAYS_MAX:
            raise Refused("InvalidArgument", f"an object is restored for 1 to {RESTORE_DAYS_MAX} days, not {days}")
        command = RestoreObject(name.bucket, name.key, days, self._cache.day_ms, name.which)
        commit_key = call.commit_key("RestoreObject", name.bucket, name.key, (days, in_commit_key(name.which)))
        try:
            return await commit(self._meta, command, call, commit_key)
        except Refused as error:
            if error.code != "VersionIsDeleteMarker":
                raise
            raise Refused("MethodNotAllowed", error.message, detail={"delete_marker": "true"}) from error

    # ---- the dates in responses

    async def of_found(self, key: str, found: ObjectFound, call: Call) -> Ending | None:
        """When a version expires, if it is current. In an alias it never does."""
        version, may_expire = found.version, found.current and not found.alias
        rules = await self._rules(found.bucket.name, found.bucket.lifecycle, call) if may_expire else None
        return None if rules is None else rules.current(key, version.created_ms, version.size, version.tags)

    async def of_written(self, new: Written, call: Call) -> Ending | None:
        """When a new version expires."""
        rules = await self._rules(new.bucket, new.lifecycle, call)
        return None if rules is None else rules.current(new.key, new.created_ms, new.size, new.tags)

    async def of_upload(self, bucket: Bucket, upload: Upload, call: Call) -> Ending | None:
        """When a rule aborts an upload."""
        rules = await self._rules(bucket.name, bucket.lifecycle, call)
        return None if rules is None else rules.upload(upload.key, upload.created_ms)

    async def of_new_upload(self, bucket: str, upload: Upload, call: Call) -> Ending | None:
        """As `of_upload`, by the name of the bucket."""
        with suppress(TrilithError):  # as in `_rules`
            return await self.of_upload((await self._buckets.find(bucket, call)).bucket, upload, call)
        return None

    async def _rules(self, bucket: str, lifecycle: int, call: Call) -> Rules | None:
        """None also if the rules cannot be read: a write that is committed must not fail for the sake of a date."""
        if lifecycle:
            with suppress(TrilithError):
                return await self._cache.get(self._reader(call), bucket, lifecycle)
        return None

    def _reader(self, call: Call) -> Read:
        def reader[A](query: Query[A]) -> Awaitable[A]:
            return read(self._meta, query, call)

        return reader
