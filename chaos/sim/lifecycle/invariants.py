"""The invariants of lifecycle rules. They interpret the rules independently of the product, and use the true time.

* Whatever an `ApplyExpiries` command removes or hides must be due. That is judged by the bucket's rules and the key's
  versions at that moment, and by the true creation times of the versions, or their original dates if they were
  imported.
* After all faults have stopped, everything that is due is removed, unless it is locked (`chaos.sim.lifecycle.locks`).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime

import msgspec

from api.core.operations.lifecycle.configuration import Configuration, Expiration, Rule
from chaos.sim.lifecycle.metadata import SkewedClockWorld
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.lifecycle import ApplyExpiries
from metaraft.protocol.model import Bucket, DeleteMarker, Upload, Version
from metaraft.rows.lookups import decode_upload, decode_version, find_bucket, rows_with_prefix
from metaraft.rows.schema import VERSION_HEAD_BYTES, VERSION_TAIL_BYTES, Kind, Reader, bucket_key

DAY_MS = 2000


class BucketContents:
    """The enabled rules, the versions by key (the newest first) and the uploads of a bucket, at one moment."""

    def __init__(self, rows: Reader, name: str) -> None:
        bucket = find_bucket(rows, name)
        assert isinstance(bucket, Bucket), "the bucket must exist, because the workload never deletes buckets"
        self.versioning = bucket.versioning
        rules, versions, uploads = (
            bucket_key(bucket.space, bucket.bucket_id, kind)
            for kind in (Kind.LIFECYCLE_RULES, Kind.VERSION, Kind.UPLOAD)
        )
        stored = rows.get(rules)
        all_rules = () if stored is None else msgspec.msgpack.decode(stored, type=Configuration).rules
        self.rules = [rule for rule in all_rules if rule.status == "Enabled"]
        self.uploads = [decode_upload(value) for _, value in rows_with_prefix(rows, uploads)]
        self.versions: dict[str, list[Version]] = {}
        for row_key, value in rows_with_prefix(rows, versions):
            key = row_key[VERSION_HEAD_BYTES:-VERSION_TAIL_BYTES].decode()
            self.versions.setdefault(key, []).append(decode_version(value))


class ExpirationModel:
    """An independent implementation of the lifecycle rules, which decides what is due to expire at `now_ms`.

    `made_ms` returns the creation time of a version or an upload.
    """

    def __init__(self, rules: list[Rule], now_ms: int, made_ms: Callable[[Version | Upload], int]) -> None:
        self._rules = rules
        self._now_ms = now_ms
        self._made_ms = made_ms

    def is_due(self, key: str, versions: list[Version], index: int) -> bool:
        """Return whether a lifecycle rule expires the version at position `index` in the list of a key's versions."""
        version = versions[index]
        for rule in self._rules:
            expiration, old = rule.expiration or Expiration(), rule.noncurrent_version_expiration
            if not _rule_applies(rule, key, version):
                continue
            if index > 0:
                due = old is not None and index > (old.newer_noncurrent_versions or 0)
                due = (
                    due
                    and old is not None
                    and all(
                        self._is_older_than_days(one, old.noncurrent_days)
                        for one in _versions_that_determine_age(versions[index - 1], version)
                    )
                )
            elif expiration.days:
                due = self._is_older_than_days(version, expiration.days)
            elif isinstance(version.body, DeleteMarker):
                due = bool(expiration.expired_object_delete_marker)
            else:
                date = expiration.date
                due = date is not None and datetime.fromisoformat(date).timestamp() * 1000 <= self._now_ms
            if due and (index > 0 or len(versions) == 1 or not isinstance(version.body, DeleteMarker)):
                return True
        return False

    def is_upload_due_for_abort(self, upload: Upload) -> bool:
        """Return whether a rule requires the multipart upload to be aborted."""
        return any(
            upload.key.startswith(rule.scope.prefix or "")
            and self._is_older_than_days(upload, abort.days_after_initiation)
            for rule in self._rules
            if (abort := rule.abort_incomplete_multipart_upload) is not None
        )

    def is_locked(self, version: Version) -> bool:
        """Return whether a legal hold or a retention period protects the version."""
        lock = version.lock
        return lock is not None and bool(lock.hold or (lock.retention and lock.retention.until_ms > self._now_ms))

    def _is_older_than_days(self, one: Version | Upload, days: int | None) -> bool:
        midnight_ms = self._now_ms - self._now_ms % DAY_MS
        return days is None or self._made_ms(one) + days * DAY_MS <= midnight_ms


