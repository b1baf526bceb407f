"""Lists jobs, and the keys that a job has to change. Pure reads."""

from metaraft.protocol.bucket_snapshots import Point, alias_of
from metaraft.protocol.jobs import invalid_scope
from metaraft.protocol.queries.jobs import JobsFound, ListJobs, ListPairs, PairsFound
from metaraft.protocol.results import Failed, refused
from metaraft.query.bucket_snapshots import view_at
from metaraft.rows.bucket_snapshots.view import View
from metaraft.rows.jobs import find_job, jobs_of, page_of
from metaraft.rows.lookups import find_bucket
from metaraft.rows.schema import Kind, Reader, invalid_key


def list_jobs(rows: Reader, space: int, query: ListJobs, _rows_max: int) -> JobsFound | Failed:
    """The jobs of a bucket, or all running ones."""
    if not query.bucket:
        return JobsFound(tuple(jobs_of(rows, space)))
    bucket = find_bucket(rows, query.bucket)
    if isinstance(bucket, Failed):
        return bucket
    if query.job_id is None:
        jobs = sorted(jobs_of(rows, space) + jobs_of(rows, space, Kind.ENDED_JOB), key=lambda job: job.job_id)
    else:
        jobs = [*filter(None, [find_job(rows, space, query.job_id)])]
    return JobsFound(tuple(job for job in jobs if bucket.bucket_id in job.bucket_ids))


def list_pairs(rows: Reader, _space: int, query: ListPairs, _rows_max: int) -> PairsFound | Failed:
    """One page of the keys that a job has to change."""
    scope, after = query.scope, query.after
    if reason := invalid_scope(scope) or (after and invalid_key(after, after.encode())):
        return refused("InvalidArgument", reason)
    source = _view(rows, scope.bucket, scope.point)
    target = source if scope.kind == "clone" else _view(rows, scope.to_bucket, query.base)
    if isinstance(source, Failed):
        return source
    if isinstance(target, Failed):
        return target
    name = scope.bucket
    if (point := scope.point) is not None:
        name = alias_of(source.bucket, Point(source.revision) if point.label else point)
    return PairsFound(name, *page_of(scope, source, target, after), target.bucket)


def _view(rows: Reader, name: str, point: Point | None) -> View | Failed:
    bucket = find_bucket(rows, name)
    return bucket if isinstance(bucket, Failed) else view_at(rows, bucket, point)
