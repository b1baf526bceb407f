"""Real Kafka, NATS and RabbitMQ on loopback. Each has a listener for the cluster with TLS and a password; Kafka and
NATS also require a client's certificate. `received` reads the topic, subject or queue `events`."""

import asyncio
import os
import shutil
import socket
import subprocess
import time
from pathlib import Path

import nats
import pika
import pytest
import trio
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from api.core.events.senders import KIND_BY_SCHEME, Destination, Message, load_sender_module
from api.runtime.outbound.tls import tls_context
from cluster.ports import free_loopback_ports
from tests.clients.environments import debian, jars, program
from tests.polling import block_until

USER, PASSWORD = "store", "p@ss/word:1"


def certificate(folder, name):
    """Make NAME.pem: a certificate for 127.0.0.1 that is its own CA, and its key. Returns the certificate."""
    line = ["req", "-x509", "-newkey", "rsa:2048", "-noenc", "-days", "2", "-subj", "/CN=store"]
    line += ["-addext", "subjectAltName=IP:127.0.0.1"]
    files = ["-keyout", folder / f"{name}.key", "-out", folder / f"{name}.crt"]
    subprocess.run([program("openssl"), *line, *files], check=True, capture_output=True)
    (folder / f"{name}.pem").write_text((folder / f"{name}.crt").read_text() + (folder / f"{name}.key").read_text())
    return (folder / f"{name}.crt").read_text()


def send(destination, *bodies):
    async def run():
        kind = load_sender_module(KIND_BY_SCHEME[destination.url.partition(":")[0]])
        kind.check(destination)
        async with kind.connect(destination) as sender:
            for body in bodies:
                await sender.send(Message(body.hex(), "bucket/kéy", body))

    trio.run(run)


class Server:
    def __init__(self, folder):
        self.folder, self.process = folder, None
        self.port, self.plain_port, self.third_port, self.fourth_port = free_loopback_ports(4)
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(folder)}
        self.ca = certificate(folder, "server")
        certificate(folder, "client")

    @property
    def destination(self):
        return Destination(self.url, USER, PASSWORD, self.ca, (self.folder / "client.pem").read_text())

    def __enter__(self):
        try:
            self.line = self.prepare()
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.kill()

    def spawn(self, line):
        with (self.folder / "log").open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            return subprocess.Popen(line, cwd=self.folder, env=self.variables, start_new_session=True, **streams)

    def start(self):
        self.process = self.spawn(self.line)

        def ready():
            assert self.process.poll() is None, (self.folder / "log").read_text()
            try:
                socket.create_connection(("127.0.0.1", self.port)).close()  # it may open after the plain port
                return self.declare() is None
            except Exception as error:  # noqa: BLE001
                time.sleep(0.5)
                return error

        block_until(ready, lambda seen: seen is True, timeout_s=240, logs=(self.folder / "log").read_text)

    def kill(self):
        if self.process is not None and self.process.poll() is None:
            os.killpg(self.process.pid, 9)
            self.process.wait()


class Nats(Server):
    @property
    def url(self):
        return f"natss://127.0.0.1:{self.port}/events"

    def prepare(self):
        (self.folder / "nats.conf").write_text(f"""
            listen: "127.0.0.1:{self.port}"
            jetstream {{ store_dir: "data" }}
            authorization {{ users: [
                {{ user: "{USER}", password: "{PASSWORD}", permissions: {{ publish: {{ deny: "events.denied" }} }} }}
            ] }}
            tls {{ cert_file: "server.crt", key_file: "server.key", ca_file: "client.crt", verify: true }}
        """)
        return [debian("nats-server", "/usr/sbin/nats-server"), "-c", "nats.conf"]

    def with_stream(self, use):
        async def run():
            signed = {
                "tls": tls_context(self.destination.ca, self.destination.certificate),
                "user": USER,
                "password": PASSWORD,
            }
            async with await nats.connect(f"127.0.0.1:{self.port}", allow_reconnect=False, **signed) as client:
                return await use(client.jetstream(timeout=60))

        return asyncio.run(run())

    def declare(self):
        self.with_stream(lambda stream: stream.add_stream(name="events", subjects=["events", "events.*"]))

    def received(self):
        async def read(stream):
            count = (await stream.stream_info("events")).state.messages
            return [(await stream.get_msg("events", number + 1)).data for number in range(count)]

        return self.with_stream(read)


