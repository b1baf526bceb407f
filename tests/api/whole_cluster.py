"""A whole cluster in one trio run: metadata, chunk daemons, stewards and the API's apps, over real sockets.

The metadata is in memory (`tests.metaraft.memory_member`), unless a test asks for real members.
"""

import base64
import contextlib
import json
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import trio

from api.app import ApiComponents, build_api_process
from api.process import start_services
from api.steward.process import run_steward
from chunkd.server import ChunkServer
from cluster.config import ApiConfig, ChunkdConfig, Config, MemberConfig, MetricsConfig, S3Config, StewardConfig
from cluster.feature_level import LEVEL
from cluster.identity import Credentials, NodeIdentity, write_cluster_keys
from cluster.ldap import LdapConfig
from cluster.limits import Limits, Timings
from cluster.log import redirect_log_to_file
from cluster.oidc import OidcConfig
from cluster.sealing import ClusterKeys
from metaraft.protocol.queries.objects import GetObject
from metaraft.server.member import Member
from metaraft.storage.member_folder import create_member_files
from tests.chunkd.daemon import node_store
from tests.chunkd.sparse_disk import SparseDisk
from tests.http_response import HttpResponse
from tests.metaraft.memory_member import MemoryMember
from tests.polling import TIMEOUT_S, until
from tests.steady import skip_idle_time, skipping_idle_time

ACCESS, SECRET = "TESTACCESS", "test-secret-test-secret"
CLUSTER_KEY = bytes(range(32))
KEY = {"authorization": f"Bearer {ACCESS}:{SECRET}"}
BASIC = {"authorization": "Basic " + base64.b64encode(f"{ACCESS}:{SECRET}".encode()).decode()}

TIMINGS = {"reconnect_s": 0.1, "failed_login_s": 0.0, "metadata_deadline_s": 30.0}
"""A busy machine must not cause a 503: a test that waits for the deadline sets a shorter one."""


class WholeCluster:
    """The cluster. A call goes straight to the object app's ASGI interface."""

    def __init__(
        self, config: Config, apps: ApiComponents, nursery: trio.Nursery, memory: MemoryMember | None = None
    ) -> None:
        self.config = config
        self.apps = apps
        self._nursery = nursery
        self._memory = memory
        self._running: dict[str, trio.CancelScope] = {}
        self._ended: dict[str, trio.Event] = {}

    async def start(self, name: str) -> None:
        """Start a member, a chunk daemon or a steward."""
        await self._nursery.start(self._run, name)

    async def stop(self, name: str) -> None:
        """Stop one; its connections break."""
        self._running.pop(name).cancel()
        await self._ended[name].wait()

    async def _run(self, name: str, *, task_status: trio.TaskStatus[None]) -> None:
        node = self.config.node_named(name)
        me = NodeIdentity(self.config.cluster_id, name)
        self._ended[name] = trio.Event()
        with trio.CancelScope() as scope:
            self._running[name] = scope
            if isinstance(node, MemberConfig) and self._memory is not None:
                await self._memory.run(task_status=task_status)
            elif isinstance(node, MemberConfig):
                member = Member(self.config, node, me, random=Random(node.slot))
                with contextlib.closing(member):
                    async with trio.open_nursery() as nursery:
                        await nursery.start(member.run)
                        task_status.started()
            elif isinstance(node, ChunkdConfig):
                with node_store(self.config, node, SparseDisk()) as store:
                    async with trio.open_nursery() as nursery:
                        await nursery.start(ChunkServer(store, node, self.config, me).run)
                        task_status.started()
            elif isinstance(node, StewardConfig):
                async with trio.open_nursery() as nursery:
                    await nursery.start(run_steward, self.config, node, me)
                    task_status.started()
        self._ended[name].set()

    async def call(
        self,
        method: str,
        path: str,
        body: bytes | Iterable[bytes] | None = None,
        headers: dict[str, str] | None = None,
        *,
        key: dict[str, str] | None = KEY,
        app: Any = None,
    ) -> HttpResponse:
        """Send a request. A body in several pieces is sent without a length."""
        return await call_asgi(app or self.apps.object, method, path, body, {**(key or {}), **(headers or {})})

    async def put(self, path: str, body: bytes = b"", **headers: str) -> HttpResponse:
        """A PUT that must succeed."""
        answer = await self.call("PUT", path, body, {name.replace("_", "-"): value for name, value in headers.items()})
        assert answer.status in (200, 201), answer.body
        return answer

    async def get(self, path: str, **headers: str) -> HttpResponse:
        """A GET with some headers."""
        return await self.call("GET", path, headers={name.replace("_", "-"): value for name, value in headers.items()})

    async def done(self, method: str, path: str, document: object = None, **options: Any) -> Any:
        """A request with a JSON document that must succeed. Returns the response's document, if it has one."""
        answer = await self.call(method, path, None if document is None else json.dumps(document).encode(), **options)
        assert answer.status < 300, answer.body
        return answer.json if answer.body else None

    async def commit(self, command: Any) -> Any:
        return await self.apps.meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)

    async def read(self, query: Any) -> Any:
        return await self.apps.meta.read(query, deadline=trio.current_time() + TIMEOUT_S)

    def write_key(self, key: bytes = CLUSTER_KEY) -> None:
        """Write the file with the cluster key, which commands and stewards read."""
        write_cluster_keys(self.config.path(self.config.identity.cluster_key), ClusterKeys(key))

    async def wait_for_copies(self, key: str, copies: int) -> None:
        """Wait until each chunk of an object in the bucket `default` has `copies` replicas in the metadata."""
        await until(
            lambda: self.read(GetObject("default", key)),
            lambda found: all(len(holders) >= copies for holders in found.holders.values()),
        )


