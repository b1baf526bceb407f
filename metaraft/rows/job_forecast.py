"""Predicts which steps of a job will exceed the quotas of its target bucket, assuming no other writes. Only reads
rows."""

from metaraft.protocol.jobs import JobScope, QuotaReservations
from metaraft.protocol.model import Bucket, Usage, Version
from metaraft.protocol.quotas import OWNER_QUOTA_MESSAGE_PREFIX
from metaraft.rows.quotas import is_restore_free_of_quota, quotas_of, removal_frees_quota
from metaraft.rows.schema import Reader


class QuotaForecast:
    """Simulates the steps of a job in order, to predict their quota usage. `reserved` is the usage that the steps so
    far add to each quota."""

    def __init__(
        self, rows: Reader, level: int, scope: JobScope, source: Bucket, target: Bucket, reserved: QuotaReservations
    ) -> None:
        self._rows = rows
        self._level = level
        self._scope = scope
        self._source = source
        self._target = target
        self._quotas = quotas_of(rows, target)
        self._source_quotas = dict(quotas_of(rows, source))
        self.reserved = reserved

    def reserve_quota_for_step(self, new: Version | None, old: Version | None) -> str | None:
        """Reserve quota for a step that writes `new` over `old`. Returns None, or the reason why the step does not fit.

        The reason does not reveal the usage figures of an account.
        """
        scope = self._scope
        if new is None or not self._quotas:
            return None
        if scope.kind == "restore" and is_restore_free_of_quota(self._rows, self._level, self._target, new.revision):
            return None
        replaced, moved = self._freed_usage(self._target, old), self._freed_usage(self._source, new)
        size, objects = new.size - replaced.bytes, 1 - replaced.objects
        needs_quota = scope.bucket != scope.to_bucket or not moved.objects
        reserved: QuotaReservations = {}
        for key, quota in self._quotas:
            before = self.reserved.get(quota.kind, Usage())
            for more, used, limit in (
                (size, quota.used.bytes + before.bytes, quota.limit.bytes),
                (objects, quota.used.objects + before.objects, quota.limit.objects),
            ):
                if needs_quota and limit and more > 0 and used + more > limit:
                    which = (
                        f"the quota of the bucket {quota.name!r}"
                        if quota.kind == "bucket"
                        else OWNER_QUOTA_MESSAGE_PREFIX
                    )
                    return f"{which} has no room for this object after the keys before it"
            less = moved if key in self._source_quotas else Usage()
            reserved[quota.kind] = Usage(before.bytes + size - less.bytes, before.objects + objects - less.objects)
        self.reserved = reserved
        return None

    def _freed_usage(self, bucket: Bucket, version: Version | None) -> Usage:
        """Return the quota usage that a step of a job frees by removing a current version.

        A restore job frees nothing, because it first takes a snapshot, which preserves all versions.
        """
        if version is None or self._scope.kind != "rename" or bucket.versioning == "enabled" or not version.null:
            return Usage()
        return Usage(version.size, 1) if removal_frees_quota(self._rows, bucket, version.revision) else Usage()