def _versions_that_determine_age(successor: Version, version: Version) -> list[Version]:
    """Return the versions whose ages decide when a noncurrent version expires.

    An imported version keeps the date from its original store. Such dates are used only if the noncurrent version was
    itself imported.
    """
    if version.arrived_ms:
        return [successor, version]
    return [msgspec.structs.replace(successor, created_ms=successor.written_ms, arrived_ms=0)]


def _rule_applies(rule: Rule, key: str, version: Version) -> bool:
    scope = rule.scope
    above, below = scope.object_size_greater_than, scope.object_size_less_than
    if isinstance(version.body, DeleteMarker) and (above or below):
        return False
    fits = (above is None or version.size > above) and (below is None or version.size < below)
    tagged = all(version.tags.get(tag.key) == tag.value for tag in scope.tags)
    return key.startswith(scope.prefix or "") and fits and tagged


class LifecycleChecker:
    """Checks that each `ApplyExpiries` command removes only what is due. `revision` returns the newest revision."""

    def __init__(self, world: SkewedClockWorld, rows: Reader, revision: Callable[[], int]) -> None:
        self._world = world
        self._rows = rows
        self._revision = revision
        self._true_ms = [0]  # the true (unskewed) time at which each metadata revision was created

    @contextmanager
    def checking_command_effects(self, command: AnyCommand) -> Iterator[None]:
        """Wrap the application of a command, and check afterwards that it expired only what was due."""
        before = (
            BucketContents(self._rows, command.bucket)
            if isinstance(command, ApplyExpiries) and command.expiries
            else None
        )
        yield
        self._true_ms += [self._world.true_ms] * (self._revision() + 1 - len(self._true_ms))
        if before is not None and isinstance(command, ApplyExpiries):
            self._check_expirations(before, BucketContents(self._rows, command.bucket))

    def _check_expirations(self, before: BucketContents, after: BucketContents) -> None:
        judge = ExpirationModel(before.rules, self._world.true_ms, self._true_creation_ms)
        for upload in before.uploads:
            if upload not in after.uploads:
                self._record_expiration("uploads", judge.is_upload_due_for_abort(upload), upload)
        for key, versions in before.versions.items():
            left = after.versions.get(key, [])
            is_hidden = bool(left) and left[0] not in versions
            if is_hidden:
                is_object = not isinstance(versions[0].body, DeleteMarker)
                self._record_expiration("objects", is_object and judge.is_due(key, versions, 0), versions)
            for index, version in enumerate(versions):
                # A delete marker with the null version id replaces the null version.
                if version in left or (is_hidden and version.null and left[0].null):
                    continue
                if index > 0:
                    is_due = judge.is_due(key, versions, index)
                    # The delete marker that the expiration command added has made the previously current version
                    # noncurrent.
                    if is_hidden and not is_due:
                        newer = [one for one in left if one.revision > version.revision]
                        is_due = judge.is_due(key, [*newer, version], len(newer))
                    self._record_expiration("old versions", is_due, (index, versions))
                elif isinstance(version.body, DeleteMarker):
                    self._record_expiration("markers", not left and judge.is_due(key, [version], 0), versions)
                else:
                    self._record_expiration(
                        "objects", before.versioning == "off" and judge.is_due(key, versions, 0), versions
                    )

    def _record_expiration(self, what: str, is_due: bool, details: object) -> None:
        self._world.counts[f"expired {what}"] += 1
        if not is_due:
            self._world.fail(
                "never early",
                f"one of the {what} was expired at {self._world.true_ms} ms although it was not due: {details}",
            )

    def _true_creation_ms(self, one: Version | Upload) -> int:
        if isinstance(one, Version) and one.arrived_ms:
            return one.created_ms
        return self._true_ms[one.revision if isinstance(one, Version) else int.from_bytes(one.upload_id[:8])]

    def find_overdue_expiration(self, bucket: str) -> str | None:
        """Describe a version or an upload that should have been expired by now, or return None.

        The check uses the stored creation dates, which a wrong clock may have put into the future.
        """
        contents = BucketContents(self._rows, bucket)
        judge = ExpirationModel(contents.rules, self._world.true_ms - 2 * DAY_MS, lambda one: one.created_ms)
        for key, versions in contents.versions.items():
            for index, version in enumerate(versions):
                if judge.is_due(key, versions, index) and not (index and judge.is_locked(version)):
                    return f"version {index} of {bucket}/{key} is overdue: {versions}"
        return next(
            (f"{upload} is overdue" for upload in contents.uploads if judge.is_upload_due_for_abort(upload)), None
        )