async def call_asgi(
    app: Any, method: str, target: str, body: bytes | Iterable[bytes] | None, headers: dict[str, str]
) -> HttpResponse:
    """One request through an ASGI interface."""
    raw_path, _, query = target.encode("latin-1").partition(b"?")
    sent = [(name.encode(), value.encode(errors="surrogateescape")) for name, value in headers.items()]
    pieces = [body or b""] if body is None or isinstance(body, bytes) else list(body)
    if isinstance(body, bytes):
        sent.append((b"content-length", b"%d" % len(body)))
    elif body is not None and "content-length" not in headers:
        sent.append((b"transfer-encoding", b"chunked"))
    scope = {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.4"},
        "http_version": "1.1",
        "method": method,
        "scheme": "http",
        "path": raw_path.decode("latin-1"),
        "raw_path": raw_path,
        "query_string": query,
        "root_path": "",
        "headers": sent if "host" in headers else [(b"host", b"test"), *sent],
        "client": ("127.0.0.1", 1),
        "server": ("127.0.0.1", 2),
        "state": {},
        "extensions": {},
    }
    events = [
        {"type": "http.request", "body": piece, "more_body": number < len(pieces) - 1}
        for number, piece in enumerate(pieces)
    ]
    status, got, found = 0, bytearray(), {}

    async def receive() -> Any:
        await trio.lowlevel.checkpoint()
        if not events:
            await trio.sleep_forever()
        return events.pop(0)

    async def send(message: Any) -> None:
        nonlocal status, found
        await trio.lowlevel.checkpoint()
        if message["type"] == "http.response.start":
            status = message["status"]
            found = {name.decode().lower(): value.decode() for name, value in message["headers"]}
        else:
            got.extend(message.get("body", b""))

    await app(scope, receive, send)
    return HttpResponse(status, found, bytes(got))


def make_config(
    root: Path,
    *,
    members: int = 1,
    chunkds: int = 3,
    stewards: int = 0,
    limits: Limits | None = None,
    level: int = LEVEL,
    s3: S3Config | None = None,
    metrics: MetricsConfig | None = None,
    apis: int = 1,
    **timings: float,
) -> Config:
    """The configuration of a cluster in a folder, with its sockets in `run`."""
    (root / "run").mkdir(mode=0o700)
    return Config(
        format=1,
        cluster_id="test-cluster",
        founding_level=level,
        member=tuple(
            MemberConfig(
                name=f"meta-{slot}",
                slot=slot,
                incarnation=f"{slot:032x}",
                listen=f"unix:{root}/run/m{slot}",
                directory=f"meta-{slot}",
            )
            for slot in range(1, members + 1)
        ),
        chunkd=tuple(
            ChunkdConfig(
                name=f"chunk-{number}",
                disk_id=f"{number:032x}",
                listen=f"unix:{root}/run/c{number}",
                directory=f"chunk-{number}",
                zone=f"z{number}",
            )
            for number in range(1, chunkds + 1)
        ),
        api=tuple(ApiConfig(name=f"api-{number}") for number in range(1, apis + 1)),
        s3=s3 or S3Config(),
        metrics=metrics or MetricsConfig(),
        steward=tuple(StewardConfig(name=f"steward-{number}") for number in range(1, stewards + 1)),
        limits=limits or Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, map_bytes=1 << 30),
        timings=Timings(**TIMINGS | timings),
        base=str(root),
    )


