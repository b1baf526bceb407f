"""Lists jobs, and the keys that a job has to change. Only reads rows."""

from msgspec.structs import replace

from cluster.limits import CHUNK_BYTES
from metaraft.protocol.bucket_snapshots import Point, bucket_alias_for_past_state
from metaraft.protocol.commands.transactions import TRANSACTION_PIECES_MAX
from metaraft.protocol.jobs import invalid_job_scope_reason
from metaraft.protocol.model import Bucket
from metaraft.protocol.queries.jobs import JobPairsFound, JobsFound, ListJobPairs, ListJobs
from metaraft.protocol.results import Failed, refused
from metaraft.query.bucket_snapshots import view_at_snapshot_or_time
from metaraft.rows.bucket_snapshots.view import BucketView
from metaraft.rows.inventory import first_inventory_due_ms
from metaraft.rows.job_forecast import QuotaForecast
from metaraft.rows.jobs import find_job, jobs_of, read_job_page
from metaraft.rows.lookups import find_bucket, read_cluster_state
from metaraft.rows.quotas import quotas_of
from metaraft.rows.schema import Kind, Reader, invalid_object_key_reason

_OWNER_CHARACTERS_MAX = 255  # longer than any account id, but below the size limit of a row key


def list_jobs(rows: Reader, space: int, query: ListJobs, _rows_max: int) -> JobsFound | Failed:
    """Return the jobs of a bucket, or all running jobs if the query has no bucket."""
    if not query.bucket:
        return JobsFound(tuple(jobs_of(rows, space)), first_inventory_due_ms(rows, space))
    bucket = find_bucket(rows, query.bucket)
    if isinstance(bucket, Failed):
        return bucket
    if query.job_id is None:
        jobs = sorted(jobs_of(rows, space) + jobs_of(rows, space, Kind.ENDED_JOB), key=lambda job: job.job_id)
    else:
        jobs = [*filter(None, [find_job(rows, space, query.job_id)])]
    return JobsFound(tuple(job for job in jobs if bucket.bucket_id in job.bucket_ids))


def list_job_source_target_pairs(
    rows: Reader, _space: int, query: ListJobPairs, _rows_max: int
) -> JobPairsFound | Failed:
    """Return one page of the keys that a job has to change, each with its source and target version."""
    scope, after = query.scope, query.after
    if reason := invalid_job_scope_reason(scope) or (after and invalid_object_key_reason(after, after.encode())):
        return refused("InvalidArgument", reason)
    source = _bucket_view(rows, scope.bucket, scope.point)
    target = source if scope.kind == "clone" else _bucket_view(rows, scope.to_bucket, query.base)
    if isinstance(source, Failed):
        return source
    if isinstance(target, Failed):
        return target
    name = scope.bucket
    if (point := scope.point) is not None:
        name = bucket_alias_for_past_state(source.bucket, Point(source.revision) if point.label else point)
    page, level = read_job_page(scope, source, target, after), read_cluster_state(rows).level
    found = JobPairsFound(name, *page, target.bucket, origin=source.bucket, level=level)
    if scope.kind == "rename" and scope.bucket != scope.to_bucket:
        found = _limit_page_by_chunks(found)
    return _with_quota_forecast(rows, query, source.bucket, found)


def _limit_page_by_chunks(found: JobPairsFound) -> JobPairsFound:
    """Truncate a page after `TRANSACTION_PIECES_MAX` chunks, because a rename into another bucket checks the zones of
    every chunk."""
    size = 0
    for count, pair in enumerate(found.pairs[:-1], 1):
        if (size := size + pair.size) > TRANSACTION_PIECES_MAX * CHUNK_BYTES:
            return found.truncated_to_count(count)
    return found


def _with_quota_forecast(rows: Reader, query: ListJobPairs, source: Bucket, found: JobPairsFound) -> JobPairsFound:
    scope, target = query.scope, found.target
    if query.reserved is None:
        return found
    if scope.kind == "clone":  # if the clone's new bucket already exists, the clone job has started or will be refused
        is_new = isinstance(find_bucket(rows, scope.to_bucket), Failed)
        target = replace(source, name="", owner=query.owner[:_OWNER_CHARACTERS_MAX], limited=is_new)
    if not quotas_of(rows, target):
        return found
    forecast, pairs = QuotaForecast(rows, found.level, scope, source, target, query.reserved), []
    for pair in found.pairs:
        reason = forecast.reserve_quota_for_step(pair.source, pair.target)
        pairs.append(replace(pair, no_room=reason or "", reserved=forecast.reserved))
    return replace(found, pairs=tuple(pairs), is_limited=True)


def _bucket_view(rows: Reader, name: str, point: Point | None) -> BucketView | Failed:
    bucket = find_bucket(rows, name)
    return bucket if isinstance(bucket, Failed) else view_at_snapshot_or_time(rows, bucket, point)
