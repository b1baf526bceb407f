"""An edge in front of a whole cluster in one trio run, over real sockets."""

import json
import socket
from contextlib import asynccontextmanager, suppress
from functools import partial

import h11
import trio

from api.edge.cache.store import CacheStore
from api.edge.server.process import EdgeSettings, run_edge
from api.protocols.origin.token import EdgeToken, hash_secret, new_edge_secret
from api.runtime.server.exchanges import asgi_send
from api.runtime.server.server import serve
from api.runtime.server.sockets import Listener, bind
from cluster.limits import MIB
from cluster.ports import free_loopback_ports
from metaraft.protocol.commands.edges import AddEdge
from tests.api.whole_cluster import KEY
from tests.http_response import HttpResponse
from tests.polling import TIMEOUT_S


class ByAsgi:
    """Lets the server of the object port serve an ASGI application."""

    def __init__(self, app):
        self._app = app

    async def serve(self, exchange):
        async def receive():
            if (data := await exchange.receive(float("inf"))) is None:
                return {"type": "http.disconnect"}
            return {"type": "http.request", "body": data, "more_body": not exchange.body_read}

        await self._app(exchange.scope, receive, asgi_send(exchange))


class OriginHost:
    """A socket at which the cluster's object port is served. The ASGI `app` may replace its application."""

    def __init__(self, cluster, nursery, tls=None, app=None):
        self._apps, self._nursery, self._tls = cluster.apps, nursery, tls
        self._app = cluster.apps.object if app is None else ByAsgi(app)
        # The kernel gives it to nobody while the host is killed.
        self.address = f"127.0.0.1:{free_loopback_ports(1)[0]}"

    @property
    def url(self):
        return f"{'https' if self._tls else 'http'}://{self.address}"

    async def start(self):
        await self._nursery.start(self._run)
        return self

    async def kill(self):
        """Close the socket and all connections at once."""
        self._scope.cancel()
        await self._ended.wait()

    async def _run(self, task_status):
        self._ended, apps = trio.Event(), self._apps
        with trio.CancelScope() as self._scope, bind(self.address, shared=False) as bound:
            listener = Listener(bound, self._tls)
            start = partial(serve, "own", self._app, [listener], apps.connections, apps.ids)
            await start(stopping=trio.Event(), graceful_s=0, task_status=task_status)
        self._ended.set()


class RunningEdge:
    """`call` is that of `WholeCluster`, so the clients of other tests can use an edge instead of a cluster."""

    def __init__(self, parts, settings, hosts, trust=None):
        self.upstream, self.cache, self.forwarder = parts.upstream, parts.cache, parts.forwarder
        self.parts, self.settings, self.hosts, self.token = parts, settings, hosts, settings.token
        self.counters, self.store = parts.cache.counters, settings.store
        self.port = settings.port.getsockname()[1]
        self._trust = trust

    async def connect(self, source="127.0.0.1", port=None):
        stream = await trio.open_tcp_stream("127.0.0.1", port or self.port, local_address=source)
        if self._trust is None or port:
            return stream
        return trio.SSLStream(stream, self._trust, server_hostname="127.0.0.1", https_compatible=True)

    async def call(self, method, path, body=None, headers=None, *, key=KEY, source="127.0.0.1", port=None):
        """Send a request on a new connection. A body in several pieces is sent without a length."""
        stream = await self.connect(source, port)
        try:
            return await exchange(stream, method, path, body, {"host": "test", **(key or {}), **(headers or {})})
        finally:
            await trio.aclose_forcefully(stream)

    async def get(self, path, **headers):
        return await self.call("GET", path, headers={name.replace("_", "-"): value for name, value in headers.items()})


async def exchange(stream, method, path, body, headers):
    """One request. A body that is cut short raises h11.RemoteProtocolError."""
    client = h11.Connection(h11.CLIENT)
    if isinstance(body, bytes):
        headers, body = {"content-length": str(len(body)), **headers}, [body]
    elif body is not None:
        headers = {"transfer-encoding": "chunked", **headers}
    fields = [(name, value.encode()) for name, value in headers.items()]
    events = [h11.Request(method=method, target=path, headers=fields), *(h11.Data(data=piece) for piece in body or ())]
    with suppress(trio.BrokenResourceError):  # the server may refuse before it has the whole body
        for event in (*events, h11.EndOfMessage()):
            await stream.send_all(client.send(event))
    pieces = []
    while not isinstance(event := client.next_event(), h11.EndOfMessage):
        if event is h11.NEED_DATA:
            client.receive_data(await stream.receive_some(MIB))
        elif isinstance(event, h11.Response):
            status, fields = event.status_code, {name.decode(): value.decode() for name, value in event.headers}
        elif isinstance(event, h11.Data):
            pieces.append(event.data)
    return HttpResponse(status, fields, b"".join(pieces))


async def allow_everybody(cluster, condition):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::default/*"}
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Condition": condition}]}
    assert (await cluster.call("PUT", "/buckets/default/policy", json.dumps(policy).encode())).status < 300


async def add_edge(cluster, name):
    """Register an edge, and return its secret."""
    secret = new_edge_secret()
    await cluster.apps.meta.commit(AddEdge(name, hash_secret(secret)), deadline=trio.current_time() + TIMEOUT_S)
    return secret


@asynccontextmanager
async def running_edge(
    cluster,
    folder,
    *,
    name="near",
    secret=None,
    size=256 * MIB,
    hosts=1,
    more_origins=(),
    origin_app=None,
    origin_tls=None,
    certificates="",
    trust=None,
    token=None,
    **settings,
):
    """An edge with its cache in `folder`. `trust` is its clients' TLS.

    Without a `secret` or a `token` it is registered first.
    """
    secret = token.secret if token else secret or await add_edge(cluster, name)
    async with trio.open_nursery() as nursery:
        started = [await OriginHost(cluster, nursery, origin_tls, origin_app).start() for _ in range(hosts)]
        token = token or EdgeToken(name, secret, (*(host.url for host in started), *more_origins), certificates)
        with bind("127.0.0.1:0", shared=False) as port:
            chosen = EdgeSettings(token, CacheStore(folder, size), port, **settings)
            async with trio.open_nursery() as running:
                yield RunningEdge(await running.start(run_edge, chosen, trio.Event()), chosen, started, trust)
                running.cancel_scope.cancel()
        nursery.cancel_scope.cancel()


def silent_socket():
    """A socket whose kernel accepts connections that nothing serves, as that of a frozen process."""
    return socket.create_server(("127.0.0.1", 0))
