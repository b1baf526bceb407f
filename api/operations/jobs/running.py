"""The running jobs, for the steward and the status."""

from cluster.errors import Refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.jobs import BucketJob
from metaraft.protocol.queries.jobs import ListJobs


async def running_jobs(meta: Metadata, deadline: float) -> tuple[BucketJob, ...]:
    """All running jobs. A leader that does not know the query yet has none."""
    try:
        return (await meta.read(ListJobs(), deadline=deadline)).jobs
    except Refused as error:
        if error.code != "BadQuery":
            raise
        return ()
