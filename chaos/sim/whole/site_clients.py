"""The sites of the scenario `chaos.sim.whole.two_sites`, and the clients that check what these sites respond."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Any, NoReturn, override

import trio

from api.operator.standby.lag import LagMeter
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from chaos.load.dialects import S3Dialect
from chaos.load.load import ClientLoad
from chaos.load.verdict import find_violations
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD, replace_attributes
from chaos.sim.whole.cluster import RESTART_S, ROOT_KEY, Cluster, Server
from metaraft.storage.database import Store
from trilith._client.settings import ConnectionSettings

INTERVAL_S = 0.5
"""The time between two operations of a client."""

_LOAD_BUCKET, _BUCKET = "load", "kept"
_ROUNDING_S = 0.001
_READ_S_MAX = 40.0
_TIMEOUT_S = 5.0


@dataclass
class Site:
    """The hosts of one site. After `stop`, it has only its first host."""

    name: str
    servers: list[Server]

    @property
    def server(self) -> Server:
        return self.servers[0]

    def accesses(self, port: int = 9000) -> list[ConnectionSettings]:
        return [ConnectionSettings(f"http://{one.host.address}:{port}", *ROOT_KEY) for one in self.servers]

    def start(self, *options: str) -> None:
        """Run `trilith server` on all drives, and restart it whenever it exits."""
        folders = [drive.folder for drive in self.server.drives]
        self.server.command = ["server", *folders, "--console-address=:9001", *options]
        WORLD.start_thread(self.server.keep_server_command_running)

    async def stop(self) -> None:
        for server in self.servers:
            server.command = []
        self.cut_power()
        del self.servers[1:]
        await trio.sleep(RESTART_S + 0.1)
        self.boot()

    def cut_power(self) -> None:
        for server in (one for one in self.servers if one.host.is_on):
            server.cut_power()

    def boot(self) -> None:
        for server in self.servers:
            boot(server.host)

    async def run(self, *words: object, has_dir: bool = True) -> tuple[int, str]:
        """Run `trilith WORDS` on the first host, and return its exit code and output."""
        options = [f"--dir={self.server.folder}"] * has_dir
        code, output = await trio.to_thread.run_sync(self.server.run_command, *[*words, *options])
        return code, output.decode()

    async def serves(self) -> bool:
        return (await _send(self.accesses()[0], "GET", "/buckets", s3=False)).status == 200

    async def status(self) -> dict[str, Any]:
        """Return the status of the first host, which is empty if the host does not respond."""
        return await self.read_operator_api("/status")

    async def read_operator_api(self, path: str) -> dict[str, Any]:
        response = await _send(self.accesses(9001)[0], "GET", path, s3=False)
        return json.loads(response.body) if response.status == 200 else {}


@dataclass
class _Written:
    """An acknowledged object. `after_index` was the last entry of the primary's log before its request."""

    body: bytes
    after_index: int
    acknowledged_s: float
    may_be_deleted: bool = False


class _ShortTimeoutDialect(S3Dialect):
    """Gives up a request soon, because one of the sites is often off."""

    @override
    def new_connection(self, access: ConnectionSettings) -> Connection:
        return Connection(access, timeout_s=_TIMEOUT_S, s3=True)


