"""Replication reads an archived object without a restore. An import is a client, and reports such an object."""

import json

import trio

from api.steward.replication import worker
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.model import Replicated
from tests.api.migration.importing.between_clusters import (
    _environment,  # noqa: F401 - a fixture
    run,
)
from tests.api.steward.replication.sites import two_sites
from tests.polling import TIMEOUT_S, until

CONTENT = bytes(100_000)


async def fill(site):
    archive = AddClass("GLACIER", Replicated(2), archive=True)
    await site.cluster.apps.meta.commit(archive, deadline=trio.current_time() + TIMEOUT_S)
    await site.put("cold", CONTENT, x_amz_storage_class="GLACIER")
    await site.put("warm", CONTENT)


async def test_an_archived_object_is_replicated(monkeypatch):
    monkeypatch.setattr(worker, "POLL_S", 0.02)
    async with two_sites() as (near, far):
        await fill(near)
        await near.replicate()
        await until(lambda: far.s3("GET", "/data/cold"), lambda answer: answer.body == CONTENT)
        assert (await near.s3("GET", "/data/cold")).status == 403


async def test_an_import_names_an_archived_object_and_copies_the_others():
    async with two_sites() as (near, far):
        await fill(near)
        done = await trio.to_thread.run_sync(run, near.access, far.access, "--json")
        assert done.exit_code != 0
        assert "InvalidObjectState" in json.dumps(json.loads(done.stdout))
        assert [(await far.s3("GET", f"/data/{key}")).status for key in ("cold", "warm")] == [404, 200]
