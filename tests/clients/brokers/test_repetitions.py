"""A real broker has each event that counts as delivered, and not many times."""

import json
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import pytest
import trio

from api.core.events.senders import Message
from api.core.events.senders.nats import _StreamState, connect
from api.runtime.outbound.tls import tls_context
from cluster.errors import Unavailable
from tests.api.core.events.notifications.site import configuration, rule, running_site
from tests.clients.brokers.servers import PASSWORD, USER, Nats, RabbitMq
from tests.polling import TIMEOUT_S, until

pytestmark = [pytest.mark.clients, pytest.mark.filterwarnings("ignore:.*BlockingConnection:DeprecationWarning")]


@pytest.fixture
def nats(tmp_path):
    with Nats(tmp_path) as server:
        yield server


@pytest.fixture(scope="module")
def rabbit(tmp_path_factory):
    with RabbitMq(tmp_path_factory.mktemp("rabbit")) as server:
        yield server


@asynccontextmanager
async def notifying(broker, **urls):
    files = ["--ca", str(broker.folder / "server.crt"), "--certificate", str(broker.folder / "client.pem")]
    async with running_site() as site:
        for name, url in urls.items():
            await site.trilith("target", "add", name, url, "--login", USER, *files, TRILITH_TARGET_SECRET=PASSWORD)
        assert (await site.s3("PUT", "/default?notification", configuration(*map(rule, urls)))).status == 200
        yield site


async def write(site, prefix, count):
    keys = [f"{prefix}{number}" for number in range(count)]
    for key in keys:
        await site.cluster.put(f"/objects/{key}", b"x")
    return keys


async def copies(broker, keys):
    """How often the broker has the event of each key."""
    bodies = [json.loads(body) for body in await trio.to_thread.run_sync(broker.received)]
    found = Counter(record["s3"]["object"]["key"] for body in bodies for record in body.get("Records", ()))
    return [found[key] for key in keys]


async def degraded_by(site, cause):
    async def reasons():
        await trio.sleep(0.5)
        return (await site.cluster.call("GET", "/status", app=site.cluster.apps.operator)).json["reasons"]

    await until(reasons, lambda found: any(cause in reason for reason in found), timeout_s=2 * TIMEOUT_S)


async def test_one_stream_has_all_events_of_two_targets_and_of_a_replay(nats):
    async with notifying(nats, one=f"{nats.url}.one", two=f"{nats.url}.two") as site:
        keys = await write(site, "k", 100)
        for target in (0, 1):
            await site.delivery(lambda one: one["delivered"] >= 100 and not one["lag"], target)
        assert await copies(nats, keys) == [2] * 100
        await site.trilith("target", "replay", "one", "--since", "1h")
        await site.delivery(lambda one: not one["lag"])
        assert await copies(nats, keys) == [3] * 100


async def test_a_missing_permission_in_nats_is_named(nats):
    async with notifying(nats, one=nats.url) as site:
        await site.trilith("target", "set", "one", "--url", f"{nats.url}.denied", TRILITH_TARGET_SECRET=PASSWORD)
        await write(site, "k", 1)
        assert "permissions violation" in (await site.delivery(lambda one: one["failing"]))["error"]


@pytest.mark.parametrize("had_stream", [False, True])
async def test_subscribers_get_no_repetitions_while_nats_has_no_stream(nats, monkeypatch, had_stream):
    monkeypatch.setattr("api.core.events.senders.nats.BROKER_WAIT_S", 3.0)
    tls = tls_context(nats.ca, nats.destination.certificate)

    async def received(lines=""):
        await reader.send_all(f"{lines}PING\r\n".encode())
        data = b""
        while b"PONG" not in data:
            data += await reader.receive_some()
        return data.count(b"MSG events ")

    async with notifying(nats, one=nats.url) as site, AsyncExitStack() as opened:
        if had_stream:
            await write(site, "before", 1)
            await until(partial(copies, nats, ["before0"]), lambda found: found == [1])
        await trio.to_thread.run_sync(nats.with_stream, lambda streams: streams.delete_stream("events"))
        stream = await opened.enter_async_context(await trio.open_tcp_stream("127.0.0.1", nats.port))
        await stream.receive_some()
        reader = trio.SSLStream(stream, tls, server_hostname="127.0.0.1")
        await received(f"CONNECT {json.dumps({'user': USER, 'pass': PASSWORD})}\r\nSUB events 1\r\n")
        keys = await write(site, "k", 1)
        await site.delivery(lambda one: "no JetStream stream captures" in (one.get("error") or ""))
        assert await received() == 1
        await trio.to_thread.run_sync(nats.declare)
        await site.delivery(lambda one: not one["lag"])
        assert await copies(nats, keys) == [1]


