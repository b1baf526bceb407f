"""The invariants of object lock, checked with the true time after every command on a bucket with object lock.

* No version is removed under a legal hold, or before the true end of its retention. The only exception is a bypass of
  GOVERNANCE mode.
* With the same exception, a retention period is only ever extended. Only `SetLegalHold` changes a legal hold.
* A new version has the requested lock, or else the bucket's default lock, and never the lock of its source.
* Versioning stays enabled.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from api.runtime.http.version_ids import version_id_of
from chaos.sim.lifecycle.invariants import BucketContents
from chaos.sim.lifecycle.metadata import SkewedClockWorld
from metaraft.protocol.clock import TOLERANCE_MS
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.locks import SetLegalHold
from metaraft.protocol.commands.objects import DeleteObjects
from metaraft.protocol.commands.uploads import CompleteUpload
from metaraft.protocol.locks import DAY_MS, DefaultRetention, Lock
from metaraft.protocol.model import Bucket, DeleteMarker, Version, VersionSelector
from metaraft.rows.lookups import find_bucket
from metaraft.rows.schema import Reader


class LockChecker:
    """Checks the invariants of object lock after each command."""

    def __init__(self, world: SkewedClockWorld, rows: Reader) -> None:
        self._world = world
        self._rows = rows
        self._last: dict[str, BucketContents] = {}

    @contextmanager
    def checking_command_effects(self, command: AnyCommand) -> Iterator[None]:
        """Wrap the application of a command, and check afterwards that it has respected all object locks."""
        yield
        bucket = find_bucket(self._rows, getattr(command, "bucket", ""))
        if not isinstance(bucket, Bucket) or bucket.lock is None:
            return
        after = BucketContents(self._rows, bucket.name)
        before, self._last[bucket.name] = self._last.get(bucket.name, after), after
        if bucket.versioning != "enabled":
            self._world.fail("lock", f"{command} suspended versioning on a bucket with object lock")
        for key in sorted(before.versions.keys() | after.versions.keys()):
            left = {version.revision: version for version in after.versions.get(key, ())}
            for old in before.versions.get(key, ()):
                self._check_existing_version(command, old, left.pop(old.revision, None))
            for new in left.values():
                self._check_new_version(command, new, before, bucket.lock.default)

    def _check_existing_version(self, command: AnyCommand, old: Version, new: Version | None) -> None:
        if old.lock is None or (new is not None and new.lock == old.lock):
            return
        retention = old.lock.retention
        if retention is not None and retention.until_ms <= self._world.true_ms:
            retention = None
        if retention is not None and retention.mode == "GOVERNANCE" and _bypasses_governance(command, old):
            self._world.counts["bypassed retentions"] += 1
            retention = None
        if new is None:
            is_kept = retention is None and not old.lock.hold
        else:
            lock = new.lock or Lock()
            is_kept = lock.hold == old.lock.hold or isinstance(command, SetLegalHold)
            if retention is not None:
                is_kept &= lock.retention is not None and lock.retention.mode == retention.mode
                is_kept &= lock.retention is not None and lock.retention.until_ms >= retention.until_ms
        if not is_kept:
            self._world.fail(
                "lock", f"{command} violated an object lock at {self._world.true_ms} ms: it turned {old} into {new}"
            )

    def _check_new_version(
        self, command: AnyCommand, new: Version, before: BucketContents, default: DefaultRetention | None
    ) -> None:
        asked: Lock | None = getattr(command, "lock", None)
        if isinstance(command, CompleteUpload):
            asked = next(upload.lock for upload in before.uploads if upload.upload_id == command.upload_id)
        lock, asked = new.lock or Lock(), asked or Lock()
        if default is None or asked.retention is not None or isinstance(new.body, DeleteMarker):
            is_right = lock == asked
        else:
            self._world.counts["default retentions"] += 1
            least_ms = self._world.true_ms + default.days * DAY_MS - TOLERANCE_MS
            retention = lock.retention
            is_right = retention is not None and retention.mode == default.mode and retention.until_ms >= least_ms
            is_right &= lock.hold == asked.hold
        if not is_right:
            self._world.fail(
                "lock",
                f"{command} created a version with the wrong lock: {new}; the bucket's default retention is {default}",
            )


def _bypasses_governance(command: AnyCommand, version: Version) -> bool:
    if not isinstance(command, DeleteObjects):
        return bool(getattr(command, "bypass", False))
    return any(
        one and one.bypass and one.which == VersionSelector.from_version_id(version_id_of(version))
        for one in command.deletions
    )
