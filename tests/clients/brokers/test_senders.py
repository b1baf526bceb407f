"""Each sender against its real server: only what is stored counts as sent, also across a restart, and a failure names
its cause."""

import json
import re
import socket
from collections import defaultdict
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
import trio
from aws_lambda_powertools.utilities.data_classes import S3Event

from api.core.events.senders import Destination
from cluster import outside_proxy
from cluster.errors import Unavailable
from cluster.ports import free_loopback_ports
from tests.api.core.events.notifications.site import configuration, rule, running_site
from tests.clients.brokers.servers import PASSWORD, USER, Kafka, Nats, RabbitMq, certificate, send
from tests.folders import short_folder
from tests.manual import runs
from tests.polling import TIMEOUT_S, block_until, until
from tests.probe.transcripts import on_cluster

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore:.*BlockingConnection:DeprecationWarning")]

KEYS, ROUNDS = [f"in/cat {number}.jpg" for number in range(20)], 30


@pytest.fixture(scope="module", params=[Nats, Kafka, RabbitMq], ids=lambda kind: kind.__name__.lower())
def broker(request, tmp_path_factory):
    with request.param(tmp_path_factory.mktemp("broker")) as server:
        yield server


def test_messages_of_one_key_arrive_in_order(broker):
    bodies = [b'{"order": %d}' % number for number in range(50)]
    send(broker.destination, *bodies)
    assert [body for body in broker.received() if b"order" in body] == bodies


def test_a_server_that_is_down_is_passed_over(broker):
    (unused,) = free_loopback_ports(1)
    send(replace(broker.destination, url=broker.url.replace("://", f"://127.0.0.1:{unused},")), b'"second server"')
    assert b'"second server"' in broker.received()


def test_a_server_that_is_silent_is_passed_over(broker):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = broker.url.replace("://", f"://127.0.0.1:{silent.getsockname()[1]},")
        for number in range(5 if isinstance(broker, Kafka) else 1):  # its library begins with a random server
            send(replace(broker.destination, url=url), body := b'"after silence %d"' % number)
    assert body in broker.received()


async def test_nats_and_amqp_go_through_the_proxy(broker, nursery, monkeypatch):
    asked = []

    async def copy(source, sink):
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            async with sink:
                async for data in source:
                    await sink.send_all(data)

    async def tunnel(stream):
        asked.append((await stream.receive_some()).split()[1].decode())
        server = await trio.open_tcp_stream("127.0.0.1", broker.port)
        await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
        nursery.start_soon(copy, stream, server)
        await copy(server, stream)

    (listener,) = await nursery.start(partial(trio.serve_tcp, tunnel, 0, host="127.0.0.1"))
    settings = outside_proxy.OutboundConfig(proxy=f"http://127.0.0.1:{listener.socket.getsockname()[1]}")
    monkeypatch.setattr(outside_proxy, "_settings", settings)
    await trio.to_thread.run_sync(send, broker.destination, b'"tunnel 1"', b'"tunnel 2"')
    assert b'"tunnel 2"' in await trio.to_thread.run_sync(broker.received)
    assert asked == ([] if isinstance(broker, Kafka) else [f"127.0.0.1:{broker.port}"])


def test_a_wrong_password_is_named(broker):
    with pytest.raises(Unavailable, match=r"(?i)authoriz|authentic") as raised:
        send(replace(broker.destination, secret="not this one"), b'"unsigned"')
    assert "not this one" not in raised.value.message


def test_a_server_of_another_ca_gets_nothing(broker, tmp_path):
    for ca in (certificate(tmp_path, "other"), ""):
        with pytest.raises(Unavailable, match=r"(?i)certificate verify failed"):
            send(replace(broker.destination, ca=ca), b'"untrusted"')
    assert b'"untrusted"' not in broker.received()


def test_a_message_that_nothing_stores_is_not_sent(broker):
    reason = {Nats: "no JetStream stream .* other", Kafka: "topic other", RabbitMq: "no queue has the name 'other'"}
    with pytest.raises(Unavailable, match=reason[type(broker)]):
        send(replace(broker.destination, url=re.sub("events", "other", broker.url)), b'"nowhere"')


def test_each_kind_has_its_own_way_to_place_a_message(broker):
    if isinstance(broker, Nats):  # a repeated id is stored once
        send(broker.destination, b'"own"', b'"own"')
    elif isinstance(broker, RabbitMq):
        url = broker.url.replace("queue=events", "exchange=amq.topic&routing_key=store.a")
        send(replace(broker.destination, url=url), b'"own"')
        with pytest.raises(Unavailable, match=r"no exchange 'amq\.none'"):
            send(replace(broker.destination, url=url.replace("amq.topic", "amq.none")), b'"own"')
    else:  # without TLS and password
        url = f"kafka://127.0.0.1:{broker.plain_port}/events"
        send(Destination(url), b'"own"')
    assert broker.received().count(b'"own"') == 1


async def test_each_event_arrives_in_order_across_a_restart(broker):
    async with running_site() as site:
        files = ["--ca", str(broker.folder / "server.crt"), "--certificate", str(broker.folder / "client.pem")]
        await site.trilith(
            "target", "add", "broker", broker.url, "--login", USER, *files, TRILITH_TARGET_SECRET=PASSWORD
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
        await until(delivery, lambda found: not found["lag"], timeout_s=2 * TIMEOUT_S)

    sizes = defaultdict(dict)
    for body in await trio.to_thread.run_sync(broker.received):
        if b'"Records"' in body:
            event = S3Event(json.loads(body))
            assert (event.bucket_name, event.record.event_name) == ("default", "ObjectCreated:Put")
            sizes[event.object_key][event.record.s3.get_object.size] = None
    assert {key: list(found) for key, found in sizes.items()} == {key: list(range(ROUNDS)) for key in KEYS}


@runs("docs/use/events.md", "Kafka, NATS, AMQP and Redis")
def test_the_commands_of_the_manual_add_the_broker(broker):
    trust = f"--ca {broker.folder}/server.crt --certificate {broker.folder}/client.pem"
    with short_folder() as folder, on_cluster(folder / "c") as terminal:
        terminal.replace["kafkas://k1.example.com,k2.example.com/uploads"] = f"'{broker.url}' {trust}"
        terminal.replace["--login trilith"] = f"--login {USER}"
        terminal.prepare(f"echo '{PASSWORD}' > password.txt", "trilith bucket add photos")
        terminal.follow("docs/use/events.md", "Kafka, NATS, AMQP and Redis")
        terminal.prepare("date | trilith put - photos/of-the-manual")
        block_until(lambda: any(b"of-the-manual" in body for body in broker.received()))