async def test_a_stream_without_acknowledgements_is_named_and_gets_no_repetition(nats, monkeypatch):
    def set_no_ack(no_ack):
        options = {"name": "events", "subjects": ["events"], "no_ack": no_ack}
        nats.with_stream(lambda streams: streams.update_stream(**options))

    monkeypatch.setattr("api.core.events.senders.nats.BROKER_WAIT_S", 3.0)
    await trio.to_thread.run_sync(set_no_ack, True)
    async with connect(nats.destination) as sender:
        for number, cause in enumerate(("no stream has acknowledged", "the stream events has the option no_ack")):
            with pytest.raises(Unavailable, match=cause):
                await sender.send(Message(str(number), "k", b"%d" % number))
        await trio.to_thread.run_sync(set_no_ack, False)
        await sender.send(Message("2", "k", b"2"))
    assert await trio.to_thread.run_sync(nats.received) == [b"0", b"2"]


async def test_a_stream_that_the_user_may_not_list_gets_messages_after_a_timeout(tmp_path, monkeypatch):
    class Unlisted(Nats):
        def prepare(self):
            line, file = super().prepare(), self.folder / "nats.conf"
            file.write_text(file.read_text().replace("events.denied", "$JS.API.STREAM.NAMES"))
            return line

    async def unanswered(*_, **__):
        raise TimeoutError

    with Unlisted(tmp_path) as server:
        async with connect(server.destination) as sender:
            await sender.send(Message("1", "k", b"1"))
            with monkeypatch.context() as patch:
                patch.setattr("nats.js.JetStreamContext.publish", unanswered)
                with pytest.raises(Unavailable, match="no stream has acknowledged"):
                    await sender.send(Message("2", "k", b"2"))
            await sender.send(Message("2", "k", b"2"))
        assert await trio.to_thread.run_sync(server.received) == [b"1", b"2"]


async def test_a_memory_alarm_is_named_and_multiplies_neither_connections_nor_events(rabbit):
    async def connection_states():
        return (await trio.to_thread.run_sync(rabbit.control, "list_connections", "state")).split()

    async with notifying(rabbit, one=rabbit.url) as site:
        # RabbitMQ can list the closed connection of the test event for another 30 s.
        await until(connection_states, lambda states: not states)
        await trio.to_thread.run_sync(rabbit.control, "set_vm_memory_high_watermark", "0.00001")
        keys = await write(site, "alarm", 5)
        await degraded_by(site, "the broker blocks all publishers (low on memory); free some memory")
        assert await connection_states() == ["blocked"]
        await trio.to_thread.run_sync(rabbit.control, "set_vm_memory_high_watermark", "0.6")
        await site.delivery(lambda one: not one["lag"])
        assert await copies(rabbit, keys) == [1] * 5


async def test_a_full_queue_is_named_and_does_not_flood_the_other_queues(rabbit):
    with rabbit.connect() as connection:
        channel = connection.channel()
        channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        channel.queue_bind("full", "amq.topic", "store.*")
    url = rabbit.url.replace("queue=events", "exchange=amq.topic&routing_key=store.a")
    async with notifying(rabbit, one=url) as site:  # the test event fills the queue
        keys = await write(site, "full", 5)
        await degraded_by(site, "a queue of the exchange amq.topic is full")
        with rabbit.connect() as connection:
            connection.channel().queue_delete("full")
        await site.delivery(lambda one: not one["lag"])
        found = await copies(rabbit, keys)
        assert min(found) >= 1
        assert sum(found) <= 12


async def test_a_stream_that_nats_does_not_list_gets_the_events_after_a_pause(nats, monkeypatch):
    async def unlisted(*_):
        return ""

    monkeypatch.setattr("api.core.events.senders.nats._Connection._find_stream_name", unlisted)
    known = _StreamState()
    monkeypatch.setattr("api.core.events.senders.nats._StreamState", lambda: known)
    async with notifying(nats, one=nats.url) as site:
        known.missing_until = time.monotonic() + 5  # as after a missed acknowledgement
        keys = await write(site, "k", 1)
        await site.delivery(lambda one: "no JetStream stream captures" in (one.get("error") or ""))
        await until(partial(copies, nats, keys), lambda found: found == [1])
