"""A write that follows a change of the rules or the target is sent by the new ones, also while its sender is busy."""

from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
import trio
from msgspec.structs import replace

from api.steward.replication import worker
from api.steward.replication.link import LinkSender
from metaraft.protocol.commands.classes import AddClass
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.targets import GetTarget
from tests.api.steward.replication.sites import ENABLED, document, rule, two_sites
from tests.polling import TIMEOUT_S

NEW_VERSIONS = rule(existing="Disabled")
"""A search for existing versions would hide the backlog from the sender."""


@asynccontextmanager
async def while_sending(near, far):
    """Run the block while the first version of `k` is on its way. The steward does not poll the links from before the
    block until the sender has left that key."""
    read_links, send_key = worker.read_replication_progress, LinkSender._send_key
    arrived, stopped_polling, released, left_key = (trio.Event() for _ in range(4))

    async def hold_write(line):
        if line.startswith("PUT /data/k"):
            arrived.set()
            await released.wait()
        return False

    async def read_links_later(*arguments):
        if arrived.is_set():
            stopped_polling.set()
            await left_key.wait()
        return await read_links(*arguments)

    async def send_key_and_note(*arguments, **options):
        try:
            await send_key(*arguments, **options)
        finally:
            if released.is_set():
                left_key.set()

    far.wire.drops = hold_write
    with (
        patch.object(worker, "read_replication_progress", read_links_later),
        patch.object(LinkSender, "_send_key", send_key_and_note),
    ):
        await near.ok("PUT", "/data?replication", document(NEW_VERSIONS))
        await near.put("k", b"before")
        await near.cluster.start("steward-1")
        await stopped_polling.wait()
        yield
        released.set()
        await near.caught_up()


@pytest.mark.exhaustive
async def test_a_write_after_a_change_of_the_target_goes_to_the_new_address():
    async with two_sites() as (near, far):
        await far.ok("PUT", "/moved")
        await far.ok("PUT", "/moved?versioning", ENABLED)
        async with while_sending(near, far):
            meta, deadline = near.cluster.apps.meta, trio.current_time() + TIMEOUT_S
            (target,) = (await meta.read(GetTarget("far"), deadline=deadline)).targets
            await meta.commit(SetTarget(replace(target, bucket="moved")), deadline=deadline)
            await near.put("k", b"after")
        assert (await far.ok("GET", "/moved/k")).body == b"after"
        assert (await far.s3("GET", "/data/k")).body != b"after"


async def test_a_write_after_a_change_of_the_rules_gets_the_new_storage_class():
    async with two_sites() as (near, far):
        new_class = AddClass("STANDARD_IA", Replicated(2))
        await far.cluster.apps.meta.commit(new_class, deadline=trio.current_time() + TIMEOUT_S)
        async with while_sending(near, far):
            with_class = NEW_VERSIONS.replace("</Bucket>", "</Bucket><StorageClass>STANDARD_IA</StorageClass>")
            await near.ok("PUT", "/data?replication", document(with_class))
            await near.put("k", b"after")
        replica = await far.ok("GET", "/data/k")
        assert (replica.body, replica.headers.get("x-amz-storage-class")) == (b"after", "STANDARD_IA")