class SiteClients:
    """Three clients: a load on both sites, a writer of objects that must stay, and a reader of the standby's lag.

    A reported lag is a claim that the standby has all earlier writes. It is compared with the standby's log index at
    once, and with its objects after a forced promotion.
    """

    def __init__(self, cluster: Cluster, primary: Site, standby: Site) -> None:
        self._cluster, self._primary, self._sites = cluster, primary, (primary, standby)
        self._rng, self._numbers = Random(f"{cluster.seed} site clients"), count()
        self._load = self._new_load()
        self._objects: dict[str, _Written] = {}
        self._claimed_s = 0.0  # the standby has all writes that were acknowledged before this time
        self._inherited_s = 0.0  # earlier writes are not in the log of the current primary
        self._loss_s: float | None = None  # a forced promotion may have lost the writes after this time
        self._may_lack_content = False
        self._primary_index = self._standby_index = 0
        self._watch_indexes()

    def _new_load(self) -> ClientLoad:
        accesses = [one for site in self._sites for one in site.accesses()]
        seed, dialect = self._rng.getrandbits(32), _ShortTimeoutDialect
        return ClientLoad(*accesses, clients=3, keys=2, seed=seed, bucket=_LOAD_BUCKET, large=False, dialect=dialect)

    def _watch_indexes(self) -> None:
        execute, record = Store._execute_entry, LagMeter.record_entry

        def execute_and_record(store: Store, begun: Any, entry: Any) -> Any:
            if any(one.host is WORLD.process.host for one in self._primary.servers):
                self._primary_index = entry.index
            return execute(store, begun, entry)

        def record_standby_entry(meter: LagMeter, index: int, date_ms: int) -> None:
            self._standby_index = index
            record(meter, index, date_ms)

        replace_attributes(Store, _execute_entry=execute_and_record)
        replace_attributes(LagMeter, record_entry=record_standby_entry)

    async def create_buckets(self) -> None:
        for bucket in (_LOAD_BUCKET, _BUCKET):
            response = await _send(self._primary.accesses()[0], "PUT", f"/{bucket}")
            assert response.status == 200, response.body
        await self.store_object()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the clients during a block."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._load.run, INTERVAL_S)
            nursery.start_soon(self._write_objects)
            nursery.start_soon(self._check_lag_claims)
            yield
            nursery.cancel_scope.cancel()

    def switch_primary(self, primary: Site) -> None:
        self._primary, self._primary_index, self._inherited_s = primary, 0, WORLD.now

    def forget_lag_claims(self) -> None:
        """Forget what the standby has had, because it starts again from an empty or older state."""
        self._claimed_s, self._inherited_s = 0.0, WORLD.now

    def accept_loss(self, *, may_lack_content: bool) -> None:
        """Begin a new history, and let the next `check_objects` accept what a forced promotion may lose."""
        self._loss_s, self._may_lack_content, self._load = self._claimed_s, may_lack_content, self._new_load()

    def check_history(self) -> None:
        if violations := find_violations(self._load):
            self._cluster.transcript.finish_seed(f"linearizability: {violations[0][:1500]}")
        self._cluster.transcript.counts["checked histories of both sites"] += 1

    async def store_object(self) -> None:
        path, body = f"/{_BUCKET}/{next(self._numbers)}", self._rng.randbytes(self._rng.choice((100, 5000, 20_000)))
        headers, index = "x-amz-server-side-encryption: AES256\r\n" * (self._rng.random() < 0.5), self._primary_index
        if (await _send(self._rng.choice(self._primary.accesses()), "PUT", path, body, headers)).status == 200:
            self._objects[path] = _Written(body, index, WORLD.now)
            self._cluster.count("acknowledged writes")

    async def _write_objects(self) -> None:
        while True:
            await self.store_object()
            if self._objects and self._rng.random() < 0.3:
                self._objects[path := self._rng.choice([*self._objects])].may_be_deleted = True
                await _send(self._primary.accesses()[0], "DELETE", path)
            await trio.sleep(self._rng.uniform(0, 4 * INTERVAL_S))

    async def _check_lag_claims(self) -> None:
        while True:
            began, (standby,) = WORLD.now, (one for one in self._sites if one is not self._primary)
            for facts in (await standby.read_operator_api("/standbys")).get("standbys", ()):
                if facts["primary"] and facts["lag_s"] is not None:
                    self._check_lag_claim(began - facts["lag_s"] - _ROUNDING_S)
            await trio.sleep(self._rng.uniform(0, 4 * INTERVAL_S))

    def _check_lag_claim(self, complete_s: float) -> None:
        if complete_s < self._inherited_s:
            return
        self._claimed_s = max(self._claimed_s, complete_s)
        self._cluster.count("checked lags")
        for path, one in self._objects.items():
            if self._inherited_s < one.acknowledged_s < complete_s and self._standby_index <= one.after_index:
                self._fail(f"the lag says that the standby has the write of {path} at {one.acknowledged_s:.3f} s")

    async def check_objects(self) -> None:
        """Read all objects at the primary, and forget those that are gone."""
        for path, one in [*self._objects.items()]:
            may_be_gone = one.may_be_deleted or (self._loss_s is not None and one.acknowledged_s >= self._loss_s)
            may_fail, until = one.may_be_deleted and self._may_lack_content, WORLD.now + _READ_S_MAX
            while (response := await _send(self._primary.accesses()[0], "GET", path)).status in (0, 500, 503):
                if may_fail or WORLD.now > until:
                    break
                await trio.sleep(1)
            if (response.status == 404 and may_be_gone) or (response.status != 200 and may_fail):
                del self._objects[path]
            elif response.body != one.body:
                self._fail(f"GET {path} returned {response.status} {response.body[:300]!r}")
            self._cluster.count("objects read after a promotion or a disaster")
        self._loss_s, self._may_lack_content = None, False

    def _fail(self, text: str) -> NoReturn:
        self._cluster.transcript.finish_seed(f"standby: {text}")


async def _send(
    access: ConnectionSettings, method: str, path: str, body: bytes = b"", headers: str = "", *, s3: bool = True
) -> Response:
    """Send a request, and return the response. Its status is 0 if the connection has failed."""
    connection = Connection(access, timeout_s=_TIMEOUT_S, s3=s3)
    try:
        return await connection.request(method, path, body=body, headers=headers)
    except ConnectionFailed:
        return Response()
    finally:
        connection.close_nowait()
