"""A cluster with the bucket `photos`, in which a test takes the steward's turns."""

import json
from contextlib import asynccontextmanager

import trio

from api.core.operations.jobs.running import running_jobs
from api.steward.job_batches import JobBatchRunner
from cluster.identity import Credentials, write_credentials
from metaraft.protocol.calls import MetaCalls
from tests.api.whole_cluster import ACCESS, KEY, SECRET, running_cluster
from tests.polling import TIMEOUT_S

B = "/buckets/photos"
RESTORE = {"kind": "restore", "to": "good"}
RENAME = {"kind": "rename", "prefix": "a/", "to_prefix": "z/"}


class JobCluster:
    def __init__(self, cluster):
        self.cluster = cluster

    async def send(self, method, path, body=None, key=KEY, **headers):
        raw = None if body is None else json.dumps(body).encode()
        return await self.cluster.call(method, path if path.startswith("/buckets") else B + path, raw, headers, key=key)

    async def done(self, method, path, body=None, key=KEY):
        return await self.cluster.done(method, path if path.startswith("/buckets") else B + path, body, key=key)

    async def put(self, *keys, data=b"good"):
        for key in keys:
            await self.cluster.put(f"{B}/objects/{key}", data)

    async def delete(self, *keys):
        for key in keys:
            await self.done("DELETE", f"/objects/{key}")

    async def snapshot(self):
        await self.done("POST", "/snapshots", {"label": "good"})

    async def contents(self, bucket=B):
        keys = [one["key"] for one in (await self.done("GET", f"{bucket}/objects"))["objects"]]
        return {key: (await self.cluster.get(f"{bucket}/objects/{key}")).body for key in keys}

    def new_steward(self):
        apps = self.cluster.apps
        return JobBatchRunner(self.cluster.config, apps.meta, apps.sealer, apps.reader.readability)

    async def turn(self, turns=None):
        """One batch of each job, by default by a new steward. Returns whether any can go on."""
        apps, turns = self.cluster.apps, turns or self.new_steward()
        jobs = await running_jobs(MetaCalls(apps.meta, until=trio.current_time() + TIMEOUT_S))
        assert not any(job.error for job in jobs), jobs
        return any([await turns.run_next_batch(job, 0) for job in jobs])

    async def finish(self, job, turns=None):
        while await self.turn(turns):
            pass
        return await self.done("GET", f"/jobs/{job['id']}")

    async def run(self, order, key=KEY):
        return await self.finish(await self.done("POST", "/jobs", order, key))


def counted(entry):
    """The numbers of keys that are not 0."""
    return {name: count for name, count in entry["counts"].items() if count and name != "bytes"}


@asynccontextmanager
async def running_site(**options):
    async with running_cluster(**{"chunkds": 1} | options) as cluster:
        write_credentials(cluster.config.path(cluster.config.identity.credentials), Credentials(ACCESS, SECRET))
        await cluster.put(B)
        yield JobCluster(cluster)
