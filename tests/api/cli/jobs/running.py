"""Commands on a cluster whose jobs run."""

from contextlib import asynccontextmanager

import trio

from api.cli.jobs import following
from metaraft.rows import jobs
from tests.api.cli.served import commands
from tests.api.protocols.rest.jobs.site import JobCluster


@asynccontextmanager
async def with_steward(monkeypatch):
    """The command and the site, with batches of two keys."""
    monkeypatch.setattr(jobs, "STEPS_MAX", 2)
    monkeypatch.setattr(following, "POLL_S", 0.01)
    async with commands() as (trilith, cluster), trio.open_nursery() as nursery:
        site = JobCluster(cluster)
        site.steward = trio.Lock()

        async def steward():
            while True:
                async with site.steward:
                    await site.turn()
                await trio.sleep(0.02)

        nursery.start_soon(steward)
        await trilith("bucket", "add", "photos")
        yield trilith, site
        nursery.cancel_scope.cancel()
