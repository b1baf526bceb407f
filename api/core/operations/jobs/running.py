"""The running jobs, for the status."""

from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.jobs import BucketJob
from metaraft.protocol.queries.jobs import ListJobs


async def running_jobs(meta: MetaCalls) -> tuple[BucketJob, ...]:
    """All running jobs. Raises Unavailable."""
    found = await meta.read_or(ListJobs(), None)
    return () if found is None else found.jobs
