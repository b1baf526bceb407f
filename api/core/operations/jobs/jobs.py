"""Plans, starts, finds and cancels jobs for a caller. `api.steward.jobs` runs them.

* A restore, a clone or a rename of a prefix without objects fails. A restore or a clone of a single object is refused
  if it would also change a longer key, such as `report.pdf.bak` next to `report.pdf`.
* A clone of the current state reads a temporary snapshot `clone-...`, and accepts writes once its job has finished.
* An object that is renamed into another bucket loses its owner and its ACL, and keeps its encryption. Unfinished
  uploads keep the old name.
* A user sees the own jobs, and those whose source the user may list. Cancelling another user's job needs
  `trilith:ManageSnapshots`.
"""

from copy import replace

import trio

from api.core.access.call import Call
from api.core.access.keyring import Keyring
from api.core.access.policies.actions import READ_SNAPSHOTS
from api.core.access.principal import access_denied_error
from api.core.data.readability import ReadabilityChecker
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.commits import commit, read
from api.core.operations.jobs.actors import CallWithContext, build_job_caller_record, job_caller_identity
from api.core.operations.jobs.batches import Batch, BatchPlanner
from api.core.operations.listings import listing_deadline
from api.core.operations.names import check_bucket_name
from api.core.operations.permissions.bucket_access import BucketAccess
from api.core.operations.permissions.sharing import end_sharing, removal_by_rename
from api.runtime.http.messages import RequestLogFields
from cluster.errors import Refused, suppress_refused, suppress_unavailable
from metaraft.protocol.bucket_snapshots import parse_alias
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.commands.jobs import RenamePrefix, SetJobState, StartJob
from metaraft.protocol.compression import Compression
from metaraft.protocol.jobs import BucketJob, JobScope, QuotaReservations, invalid_job_scope_reason
from metaraft.protocol.queries.jobs import ListJobPairs, ListJobs

_ATOMIC_ATTEMPTS = 3
"""How many times a small rename is attempted atomically while other requests change its keys. After that it runs as a
job, which blocks such writes."""