class Kafka(Server):
    PARTITIONS = 3

    @property
    def url(self):
        return f"kafkas://127.0.0.1:{self.port}/events?sasl=SCRAM-SHA-512"

    @property
    def _plain(self):
        return {"bootstrap.servers": f"127.0.0.1:{self.plain_port}", "log_level": 0, "enable.metrics.push": False}

    def prepare(self):
        listeners = f"SASL_SSL://127.0.0.1:{self.port},PLAINTEXT://127.0.0.1:{self.plain_port}"
        scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
        (self.folder / "kafka.properties").write_text(f"""
            process.roles=broker,controller
            node.id=1
            controller.quorum.voters=1@127.0.0.1:{self.third_port}
            controller.listener.names=CONTROLLER
            listeners={listeners},CONTROLLER://127.0.0.1:{self.third_port}
            advertised.listeners={listeners}
            listener.security.protocol.map=SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
            log.dirs=data
            auto.create.topics.enable=false
            offsets.topic.replication.factor=1
            sasl.enabled.mechanisms=SCRAM-SHA-512
            listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={scram}
            listener.name.sasl_ssl.ssl.client.auth=required
            ssl.keystore.type=PEM
            ssl.keystore.location=server.pem
            ssl.truststore.type=PEM
            ssl.truststore.location=client.crt
        """)
        self.variables["LC_ALL"] = "C.UTF-8"
        java = [program("java"), "-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp", f"{jars('kafka')}/*"]
        user = f'SCRAM-SHA-512=[name={USER},password="{PASSWORD}"]'
        formatting = ["format", "-t", "A" * 21 + "g", "-c", "kafka.properties", "--add-scram", user]
        assert self.spawn([*java, "kafka.tools.StorageTool", *formatting]).wait() == 0, (
            self.folder / "log"
        ).read_text()
        return [*java, "kafka.Kafka", "kafka.properties"]

    def declare(self):
        admin = AdminClient(self._plain)
        if "events" not in admin.list_topics(timeout=5).topics:
            admin.create_topics([NewTopic("events", self.PARTITIONS)])["events"].result()

    def received(self):
        consumer, bodies = Consumer({**self._plain, "group.id": "test", "enable.auto.commit": False}), []
        try:
            for number in range(self.PARTITIONS):
                _, end = consumer.get_watermark_offsets(partition := TopicPartition("events", number, 0), timeout=60)
                consumer.assign([partition])
                bodies += [message.value() for message in consumer.consume(end, timeout=60)] if end else []
        finally:
            consumer.close()
        return bodies


class RabbitMq(Server):
    mapper = None

    @property
    def url(self):
        return f"amqps://127.0.0.1:{self.port}?queue=events"

    def prepare(self):
        if not shutil.which("rabbitmq-server"):
            pytest.skip("needs rabbitmq-server on PATH; conda-forge has it")
        (self.folder / "rabbitmq.conf").write_text(f"""
            listeners.tcp.1 = 127.0.0.1:{self.plain_port}
            listeners.ssl.1 = 127.0.0.1:{self.port}
            ssl_options.certfile = {self.folder}/server.crt
            ssl_options.keyfile = {self.folder}/server.key
            default_user = {USER}
            default_pass = {PASSWORD}
        """)
        self._bodies = []
        (self.folder / "plugins").write_text("[].")
        self.variables |= {
            "LC_ALL": "C.UTF-8",
            "ERL_EPMD_PORT": str(self.third_port),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_DIST_PORT": str(self.fourth_port),
            "RABBITMQ_NODENAME": "test@localhost",
            "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "plugins"),
            "RABBITMQ_MNESIA_BASE": str(self.folder / "data"),
            "RABBITMQ_LOG_BASE": str(self.folder),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        }
        self.mapper = self.spawn(["epmd"])  # otherwise the server starts one that outlives it
        return ["rabbitmq-server"]

    def __exit__(self, *_):
        self.kill()
        if self.mapper is not None:
            self.mapper.kill()
            self.mapper.wait()

    def control(self, *words):
        """The output of rabbitmqctl."""
        line = [Path(shutil.which("rabbitmq-server")).resolve().with_name("rabbitmqctl"), "--silent", *words]
        variables = self.variables | {"RABBITMQ_CTL_ERL_ARGS": self.variables["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"]}
        variables["PATH"] += f":{Path(shutil.which('erl')).resolve().parent}"  # for escript
        return subprocess.run(line, env=variables, check=True, capture_output=True, text=True).stdout

    def connect(self):
        credentials = pika.PlainCredentials(USER, PASSWORD)
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.plain_port, "/", credentials))

    def declare(self):
        with self.connect() as connection:
            channel = connection.channel()
            channel.queue_declare("events", durable=True, arguments={"x-queue-type": "quorum"})
            channel.queue_bind("events", "amq.topic", "store.*")

    def received(self):
        with self.connect() as connection:
            channel = connection.channel()
            while body := channel.basic_get("events", auto_ack=True)[2]:
                self._bodies.append(body)
        return list(self._bodies)
