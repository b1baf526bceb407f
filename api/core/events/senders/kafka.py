"""Sends messages to a Kafka topic. All in-sync replicas acknowledge each message, and its key selects the partition."""

import asyncio
import logging
import re
import ssl
import threading
from contextlib import AbstractAsyncContextManager
from functools import partial

from confluent_kafka import KafkaError, Producer

from api.core.events.senders import Destination, Message, Sender
from api.core.events.senders.broker import (
    BrokerError,
    BrokerUrl,
    invalid_url_error,
    open_threaded_sender,
    parse_url,
    set_future_result_if_pending,
)
from cluster.errors import Refused
from cluster.limits import BROKER_WAIT_S
from cluster.outside_proxy import additional_ca_files
from cluster.outside_tls import outbound_tls_context
from cluster.ports import format_listen_address

_URL_FORMAT = "kafka://HOST[:PORT][,HOST...]/TOPIC[?sasl=SCRAM-SHA-512], or kafkas://... for TLS"
_TOPIC = re.compile(r"[A-Za-z0-9._-]{1,249}")
_MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
# Mutes the library's log; errors are reported through the target's status.
_MUTED_LOGGER = logging.Logger("kafka", logging.CRITICAL + 1)


def connect(destination: Destination) -> AbstractAsyncContextManager[Sender]:
    return open_threaded_sender(lambda: _Connection(destination))


def check(destination: Destination) -> BrokerUrl:
    url = parse_url(destination.url, form=_URL_FORMAT, port=9092, options=["sasl"])
    if not _TOPIC.fullmatch(url.path):
        raise invalid_url_error(
            "it must specify a topic that consists of letters, digits, dots, underscores and hyphens", _URL_FORMAT
        )
    if url.options.get("sasl", "PLAIN").upper() not in _MECHANISMS:
        raise invalid_url_error(f"the option sasl must be one of {', '.join(_MECHANISMS)}", _URL_FORMAT)
    if (destination.user or destination.secret or url.options) and not (destination.user and destination.secret):
        raise Refused("InvalidArgument", "signing in to Kafka needs both a user and a password")
    return url


def _producer_settings(destination: Destination, url: BrokerUrl) -> dict[str, str | int | bool]:
    tls = destination.url.startswith("kafkas:")
    settings: dict[str, str | int | bool] = {
        "bootstrap.servers": ",".join(format_listen_address(*server) for server in url.servers),
        "client.id": "trilith",
        "security.protocol": ("sasl_" if destination.user else "") + ("ssl" if tls else "plaintext"),
        "enable.idempotence": True,  # implies acks=all, and preserves the order across retries
        "partitioner": "murmur2_random",  # same partitioner as Kafka's own client, so all producers agree
        "linger.ms": 1,
        # This timeout is shorter than the overall timeout `BROKER_WAIT_S`, because the overall timeout cannot report
        # why a message failed.
        "message.timeout.ms": int(BROKER_WAIT_S * 800),
        "enable.metrics.push": False,
    }
    if destination.user:
        mechanism = url.options.get("sasl", "PLAIN").upper()
        settings |= {
            "sasl.mechanism": mechanism,
            "sasl.username": destination.user,
            "sasl.password": destination.secret,
        }
    if tls:
        trusted = outbound_tls_context().get_ca_certs(binary_form=True) if additional_ca_files() else ()
        ca = destination.ca or "".join(map(ssl.DER_cert_to_PEM_cert, trusted))
        settings |= {"ssl.ca.pem": ca} if ca else {"ssl.ca.location": "probe"}
        if destination.certificate:
            settings |= {"ssl.certificate.pem": destination.certificate, "ssl.key.pem": destination.certificate}
    return settings


class _Connection:
    """A Kafka producer, which connects and reconnects automatically. A dedicated thread runs its callbacks."""

    def __init__(self, destination: Destination) -> None:
        url = check(destination)
        self._topic = url.path
        self._loop = asyncio.get_running_loop()
        self._last_error = ""
        self.is_open = True
        self._producer = Producer(
            {**_producer_settings(destination, url), "error_cb": self._on_error, "logger": _MUTED_LOGGER}
        )
        self._poller = threading.Thread(target=self._poll, name="kafka", daemon=True)

    async def open(self) -> None:
        self._poller.start()

    def _poll(self) -> None:
        try:
            while self.is_open:
                self._producer.poll(0.25)
        finally:
            self.is_open = False
            self._producer.purge()
            self._producer.flush(0)

    def _on_error(self, error: KafkaError) -> None:
        if error.code() != KafkaError._ALL_BROKERS_DOWN:  # this generic error would hide the real cause
            self._last_error = error.str()
        if error.fatal():
            self.is_open = False

    async def publish(self, message: Message) -> None:
        report: asyncio.Future[KafkaError | None] = self._loop.create_future()
        self._producer.produce(
            self._topic,
            message.body,
            message.key.encode(),
            headers={"id": message.id},
            on_delivery=partial(self._on_delivery, report),
        )
        if error := await report:
            cause = self._last_error if error.code() == KafkaError._MSG_TIMED_OUT else ""
            raise BrokerError(f"Kafka did not accept a message for the topic {self._topic}: {cause or error.str()}")
        self._last_error = ""

    def _on_delivery(self, report: asyncio.Future[KafkaError | None], error: KafkaError | None, _: object) -> None:
        if not report.done():
            self._loop.call_soon_threadsafe(set_future_result_if_pending, report, error)

    async def close(self) -> None:
        self.is_open = False
        await asyncio.to_thread(self._poller.join)