class Jobs:
    """Operations on jobs. Every method authorizes its caller, and may raise Refused (AccessDenied, NoSuchBucket)."""

    def __init__(
        self,
        meta: AccessMetadata,
        access: BucketAccess,
        keyring: Keyring,
        keys: ObjectKeys,
        readability: ReadabilityChecker,
    ) -> None:
        self._meta = meta
        self._access = access
        self._authorizer = access.authorizer
        self._keyring = keyring
        self._batches = BatchPlanner(meta, access.authorizer, keys, readability)

    async def authorize_source_listing(
        self, bucket: str, prefix: str, acting: CallWithContext, *, reads_snapshots: bool
    ) -> None:
        """Check that the caller may list the keys, and if necessary the snapshots, that a job would read. Raises
        Refused otherwise."""
        if acting.call.principal.kind == "anonymous":
            raise access_denied_error(acting.call.principal, "")
        await self._batches.authorize_listing(bucket, prefix, acting)
        if bucket not in acting.call.admitted and parse_alias(bucket) is not None:
            raise Refused(
                "InvalidArgument",
                "a job does not accept a snapshot alias; specify the bucket name, and a snapshot or a time",
            )
        if reads_snapshots:
            await self._authorizer.require(READ_SNAPSHOTS, bucket, "", *acting)

    async def plan(self, scope: JobScope, after: str, reserved: QuotaReservations, acting: CallWithContext) -> Batch:
        """Return what a job would do with the keys that follow `after` if it started now.

        Raises Refused (InvalidArgument; NoSuchKey if no key has the prefix).
        """
        await self._authorize_scope(scope, acting)
        if not after:
            await self._check_prefix_has_keys(scope, acting.call)
        has_target = scope.kind != "clone"
        batch = await self._batches.plan_batch(scope, None, after, acting, has_target=has_target, reserved=reserved)
        if not after and (scope.kind != "rename" or batch.until is not None):
            await self._authorize_job_preparation(scope, acting)
        return batch

    async def start(self, scope: JobScope, acting: CallWithContext) -> BucketJob:
        """Start a job, or perform a small rename immediately, and return the job.

        Raises Refused (NoSuchKey) if no key has the prefix, and the errors of `StartJob`. If a key in the first batch
        of a rename cannot be moved, raises the error of that key.
        """
        call, starter = acting.call, build_job_caller_record(self._keyring, acting)
        await self._authorize_scope(scope, acting)
        key = call.idempotency_key("StartJob", scope.bucket, "", scope)
        for _ in range(_ATOMIC_ATTEMPTS if scope.kind == "rename" else 0):
            batch = await self._batches.plan_batch(scope, None, "", acting)
            if batch.skipped or (batch.until is None and not batch.allowed):
                return await self._replay_rename_result_or_raise(scope, batch, acting, key)
            if batch.until is not None:
                break
            await end_sharing(self._access, scope.bucket, removal_by_rename(scope), *acting)
            command = RenamePrefix(scope, starter, batch.steps, call.new_object_owner_in_bucket(scope.to_bucket))
            with suppress_unavailable("SourceChanged"):
                return (await commit(self._meta, command, call, key)).job
        await self._authorize_job_preparation(scope, acting)
        if scope.kind != "rename":
            await self._check_prefix_has_keys(scope, call)
        if scope.kind != "restore":
            await self._check_quotas(scope, call)
        new_bucket = await self._clone_bucket_command(scope, call) if scope.kind == "clone" else None
        return (await commit(self._meta, StartJob(scope, starter, new_bucket), call, key)).job

    async def _replay_rename_result_or_raise(
        self, scope: JobScope, batch: Batch, acting: CallWithContext, key: bytes | None
    ) -> BucketJob:
        """Return the result of an earlier attempt of this rename, which may be the reason why its keys cannot be moved
        now. If there was no earlier attempt, raise Refused."""
        if key is not None:
            command = RenamePrefix(scope, build_job_caller_record(self._keyring, acting), ())
            # SourceChanged means that no result is stored under the idempotency key.
            with suppress_unavailable("SourceChanged"):
                return (await commit(self._meta, command, acting.call, key)).job
        if not batch.skipped:
            raise _empty_prefix_error(scope)
        first = batch.skipped[0]
        raise Refused(first.code, f"nothing was moved, because {first.key[:200]!r} cannot be moved: {first.message}")

    async def _authorize_scope(self, scope: JobScope, acting: CallWithContext) -> None:
        if (reason := invalid_job_scope_reason(scope)) is not None:
            raise Refused("InvalidArgument", reason)
        if scope.kind == "clone":
            check_bucket_name(scope.to_bucket)
            self._access.buckets.check_name_not_reserved(scope.to_bucket, acting.call)
            await self._authorizer.require("s3:CreateBucket", scope.to_bucket, "", *acting)
        elif scope.kind == "rename":
            await self._batches.authorize_listing(scope.to_bucket, scope.to_prefix, acting)

    async def _check_prefix_has_keys(self, scope: JobScope, call: Call) -> None:
        """Check that some key exists under the job's prefix. Raises Refused (NoSuchKey) otherwise, because the prefix
        is probably mistyped."""
        if scope.prefix:
            found = await read(self._meta, ListJobPairs(scope, None, ""), call)
            if not found.pairs and not found.unchanged and found.until is None:
                raise _empty_prefix_error(scope)

    async def _authorize_job_preparation(self, scope: JobScope, acting: CallWithContext) -> None:
        """Authorize what a job does before its first step: taking a snapshot, or blocking other writers."""
        if scope.takes_snapshot:
            await self._authorizer.require("trilith:CreateSnapshots", scope.bucket, "", *acting)
        if scope.kind == "rename":
            await self._batches.authorize_rename_prefixes(scope, acting)

    async def _check_quotas(self, scope: JobScope, call: Call) -> None:
        """Check that the job fits into the quotas, for as many keys as can be examined in time. Raises Refused
        (QuotaExceeded) otherwise."""
        query, until = (
            ListJobPairs(scope, None, "", {}, call.principal.name),
            listing_deadline(trio.current_time(), call),
        )
        while (found := await read(self._meta, query, call)).is_limited:
            for pair in found.pairs:
                if pair.no_room:
                    message = f"nothing was changed, because {pair.key[:200]!r} would exceed a quota: {pair.no_room}"
                    raise Refused("QuotaExceeded", message)
            if found.until is None or trio.current_time() >= until:
                return
            reserved = found.pairs[-1].reserved if found.pairs else query.reserved
            query = ListJobPairs(scope, None, found.until, reserved, query.owner)

    async def _clone_bucket_command(self, scope: JobScope, call: Call) -> CreateBucket:
        """Return the command that creates the target bucket of a clone.

        The clone gets the storage scheme and encryption of its source, so that no data has to move. It compresses if
        its source does, and gets none of the source's access rules.
        """
        buckets = self._access.buckets
        source = (await buckets.find(scope.bucket, call)).bucket
        encryption = source.encryption or buckets.default_encryption
        inherited = Compression(plain=True, encrypted=source.compression.encrypted)
        compression = inherited if source.compression.plain else buckets.default_compression
        settings = self._access.initial_settings()
        return CreateBucket(
            scope.to_bucket, call.principal.name, source.scheme, source.region, settings, None, encryption, compression
        )

    async def list(self, bucket: str, acting: CallWithContext, job_id: int | None = None) -> list[BucketJob]:
        """List the jobs of a bucket that the caller has started, or whose keys the caller may list."""
        found = await read(self._meta, ListJobs(bucket, job_id), acting.call)
        return [
            job
            for job in found.jobs
            if _is_started_by_caller(job, acting) or await self._may_list_job_keys(job.scope, acting)
        ]

    async def find(self, bucket: str, job_id: int, acting: CallWithContext) -> BucketJob:
        """Return a job that the caller may see. Raises Refused (NoSuchJob) otherwise."""
        for job in await self.list(bucket, acting, job_id):
            return job
        raise Refused("NoSuchJob", f"the bucket {bucket!r} has no job {job_id} that you may see")

    async def cancel(self, bucket: str, job_id: int, acting: CallWithContext) -> BucketJob:
        """Cancel a job and return it. Callers may cancel their own jobs, and any job of a bucket whose snapshots they
        may manage.

        Raises Refused (NoSuchJob) if the job does not exist.
        """
        call = acting.call
        jobs = (await read(self._meta, ListJobs(bucket, job_id), call)).jobs
        if not jobs or not _is_started_by_caller(jobs[0], acting):
            await self._authorizer.require("trilith:ManageSnapshots", bucket, "", *acting)
        if not jobs:
            raise Refused("NoSuchJob", f"the bucket {bucket!r} has no job {job_id}")
        job = (await commit(self._meta, SetJobState(job_id, "cancelled"), call)).job
        job.skipped = jobs[0].skipped
        return job

    async def _may_list_job_keys(self, scope: JobScope, acting: CallWithContext) -> bool:
        quiet = CallWithContext(replace(acting.call, notes=RequestLogFields(), admitted={}, rows={}), acting.context)
        with suppress_refused("AccessDenied", "Unauthorized", "NoSuchBucket"):
            await self.authorize_source_listing(
                scope.bucket, scope.prefix, quiet, reads_snapshots=scope.point is not None
            )
            return True
        return False


def _empty_prefix_error(scope: JobScope) -> Refused:
    when = (
        ", either now or at the requested point in time"
        if scope.kind == "restore"
        else " at the requested point in time"
        if scope.point
        else ""
    )
    return Refused("NoSuchKey", f"no key of the bucket {scope.bucket!r} begins with {scope.prefix[:200]!r}{when}")


def _is_started_by_caller(job: BucketJob, acting: CallWithContext) -> bool:
    return job.starter.identity == job_caller_identity(acting.call.principal)
