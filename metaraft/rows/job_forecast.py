"""Predicts which steps of a job will exceed the quotas of its target bucket, assuming no other writes. Only reads
rows."""

from metaraft.protocol.jobs import Reserved, Scope
from metaraft.protocol.model import Bucket, Usage, Version
from metaraft.protocol.quotas import OWNERS_QUOTA
from metaraft.rows.quotas import frees_room, quotas_of, restores_as_twin
from metaraft.rows.schema import Reader


class Forecast:
    """Simulates the steps of a job in order, to predict their quota usage. `reserved` is the usage that the steps so
    far add to each quota."""

    def __init__(
        self, rows: Reader, level: int, scope: Scope, source: Bucket, target: Bucket, reserved: Reserved
    ) -> None:
        self._rows = rows
        self._level = level
        self._scope = scope
        self._source = source
        self._target = target
        self._quotas = quotas_of(rows, target)
        self._of_source = dict(quotas_of(rows, source))
        self.reserved = reserved

    def take(self, new: Version | None, old: Version | None) -> str | None:
        """Reserve quota for a step that writes `new` over `old`. Returns None, or the reason why the step does not fit.

        The reason does not reveal the usage figures of an account.
        """
        scope = self._scope
        if new is None or not self._quotas:
            return None
        if scope.kind == "restore" and restores_as_twin(self._rows, self._level, self._target, new.revision):
            return None
        replaced, moved = self._freed(self._target, old), self._freed(self._source, new)
        size, objects = new.size - replaced.bytes, 1 - replaced.objects
        needs_room = scope.bucket != scope.to_bucket or not moved.objects
        reserved: Reserved = {}
        for key, quota in self._quotas:
            before = self.reserved.get(quota.kind, Usage())
            for more, used, limit in (
                (size, quota.used.bytes + before.bytes, quota.limit.bytes),
                (objects, quota.used.objects + before.objects, quota.limit.objects),
            ):
                if needs_room and limit and more > 0 and used + more > limit:
                    which = f"the quota of the bucket {quota.name!r}" if quota.kind == "bucket" else OWNERS_QUOTA
                    return f"{which} has no room for this object after the keys before it"
            less = moved if key in self._of_source else Usage()
            reserved[quota.kind] = Usage(before.bytes + size - less.bytes, before.objects + objects - less.objects)
        self.reserved = reserved
        return None

    def _freed(self, bucket: Bucket, version: Version | None) -> Usage:
        """Return the quota usage that a step frees by removing a current version.

        A restore frees nothing, because it first takes a snapshot, which preserves all versions.
        """
        if version is None or self._scope.kind != "rename" or bucket.versioning == "enabled" or not version.null:
            return Usage()
        return Usage(version.size, 1) if frees_room(self._rows, bucket, version.revision) else Usage()