@asynccontextmanager
async def running_cluster(
    *,
    members: int = 0,
    chunkds: int = 3,
    stewards: int = 0,
    limits: Limits | None = None,
    ready: bool = True,
    level: int = LEVEL,
    s3: S3Config | None = None,
    metrics: MetricsConfig | None = None,
    apis: int = 1,
    restored: bool = False,
    oidc: tuple[OidcConfig, ...] = (),
    ldap: LdapConfig | None = None,
    cluster_id: str = "test-cluster",
    ambiguous_durations: tuple[tuple[str, str], ...] = (),
    **timings: float,
) -> AsyncIterator[WholeCluster]:
    """A cluster with the default bucket; sockets and data in a short temporary folder. `members` is the number of real
    members; with 0 the metadata is in memory, under the name `meta-1`. No steward is started, and only one API."""
    # `CliRunner` replaces `sys.stderr`, and would mix the cluster's log into a command's output.
    redirect_log_to_file(sys.stderr)
    root = Path(tempfile.mkdtemp(prefix="tl-"))
    config = make_config(
        root,
        members=members or 1,
        chunkds=chunkds,
        stewards=stewards,
        limits=limits,
        level=level,
        s3=s3,
        metrics=metrics,
        apis=apis,
        **timings,
    )
    config = msgspec.structs.replace(
        config, cluster_id=cluster_id, oidc=oidc, ldap=ldap or config.ldap, ambiguous_durations=ambiguous_durations
    )
    try:
        if members > 1:
            skip_idle_time()  # elections
        memory = None if members else MemoryMember(config, config.member[0])
        if restored:
            memory.restore()
        for member in config.member[:members]:
            create_member_files(config, member)
        apps = build_api_process(
            config, "api-1", NodeIdentity(config.cluster_id, "api-1"), Credentials(ACCESS, SECRET), CLUSTER_KEY
        )
        async with trio.open_nursery() as nursery:
            found = WholeCluster(config, apps, nursery, memory)
            for node in (
                *config.chunkd,
                *config.member,
            ):  # a member looks at the disks, which their first start formats
                await found.start(node.name)
            await start_services(nursery, apps, config, apps.nodes.me)
            if ready:
                with trio.fail_after(TIMEOUT_S), skipping_idle_time():
                    await apps.process.bucket_made.wait()
                    await until(  # a daemon that connects late is registered before its first status
                        lambda: all(one.registered and one.connected and one.status for one in apps.nodes.status())
                    )
            yield found
            nursery.cancel_scope.cancel()
    finally:
        with trio.CancelScope(shield=True):  # threads of cancelled tasks still write there
            await until(lambda: not trio.to_thread.current_default_thread_limiter().borrowed_tokens)
        shutil.rmtree(root)


def refused(answer: HttpResponse, status: int, code: str) -> dict[str, object]:
    """Check the status, the code and what every error must have; returns its JSON."""
    assert answer.status == status, (answer.status, answer.body)
    error: dict[str, object] = answer.json
    assert error["code"] == code == answer.headers["x-error-code"]
    assert len(str(error["message"])) > 10
    assert error["request_id"] == answer.headers["x-request-id"]
    return error


async def start_api(cluster: WholeCluster, name: str) -> ApiComponents:
    """Start an additional API of a cluster that was configured with `apis`. It ends with the cluster."""
    me = NodeIdentity(cluster.config.cluster_id, name)
    apps = build_api_process(cluster.config, name, me, Credentials(ACCESS, SECRET), CLUSTER_KEY)
    await start_services(cluster._nursery, apps, cluster.config, me)
    await apps.nodes.wait_for_first_status()
    return apps
