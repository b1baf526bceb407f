"""A cluster notifies each real broker, which is killed and started again in the middle."""

import json
from collections import defaultdict

import pytest
import trio
from aws_lambda_powertools.utilities.data_classes import S3Event

from tests.api.events.notifications.site import configuration, rule, running_site
from tests.clients.brokers.servers import PASSWORD, USER
from tests.polling import PATIENCE_S, until

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore:.*BlockingConnection:DeprecationWarning")]

KEYS, ROUNDS = [f"in/cat {number}.jpg" for number in range(20)], 30


async def test_each_event_arrives_in_order_across_a_restart(broker):
    async with running_site() as site:
        files = ["--ca", str(broker.folder / "server.crt"), "--certificate", str(broker.folder / "client.pem")]
        await site.trilith(
            "target", "add", "broker", broker.url, "--user", USER, *files, TRILITH_TARGET_SECRET=PASSWORD
        )
        await site.trilith("target", "test", "broker")
        assert (await site.s3("PUT", "/default?notification", configuration(rule("broker")))).status == 200

        async def delivery():
            return (await site.json("target", "list"))["targets"][0]["buckets"][0]

        for size in range(ROUNDS):
            for key in KEYS:
                await site.cluster.put(f"/objects/{key.replace(' ', '%20')}", b"x" * size)
            if size == ROUNDS // 3:
                broker.kill()
            elif size == 2 * ROUNDS // 3:
                assert (await until(delivery, lambda found: found["error"]))["lag"] >= len(KEYS)
                await trio.to_thread.run_sync(broker.start)
        await until(delivery, lambda found: not found["lag"], timeout_s=2 * PATIENCE_S)

    sizes = defaultdict(dict)
    for body in await trio.to_thread.run_sync(broker.received):
        if b'"Records"' in body:
            event = S3Event(json.loads(body))
            assert (event.bucket_name, event.record.event_name) == ("default", "ObjectCreated:Put")
            sizes[event.object_key][event.record.s3.get_object.size] = None
    assert {key: list(found) for key, found in sizes.items()} == {key: list(range(ROUNDS)) for key in KEYS}
