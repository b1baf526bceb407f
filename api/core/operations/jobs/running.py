"""Lists the running jobs for the cluster status."""

from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.jobs import BucketJob
from metaraft.protocol.queries.jobs import ListJobs


async def running_jobs(meta: MetaCalls) -> tuple[BucketJob, ...]:
    """Return all running jobs. Raises Unavailable if the metadata cannot be read."""
    return (await meta.read(ListJobs())).jobs
