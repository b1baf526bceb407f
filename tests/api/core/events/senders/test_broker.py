"""The senders for brokers without a broker. `tests/clients/brokers` has the real ones."""

import asyncio
import sys
from contextlib import nullcontext

import pytest
import trio

from api.core.events.notifications.messages import lost_events_message
from api.core.events.senders import KIND_BY_SCHEME, Destination, Message, broker, load_sender_module
from api.core.events.senders.redis import redis_command_for_message
from api.runtime.outbound.tls import tls_context
from cluster.errors import Refused, Unavailable
from cluster.imports import lazy_imports
from cluster.ports import free_loopback_ports
from metaraft.protocol.feed import FeedGap
from tests.polling import until

MESSAGE = Message("1", "bucket/key", b"{}")


def kind_of(url):
    return load_sender_module(KIND_BY_SCHEME[url.partition(":")[0]])


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("kafka://host", "it must specify a topic"),
        ("kafka://host/a/b", "it must specify a topic"),
        ("kafka://host:port/topic", "Port could not be cast"),
        ("kafka://a,,b/topic", "a host is missing"),
        ("kafka://host/topic?acks=0", "the option 'acks' is not supported"),
        ("kafka://host/topic?sasl=GSSAPI", "sasl must be one of"),
        ("kafka://host/topic?sasl=plain", "both a user and a password"),
        ("nats://host/events.>", "without spaces or wildcards"),
        ("nats://host/a%20b", "without spaces or wildcards"),
        ("nats://host/a?jetstream=no", "on or off"),
        ("redis://host?list=a&hash=b", "either a list or a hash"),
        ("redis://host/events?list=a", "must be a number"),
        ("amqp://host/vhost", "either a queue or an exchange"),
        ("amqp://host?queue=a&exchange=b", "either a queue or an exchange"),
        ("amqp://host?queue=" + "q" * 256, "longer than 255 bytes"),
    ],
)
def test_a_wrong_url_is_refused_with_its_cause(url, reason):
    with pytest.raises(Refused, match=reason):
        kind_of(url).check(Destination(url))


@pytest.mark.parametrize("format_", ["aws", "minio"])
@pytest.mark.parametrize(("structure", "command"), [("list", ("RPUSH", "k")), ("hash", ("HSET", "k", "b/"))])
def test_redis_stores_the_message_about_a_gap(structure, command, format_):
    gap = lost_events_message("s", "b", 1, FeedGap(reason="trimmed", from_ms=1, to_ms=2, changes=3), format_)
    *words, body = redis_command_for_message(gap, structure, "k")
    assert (tuple(words), b'"trilith:Gap"' in body) == (command, True)


def test_a_url_names_several_servers_and_an_encoded_path():
    url = broker.parse_url("amqp://one,[::1]:7/%2F?queue=a%20b", form="", port=5, options=["queue"])
    assert url == broker.BrokerUrl((("one", 5), ("::1", 7)), "/", {"queue": "a b"})


@pytest.mark.parametrize(("kind", "module"), [("kafka", "confluent_kafka"), ("nats", "nats"), ("amqp", "pika")])
@pytest.mark.parametrize("mode", [nullcontext, lazy_imports], ids=["server", "command"])
def test_a_missing_library_names_its_extra(monkeypatch, kind, module, mode):
    monkeypatch.delitem(sys.modules, f"api.core.events.senders.{kind}", raising=False)
    for name in [module, *(name for name in sys.modules if name.startswith(f"{module}."))]:
        monkeypatch.setitem(sys.modules, name, None)
    with mode(), pytest.raises(Refused, match=rf"install trilith\[{kind}\]"):
        load_sender_module(kind)


@pytest.mark.parametrize("field", ["ca", "certificate"])
def test_text_that_is_no_pem_is_refused(field):
    with pytest.raises(Refused, match="PEM"):
        tls_context(**{"ca": "", "certificate": "", field: "/etc/ssl/a.pem"})


@pytest.mark.parametrize(
    "form", ["nats://127.0.0.1:{}/a", "amqp://127.0.0.1:{}?queue=a", "redis://127.0.0.1:{}?list=a"]
)
async def test_a_closed_port_is_the_reason(form):
    url = form.format(*free_loopback_ports(1))
    async with kind_of(url).connect(Destination(url)) as sender:
        with pytest.raises(Unavailable, match=r"no connection .*(refused|Connect call failed)"):
            await sender.send(MESSAGE)


class Scripted:
    """A connection that acknowledges every message but those with the id `lost`."""

    def __init__(self, made):
        self.is_open, self.waiting = False, 0
        made.append(self)

    async def open(self):
        await asyncio.sleep(0)
        self.is_open = True

    async def publish(self, message):
        self.waiting += 1
        try:
            if message.id == "lost":
                await asyncio.Event().wait()
        finally:
            self.waiting -= 1

    async def close(self):
        self.is_open = False


async def test_many_messages_share_a_connection_and_a_cancelled_one_is_given_up():
    made = []
    async with broker.open_threaded_sender(lambda: Scripted(made)) as sender:
        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(sender.send, MESSAGE)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sender.send, Message("lost", "", b""))
            await until(lambda: made[0].waiting)
            nursery.cancel_scope.cancel()
        await until(lambda: not made[0].waiting)
    assert [connection.is_open for connection in made] == [False]


async def test_a_connection_that_falls_silent_is_replaced_by_one_to_the_next_server(monkeypatch):
    first, second = [], []
    async with broker.open_threaded_sender(lambda: Scripted(first), lambda: Scripted(second)) as sender:
        await sender.send(MESSAGE)
        with monkeypatch.context() as patch:
            patch.setattr(broker, "BROKER_WAIT_S", 0.01)
            with pytest.raises(Unavailable, match="did not respond"):
                await sender.send(Message("lost", "", b""))
        await sender.send(MESSAGE)
        assert [[connection.is_open for connection in made] for made in (first, second)] == [[False], [True]]
