"""Real Redis, and NATS without JetStream, as the targets of MinIO's variables."""

import base64
import json
import socket
import subprocess
from binascii import crc_hqx
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from api.core.events.senders import Destination
from api.operator.minio.config.targets import targets_from_variables
from api.operator.minio.config.variables import MinioVariables
from cluster.errors import Unavailable
from tests.api.core.events.notifications.site import configuration, rule, running_site
from tests.clients.brokers.servers import PASSWORD, USER, Nats, Server, send
from tests.clients.environments import debian, program
from tests.polling import until

pytestmark = pytest.mark.clients


class Redis(Server):
    @property
    def url(self):
        return f"rediss://127.0.0.1:{self.port}/3?list=events"

    def prepare(self):
        words = f"""--bind 127.0.0.1 --port {self.plain_port} --requirepass {PASSWORD} --tls-port {self.port}
            --user {USER} on >{PASSWORD} ~events +@all
            --tls-cert-file server.crt --tls-key-file server.key --tls-ca-cert-file client.crt"""
        return [debian("redis-server", "/usr/bin/redis-server"), *words.split()]

    def declare(self):
        self.ask("PING")

    def ask(self, words):
        line = [program("redis-cli"), "-p", str(self.plain_port), "--json", *words.split()]
        return json.loads(subprocess.check_output(line, env={"REDISCLI_AUTH": PASSWORD}))


@pytest.fixture
def redis(tmp_path):
    with Redis(tmp_path) as server:
        yield server


def test_redis_takes_messages_in_order_and_its_refusals_are_named(redis):
    send(redis.destination, b'{"a":1}', b'{"a":2}')
    for change, reason in (
        ({"secret": "wrong"}, "WRONGPASS"),
        ({"user": "", "secret": ""}, "NOAUTH"),
        ({"ca": ""}, "certificate verify failed"),
        ({"url": redis.url.replace("list", "hash")}, "WRONGTYPE"),
        ({"url": f"{redis.url}2"}, "NOPERM"),
    ):
        with pytest.raises(Unavailable, match=reason):
            send(replace(redis.destination, **change), b"{}")
    assert redis.ask("-n 3 LRANGE events 0 -1") == ['{"a":1}', '{"a":2}']


async def test_both_formats_get_their_events_after_an_outage(redis):
    given = {"REDIS_FORMAT_LOG": "access", "WEBHOOK_ENABLE_LOG": "on"}
    given["WEBHOOK_ENDPOINT_LOG"] = f"http://127.0.0.1:{redis.third_port}"
    rules = ""
    for name in ("LOG", "ALL"):
        fields = {"ENABLE": "on", "ADDRESS": f"127.0.0.1:{redis.plain_port}", "KEY": f"{name}&#", "PASSWORD": PASSWORD}
        given |= {f"REDIS_{field}_{name}": value for field, value in fields.items()}
        rules += rule(f"arn:minio:sqs::{name}:redis", "s3:ObjectCreated:* s3:ObjectRemoved:*")
    targets = targets_from_variables(MinioVariables({f"MINIO_NOTIFY_{name}": value for name, value in given.items()}))
    async with running_site() as site:
        for name, to in targets.items():
            await site.trilith(
                "target", "add", name, to["url"], "--format", "minio", TRILITH_TARGET_SECRET=to["secret"]
            )
        assert (await site.s3("PUT", "/default?notification", configuration(rules))).status == 200
        redis.kill()
        for method, key in (("PUT", "gone"), ("DELETE", "gone"), ("PUT", "a/b%20c")):
            await site.s3(method, f"/default/{key}")
        redis.start()
        for name in ("LOG-redis", "ALL"):
            await site.trilith("target", "test", name)

        async def stored():
            return redis.ask("LLEN LOG&#"), redis.ask("HKEYS ALL&#")

        await until(stored, lambda found: found == (3, ["default/a/b c"]))
    [entry] = json.loads(redis.ask("LINDEX LOG&# 0"))
    assert (entry["Event"][0]["eventName"], [*entry]) == ("s3:ObjectCreated:Put", ["Event", "EventTime"])
    [record] = json.loads(redis.ask("HGETALL ALL&#")["default/a/b c"])["Records"]
    assert record["s3"]["object"]["key"] == "a%2Fb+c"


class PlainNats(Nats):
    def prepare(self):
        line, file = super().prepare(), self.folder / "nats.conf"
        file.write_text(file.read_text().replace("jetstream {", "#").replace("tls {", "#"))
        return line

    def declare(self): ...


def test_a_subscriber_of_nats_gets_each_message_once_and_a_refusal_is_named(tmp_path):
    with PlainNats(tmp_path) as nats, socket.create_connection(("127.0.0.1", nats.port), 60) as reader:

        def received():
            reader.sendall(b"PING\r\n")
            return [line.strip() for line in iter(lines.readline, b"PONG\r\n") if line.startswith(b"[")]

        to = replace(nats.destination, url=f"nats://127.0.0.1:{nats.port}/events?jetstream=off")
        with reader.makefile("rb") as lines:
            reader.sendall(f"CONNECT {json.dumps({'user': USER, 'pass': PASSWORD})}\r\nSUB events 1\r\n".encode())
            received()
            send(to, b"[1]", b"[2]")
            assert received() == [b"[1]", b"[2]"]
        with pytest.raises(Unavailable, match="permissions violation"):
            send(replace(to, url=to.url.replace("events", "events.denied")), b"[3]")


def test_nats_accepts_a_file_of_credentials(tmp_path):
    def text(raw):
        return base64.b32encode(raw + crc_hqx(raw, 0).to_bytes(2, "little")).decode().rstrip("=")

    def token(kind, by, **limits):
        claims = {"iss": names[by], "sub": names[kind], "nats": {"type": kind, "version": 2, **limits}}
        parts = [json.dumps(one).encode() for one in ({"typ": "JWT", "alg": "ed25519-nkey"}, claims)]
        signed = b".".join(base64.urlsafe_b64encode(one).rstrip(b"=") for one in parts)
        return (signed + b"." + base64.urlsafe_b64encode(keys[by].sign(signed)).rstrip(b"=")).decode()

    prefixes, unlimited = {"operator": b"\x70", "account": b"\0", "user": b"\xa0"}, {"subs": -1, "payload": -1}
    keys = {kind: Ed25519PrivateKey.from_private_bytes(prefix * 32) for kind, prefix in prefixes.items()}
    names = {kind: text(prefixes[kind] + key.public_key().public_bytes_raw()) for kind, key in keys.items()}

    class WithOperator(PlainNats):
        def prepare(self):
            line, account = super().prepare(), token("account", "operator", limits=unlimited | {"conn": -1})
            (tmp_path / "nats.conf").write_text(f"""listen: "127.0.0.1:{self.port}"
                operator: {token("operator", "operator")}
                resolver: MEMORY
                resolver_preload: {{ {names["account"]}: {account} }}""")
            return line

    start = f"-----BEGIN NATS USER JWT-----\n{token('user', 'account', **unlimited)}\n-----BEGIN USER NKEY SEED-----\n"
    with WithOperator(tmp_path) as nats:
        url = f"nats://127.0.0.1:{nats.port}/events?jetstream=off"
        send(Destination(url, secret=start + text(b"\x95\0" + prefixes["user"] * 32)), b"[1]")
        with pytest.raises(Unavailable, match=r"(?i)authorization"):
            send(Destination(url, secret=start + text(b"\x95\0" + bytes(32))), b"[1]")
