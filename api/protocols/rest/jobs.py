"""REST routes for the jobs of a bucket: restores, clones and renames."""

import msgspec
from quart import Blueprint

from api.core.operations.jobs.actors import CallWithContext
from api.core.operations.permissions.sharing import plan_sharing, removal_by_rename
from api.protocols.rest.bodies import json_response
from api.protocols.rest.jobs_schema import (
    CloneOrder,
    JobEntry,
    JobList,
    JobOrder,
    PlannedStep,
    PlanPage,
    RenameOrder,
    RestoreOrder,
    job_entry,
)
from api.protocols.rest.request import operations, request, services
from api.runtime.http.messages import Response
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from metaraft.protocol.jobs import Counts, JobScope, QuotaReservations

_decode_reserved = msgspec.json.Decoder(QuotaReservations).decode

blueprint = Blueprint("jobs", __name__)


@blueprint.post("/buckets/<name:bucket>/jobs")
@described(action="s3:ListBucket", body=JobOrder, returns=JobEntry, status=(200, 202), authorized_by_view=True)
async def start_job() -> Response:
    """Start a restore, a clone or a rename. Returns 202, or 200 for a rename of few keys, which completes
    immediately and atomically.

    Each key needs the permissions for a copy and a delete. Reading a snapshot or a time needs
    `trilith:ReadSnapshots`. A restore, or a clone of the current state, also needs `trilith:CreateSnapshots`.
    """
    job = await services.jobs.start(await _parse_and_authorize_job(), _caller())
    return json_response(202 if job.state == "running" else 200, job_entry(job))


@blueprint.post("/buckets/<name:bucket>/jobs/plan")
@described(
    action="s3:ListBucket",
    body=JobOrder,
    returns=PlanPage,
    query=("cursor",),
    authorized_by_view=True,
    logged_as="jobs_plan",
)
async def plan_job() -> Response:
    """Get one page of the changes that a job would make, without changing anything."""
    scope, cursor = await _parse_and_authorize_job(), request.query.get("cursor")
    listing = ("plan", scope.kind, scope.bucket, scope.prefix)
    after, _, reserved = ("" if cursor is None else services.cursors.open(listing, cursor)).partition("\0")
    batch = await services.jobs.plan(scope, after, _decode_reserved(reserved or "{}"), _caller())
    counts = Counts(kept=len(batch.kept), unchanged=batch.unchanged, skipped=len(batch.skipped), plain=batch.plain)
    counts.weaker = batch.weaker
    steps = [PlannedStep(skip.key, "skip", 0, skip.code, skip.message) for skip in batch.skipped]
    steps += [PlannedStep(pair.key, "keep", pair.size) for pair in batch.kept]
    for pair in batch.allowed:
        counts.count_change(pair.source, pair.target)
        if pair.source is None:
            steps.append(PlannedStep(pair.key, "delete", pair.size))
        else:
            steps.append(PlannedStep(pair.key, "create" if pair.target is None else "replace", pair.size))
    forecast = f"\0{msgspec.json.encode(batch.reserved).decode()}" if batch.reserved else ""
    next_cursor = None if batch.until is None else services.cursors.seal(listing, batch.until + forecast)
    page = PlanPage(counts, sorted(steps, key=lambda step: step.key), next_cursor)
    if scope.kind == "rename" and cursor is None:
        page.sharing = await plan_sharing(services.access, scope.bucket, removal_by_rename(scope), *_caller())
    return json_response(200, page)


async def _parse_and_authorize_job() -> JobScope:
    """Parse the job in the request body, check that the caller may read its source, and return its scope."""
    what, bucket = "a job, whose kind is restore, clone or rename", request.bucket
    order: JobOrder
    order = await request.read_json(JobOrder, 'like {"kind": "restore", "to": "monday"}', what)  # type: ignore[arg-type]
    reads_snapshots = not isinstance(order, RenameOrder)
    await services.jobs.authorize_source_listing(bucket, order.prefix, _caller(), reads_snapshots=reads_snapshots)
    match order:
        case RestoreOrder(to, prefix, keep_new):
            point = await operations.snapshots.resolve_point_in_time(bucket, to, request.call)
            return JobScope("restore", bucket, point, prefix, bucket, prefix, keeps_new=keep_new)
        case CloneOrder(into, at, prefix):
            origin = None if at is None else await operations.snapshots.resolve_point_in_time(bucket, at, request.call)
            return JobScope("clone", bucket, origin, prefix, into, prefix)
        case RenameOrder(prefix, to_prefix, to_bucket, overwrite):
            return JobScope("rename", bucket, None, prefix, to_bucket or bucket, to_prefix, overwrites=overwrite)


@blueprint.get("/buckets/<name:bucket>/jobs")
@described(action="s3:ListBucket", returns=JobList, authorized_by_view=True)
async def list_jobs() -> Response:
    """List the running and recently finished jobs that the caller has started, or whose source the caller may
    list."""
    jobs = await services.jobs.list(request.bucket, _caller())
    return json_response(200, JobList([*map(job_entry, jobs)]))


@blueprint.get("/buckets/<name:bucket>/jobs/<name:job>")
@described(action="s3:ListBucket", returns=JobEntry, authorized_by_view=True)
async def get_job(job: str) -> Response:
    """Get the state of one job. It must be a job that the caller may list."""
    return json_response(200, job_entry(await services.jobs.find(request.bucket, _parse_job_id(job), _caller())))


@blueprint.delete("/buckets/<name:bucket>/jobs/<name:job>")
@described(action="s3:ListBucket", returns=JobEntry, authorized_by_view=True)
async def cancel_job(job: str) -> Response:
    """Cancel a job. The changes that it has already made are kept. Cancelling another caller's job needs
    `trilith:ManageSnapshots`."""
    return json_response(200, job_entry(await services.jobs.cancel(request.bucket, _parse_job_id(job), _caller())))


def _caller() -> CallWithContext:
    return CallWithContext(request.call, request.context)


def _parse_job_id(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 19):
        raise Refused("NoSuchJob", f"a job id must be a number, not {text[:40]!r}")
    return int(text)
