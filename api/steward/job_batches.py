"""Executes the batches of restore, clone and rename jobs, each with the permissions of the user who started the job.

A batch and its cursor are one command, so another steward continues where this one stopped. Jobs are not throttled,
because a person is waiting for them. Other writes wait for at most one batch.
"""

import time
from contextlib import suppress

import trio

from api.core.access.keyring import Keyring
from api.core.data.readability import ReadabilityChecker
from api.core.kms.object_keys import ObjectKeys
from api.core.operations.buckets import Buckets
from api.core.operations.commits import maybe_commit
from api.core.operations.jobs.actors import CallWithContext, call_as_job_starter, decode_actor
from api.core.operations.jobs.batches import Batch, BatchPlanner
from api.core.operations.permissions.accounts import Accounts
from api.core.operations.permissions.bucket_access import BucketAccess
from api.core.operations.permissions.sharing import end_sharing, removal_by_rename
from api.steward.access_control import build_steward_access_control
from cluster.config import Config
from cluster.errors import TrilithError
from cluster.log import get_logger
from cluster.sealing import Sealer
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import AccessMetadata
from metaraft.protocol.commands.jobs import AdvanceJob, SetJobState
from metaraft.protocol.jobs import BucketJob
from metaraft.protocol.model import Replicated

_FATAL_ERROR_CODES = frozenset(
    {"AccessDenied", "InvalidCredentials", "ExpiredToken", "NoSuchBucket", "NoSuchSnapshot", "OutsideHistory"}
)
"""The error codes that fail a job permanently. After any other error, the job waits and is retried."""

_log = get_logger("steward")


class JobBatchRunner:
    """Executes the batches of restore, clone and rename jobs. Use an instance only briefly, because it does not detect
    that the root key is replaced."""

    def __init__(self, config: Config, meta: AccessMetadata, sealer: Sealer, readability: ReadabilityChecker) -> None:
        self._readability = readability
        self._config = config
        self._meta = MetaCalls(meta, config.timings)
        self._sealer = sealer
        self._planners: dict[str, tuple[Keyring, BatchPlanner, BucketAccess]] = {}
        # Batches planned in advance, by (job id, cursor).
        self._planned_ahead: dict[tuple[int, str], tuple[CallWithContext, Batch]] = {}

    async def run_next_batch(self, job: BucketJob, epoch: int) -> bool:
        """Execute one batch of a job, and advance its cursor. Return whether the next batch can follow immediately.

        An error is recorded in the job instead of raised, so that it does not stop the other jobs.
        """
        try:
            return await self._commit_next_batch(job, epoch)
        except TrilithError as error:
            if error.code == "StaleSteward":
                raise
            reason = f"{error.code}: {error.message}"
            if error.code not in ("JobChanged", "NoSuchJob") and reason != job.error:
                _log.warning("job_stopped", job=job.job_id, code=error.code, reason=error.message)
                command = SetJobState(
                    job.job_id, "failed" if error.code in _FATAL_ERROR_CODES else "running", reason, epoch
                )
                await self._meta.commit(command)
            return False

    async def _commit_next_batch(self, job: BucketJob, epoch: int) -> bool:
        decided = self._planned_ahead.pop((job.job_id, job.cursor), None)
        acting, batch = decided or await self._plan_batch(job, job.cursor)
        command = AdvanceJob(
            job.job_id,
            job.is_checking,
            job.cursor,
            batch.until,
            batch.steps,
            owner=acting.call.new_object_owner_in_bucket(job.scope.to_bucket),
            skipped=tuple(batch.skipped),
            unchanged=batch.unchanged,
            kept=len(batch.kept),
            epoch=epoch,
        )
        async with open_unwrapping_nursery() as nursery:
            if batch.until is not None:
                nursery.start_soon(self._plan_batch_ahead, job, batch.until)
            done = await maybe_commit(self._meta.client, command, acting.call, None)
        if done is None:  # the access rules have changed, so the job's batch must be planned again
            return True
        job.cursor, job.is_checking, job.error = done.job.cursor, done.job.is_checking, ""
        if done.job.state != "running":
            counts = done.job.counts
            _log.info("job_ended", job=job.job_id, state=done.job.state, changed=counts.changed, skipped=counts.skipped)
        return done.job.state == "running"

    async def _plan_batch(self, job: BucketJob, after: str) -> tuple[CallWithContext, Batch]:
        actor = decode_actor(job.starter.actor)
        keyring, batches, access = self._planner_for_root_account(actor.root)
        acting = await call_as_job_starter(actor, keyring, time.time(), self._meta.deadline(), f"{job.job_id:016x}")
        if job.scope.kind == "rename":
            await batches.authorize_rename_prefixes(job.scope, acting)
            if not (job.is_checking or after):  # all keys are checked, and the first ones are about to move
                await end_sharing(access, job.scope.bucket, removal_by_rename(job.scope), *acting)
        return acting, await batches.plan_batch(job.scope, job.base, after, acting)

    async def _plan_batch_ahead(self, job: BucketJob, after: str) -> None:
        """Plan the job's next batch while the Raft members apply the current one. The commit of the planned batch
        checks that the permissions and keys have not changed in the meantime."""
        # After an error, the job's next batch is planned again before it is committed, and that second planning reports
        # the error.
        with suppress(TrilithError):
            self._planned_ahead[job.job_id, after] = await self._plan_batch(job, after)

    def _planner_for_root_account(self, root: str) -> tuple[Keyring, BatchPlanner, BucketAccess]:
        if root not in self._planners:
            meta = self._meta.client
            keyring, keys, authorizer = build_steward_access_control(self._config, meta, self._sealer, root)
            access = BucketAccess(Buckets(meta, Replicated(1), trio.current_time), authorizer, Accounts(meta, root))
            self._planners[root] = keyring, BatchPlanner(meta, authorizer, ObjectKeys(keys), self._readability), access
        return self._planners[root]
