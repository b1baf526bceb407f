"""Import and replication keep the class of an object where the destination has it."""

import json

import pytest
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

HEADER = "x-amz-storage-class"
EXPECTED = {"known": "STANDARD_IA", "known-parts": "STANDARD_IA", "unknown": None, "unknown-parts": None}


async def fill(near, far):
    for site, name in ((near, "STANDARD_IA"), (near, "GLACIER_IR"), (far, "STANDARD_IA")):
        await site.cluster.apps.meta.commit(AddClass(name, Replicated(2)), deadline=trio.current_time() + TIMEOUT_S)
    for key, name in (("known", "STANDARD_IA"), ("unknown", "GLACIER_IR")):
        await near.put(key, b"content", **{HEADER: name})
        await near.upload(f"{key}-parts", {1: b"content"}, {HEADER: name})


async def classes(site):
    answers = {key: await site.s3("GET", f"/data/{key}") for key in EXPECTED}
    return {key: answer.headers.get(HEADER) for key, answer in answers.items() if answer.body == b"content"}


async def test_a_replica_has_the_class_if_the_target_has_it(monkeypatch):
    monkeypatch.setattr(worker, "POLL_S", 0.02)
    async with two_sites() as (near, far):
        await fill(near, far)
        await near.replicate()
        assert await until(lambda: classes(far), lambda found: len(found) == len(EXPECTED)) == EXPECTED


@pytest.mark.exhaustive
async def test_an_import_keeps_the_classes_that_exist_and_reports_the_others():
    async with two_sites() as (near, far):
        await fill(near, far)
        done = await trio.to_thread.run_sync(run, near.access, far.access, "--json")
        assert await classes(far) == EXPECTED
        [line] = json.loads(done.stdout)["not_copied"]
        assert "storage classes that this cluster does not have" in line
