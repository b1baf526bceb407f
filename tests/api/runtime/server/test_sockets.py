"""Where the API listens: loopback, or another address by an explicit word; TLS speaks HTTP/1.1 only."""

import json
import math
import socket
import ssl
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from api.core.access.principal import common_condition_keys
from api.runtime.http.messages import Response
from api.runtime.server import connection, kept_ports
from api.runtime.server.connection_limits import Connections, tls_context
from api.runtime.server.port import ObjectPort
from api.runtime.server.request_log import request_ids
from api.runtime.server.server import serve
from api.runtime.server.sockets import Listener, bind, socket_address_of
from cluster.config import ApiConfig
from cluster.errors import Refused
from cluster.identity import make_ca, make_node_certificate
from cluster.limits import Limits
from cluster.ports import parse_listen_address, refuse_insecure_listen
from tests.api.runtime.server.local_server import echo, in_json
from tests.polling import until
from tests.steady import skip_idle_time


@pytest.mark.parametrize("listen", ["127.0.0.1:0", "127.9.9.9:9000", "[::1]:9000", "localhost:9000"])
def test_loopback_needs_no_word(listen: str) -> None:
    refuse_insecure_listen(ApiConfig(name="a"), listen)


@pytest.mark.parametrize("listen", ["0.0.0.0:9000", "[::]:9000", "192.0.2.1:9000", "example.org:9000"])
def test_another_address_needs_tls_or_an_explicit_word(listen: str) -> None:
    with pytest.raises(Refused, match="insecure_listen"):
        refuse_insecure_listen(ApiConfig(name="a"), listen)
    refuse_insecure_listen(ApiConfig(name="a", insecure_listen=True), listen)
    refuse_insecure_listen(ApiConfig(name="a", tls_cert="c", tls_key="k"), listen)


@pytest.mark.parametrize("listen", ["", "9000", ":9000", "127.0.0.1", "127.0.0.1:x", "127.0.0.1:70000"])
def test_a_listen_address_that_is_none_is_refused(listen: str) -> None:
    with pytest.raises(Refused, match="HOST:PORT"):
        parse_listen_address(listen)


def test_processes_share_a_port_only_when_they_say_so() -> None:
    with bind("127.0.0.1:0", shared=True) as one:
        listen = socket_address_of(one)
        with bind(listen, shared=True) as other:
            assert socket_address_of(other) == listen
        with pytest.raises(Refused, match="cannot listen"):
            bind(listen, shared=False)


async def test_tls_serves_and_offers_no_http2(tmp_path: Path) -> None:
    make_ca(tmp_path, "c")
    make_node_certificate(tmp_path, "api-1")
    server = tls_context(str(tmp_path / "api-1.pem"), str(tmp_path / "api-1.key"))
    client = ssl.create_default_context(cafile=str(tmp_path / "ca.pem"))
    client.set_alpn_protocols(["h2", "http/1.1"])
    ids = request_ids()
    limits = Limits()
    facts = {}

    async def answer_with_facts(request):
        facts.update(common_condition_keys(request, 0))
        return await echo(request)

    app = ObjectPort(answer_with_facts, in_json, limits, ids, deadline_s=5)
    stopping = trio.Event()

    async with trio.open_nursery() as nursery:
        bound = bind("127.0.0.1:0", shared=False)
        listener = Listener(bound, server)
        connections = Connections(limits, in_json)
        start = partial(serve, "own", app, [listener], connections, ids, stopping=stopping, graceful_s=1)
        await nursery.start(start)
        plain = await trio.open_tcp_stream("127.0.0.1", bound.getsockname()[1])
        stream = trio.SSLStream(plain, client, server_hostname="api-1", https_compatible=True)
        async with stream:
            body = bytes(3_000_000)
            request = b"PUT /objects/a HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(
                body
            )
            await stream.send_all(request + body)
            answer = b""
            while piece := await stream.receive_some(65536):
                answer += piece
            assert stream.selected_alpn_protocol() == "http/1.1"
        assert answer.startswith(b"HTTP/1.1 200 ")
        assert answer.endswith(b"/objects/a 3000000")
        assert (facts["aws:securetransport"], facts["s3:tlsversion"]) == ("true", "1.3")
        stopping.set()


async def test_connections_that_wait_when_the_server_stops_are_served() -> None:
    """As when several processes share a port: the kernel has given these clients to this one."""
    skip_idle_time()
    ids, limits, stopping = request_ids(), Limits(), trio.Event()
    app = ObjectPort(echo, in_json, limits, ids, deadline_s=5)
    with bind("127.0.0.1:0", shared=True) as bound:
        clients = [socket.create_connection(bound.getsockname()) for _ in range(20)]
        for client in clients[:10]:
            client.sendall(b"GET /objects/a HTTP/1.1\r\nHost: x\r\n\r\n")
        listener = Listener(bound)
        connections = Connections(limits, in_json)
        async with trio.open_nursery() as nursery:
            stopping.set()
            start = partial(serve, "own", app, [listener], connections, ids, stopping=stopping)
            await nursery.start(partial(start, graceful_s=5))
            for client in clients[10:]:  # they have connected, and begin only now
                client.sendall(b"GET /objects/a HTTP/1.1\r\nHost: x\r\n\r\n")
        for client in clients:
            with client:
                assert client.recv(1000).startswith(b"HTTP/1.1 200 ")


def test_connections_that_wait_are_accepted_in_batches() -> None:
    with bind("127.0.0.1:0", shared=False) as bound, ExitStack() as clients:
        for _ in range(10):
            clients.enter_context(socket.create_connection(bound.getsockname()))
        batches = [
            [clients.enter_context(one) for one, _ in Listener(bound).accept_pending_connections(8)] for _ in range(3)
        ]
    assert [*map(len, batches)] == [8, 2, 0]


@pytest.mark.parametrize(("places", "batch"), [(512, 10), (8, 4)])
async def test_requests_that_arrive_together_are_handled_as_a_batch_within_half_of_the_places(
    monkeypatch, places, batch
) -> None:
    monkeypatch.setattr(connection, "_BUSY_GAP_S", math.inf)
    ids, limits, stopping, in_flight = request_ids(), Limits(requests_in_flight_max=places), trio.Event(), []

    async def handle(_request):
        in_flight.append(app.in_flight)
        return Response(200, ())

    app, connections = ObjectPort(handle, in_json, limits, ids, deadline_s=5), Connections(limits, in_json)
    with bind("127.0.0.1:0", shared=False) as bound, ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(bound.getsockname())) for _ in range(10)]
        async with trio.open_nursery() as nursery:
            start = partial(serve, "own", app, [Listener(bound)], connections, ids, stopping=stopping, graceful_s=5)
            await nursery.start(start)
            await until(lambda: len(connections.open) == len(clients))
            for client in clients:
                client.sendall(b"GET /a HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            await until(lambda: not connections.open)
            stopping.set()
        assert all(client.recv(1000).startswith(b"HTTP/1.1 200 ") for client in clients)
    assert 1 < max(in_flight) <= batch + 1


def test_a_port_that_was_kept_for_a_restart_refuses_connections_if_the_new_settings_lack_it(monkeypatch):
    kept = socket.create_server(("127.0.0.1", 0))
    address = kept.getsockname()
    monkeypatch.setenv("TRILITH_KEPT_PORTS", json.dumps({f"127.0.0.1:{address[1]}": kept.detach()}))
    socket.create_connection(address).close()
    kept_ports.close_unused_inherited_sockets()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address)
