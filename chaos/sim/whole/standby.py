"""A standby that follows the cluster of a seed over a slow link that breaks, and is promoted.

The standby's host also loses power, and its processes are killed. A forced promotion happens at a random moment during
the cluster's faults. The link then stays cut, so the seed continues with the old primary. A planned promotion ends
the seed while a client is writing.
"""

import errno
import json
import math
from collections import defaultdict
from copy import replace
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, NoReturn
from urllib.parse import quote

import trio

from api.host.standby import promotion
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from chaos.sim.machine.network import NETWORK
from chaos.sim.machine.programs import boot
from chaos.sim.machine.scheduler import WORLD, Thread, replace_attributes
from chaos.sim.simulate_whole import FORCED_PROMOTION, PLANNED_PROMOTION
from chaos.sim.whole.cluster import Cluster
from chaos.sim.whole.kept_objects import BUCKET, DurableObjectsClient
from chaos.sim.whole.transcript import Transcript
from cluster.config import Config
from metaraft.rows.lmdb import DATA_FILE, LmdbReader
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.storage.database import Store
from metaraft.storage.inspect import read_database_identity, set_hash_to_bytes, verify_all_rows
from trilith._client.http import HttpClient
from trilith._client.listings import list_objects
from trilith._client.names import Name
from trilith._client.settings import ConnectionSettings

NAME = "second"
TIMEOUT_S = 150.0
_HOST_NUMBER = 9


class PromotedStateChecker:
    """Checks that each promoted state is one that a primary has had. Create it before the first cluster starts.

    `count` is the number of states that it has checked.
    """

    def __init__(self, transcript: Transcript) -> None:
        self.count = 0
        self._waiters: list[Thread] = []
        history = defaultdict[int, set[str]](set)  # the hashes of all rows, by log index
        execute, promote = Store._execute_entry, promotion.promote_replica

        def execute_and_record(store: Store, begun: Any, entry: Any) -> Any:
            results = execute(store, begun, entry)
            if store.directory.parent.name != "standby":
                store._write_changes()
                history[begun.applied].add(set_hash_to_bytes(begun.rows.set_hash).hex())
            return results

        def compare_and_promote(database: Path, config: Config, *others: Any) -> None:
            if database.exists():
                with open_snapshot(database / DATA_FILE) as txn:
                    is_replica = read_database_identity(LmdbReader(txn), database).cluster_id != config.cluster_id
                    found = verify_all_rows(txn)
                if is_replica and found.set_hash not in history[found.applied]:
                    transcript.finish_seed(f"standby: the primary never had the promoted state of {found.applied}")
                self.count += is_replica
                WORLD.wake_all(self._waiters)
            promote(database, config, *others)

        replace_attributes(Store, _execute_entry=execute_and_record)
        replace_attributes(promotion, promote_replica=compare_and_promote)

    def wait_for_promotion(self, earlier: int, timeout_s: float) -> None:
        """Wait until `count` exceeds `earlier`, which happens when a server begins to promote its database."""
        WORLD.wait_for(lambda: self.count > earlier, self._waiters, timeout_s)


class StandbySite:
    """The standby of a seed whose `choice` is a promotion. Create it before the cluster starts, because it records each
    state of the cluster."""

    def __init__(self, cluster: Cluster, kept: DurableObjectsClient, choice: str) -> None:
        self._cluster, self._kept, self._choice = cluster, kept, choice
        self._rng = Random(f"{cluster.seed} standby")
        self._removed = trio.Event()
        if choice:
            self._server = cluster.new_server(_HOST_NUMBER, self._rng.choice((1, 1, 2, 4)))
            self._states = PromotedStateChecker(cluster.transcript)

    async def start(self, services: trio.Nursery, seconds: float) -> None:
        if not self._choice:
            return
        body = json.dumps({"name": NAME, "urls": [one.endpoint for one in self._cluster.accesses()]}).encode()
        output = (await self._send("POST", "/standbys", self._cluster.access(operator=True), body)).body
        folders = [drive.folder for drive in self._server.drives]
        self._server.command = [
            "server",
            *folders,
            "--console-address=:9001",
            f"--standby={json.loads(output)['token']}",
        ]
        WORLD.start_thread(self._server.keep_server_command_running)
        await trio.sleep(self._rng.choice((0, 5, 5)))
        services.start_soon(self.force_promotion if self._choice == FORCED_PROMOTION else self.disturb, seconds)

    async def disturb(self, seconds: float) -> None:
        """Inject faults into the link and the standby for some time."""
        with trio.move_on_after(seconds):
            while True:
                self._set_link(self._rng.choice((0.001, 0.02, 0.02, 0.2, math.inf)))
                await trio.sleep(self._rng.uniform(0, 3))
                if (chance := self._rng.random()) < 0.1:
                    self._cut_power()
                elif chance < 0.25 and (processes := self._server.processes()):
                    self._cluster.transcript.record("is killed", victim := self._rng.choice(processes))
                    WORLD.terminate(victim)
                elif chance < 0.5:
                    for end in [*NETWORK.ends.values()]:
                        if end.host is self._server.host and end.peer and end.peer.host is not end.host:
                            end.fail(errno.ECONNRESET)
        self._set_link(0.02)

    async def force_promotion(self, seconds: float) -> None:
        """Promote the standby within `seconds`, or as soon as it has a state, and read all its objects."""
        await self.disturb(self._rng.uniform(0, seconds))
        while not any(any(drive.folder.glob("meta-1/standby/current")) for drive in self._server.drives):  # noqa: ASYNC110
            await trio.sleep(1)
        self._set_link(math.inf)
        await self._promote("--force")
        await self._read_all_objects()
        self._server.command = []
        self._server.cut_power()
        remove = partial(self._send, "DELETE", f"/standbys/{NAME}", self._cluster.access(operator=True))
        while (await remove()).status not in (204, 404):  # noqa: ASYNC110
            await trio.sleep(1)
        self._removed.set()

    async def wait_for_forced_promotion(self) -> None:
        if self._choice == FORCED_PROMOTION:
            await self._removed.wait()

    async def promote_as_planned(self) -> None:
        """Promote the standby while a client writes, and check that it has every acknowledged object."""
        if self._choice != PLANNED_PROMOTION:
            return

        async def write() -> None:
            for number in count():
                path, body = f"/{BUCKET}/handover-{number}", self._rng.randbytes(self._rng.choice((100, 5000)))
                if (await self._send("PUT", _rest_path(path), self._cluster.access(api=number), body)).status in (
                    200,
                    201,
                ):
                    self._kept.bodies[path] = body
                await trio.sleep(0.2)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await trio.sleep(self._rng.uniform(0, 2))
            async with trio.open_nursery() as faults:
                faults.start_soon(self.disturb, self._rng.choice((0, 5)))
                await self._promote()
            await self._promote()
            nursery.cancel_scope.cancel()
        if lost := self._kept.bodies.keys() - await self._read_all_objects():
            self._fail(f"the planned promotion has lost {min(lost)}")
        for access in self._cluster.accesses():
            if (await self._send("GET", "/buckets", access)).status == 200:
                self._fail("the replaced primary still serves reads")

    async def _promote(self, *options: str) -> None:
        """Repeat the command, as an operator would after a fault, until the server is the primary."""
        words, deadline = (
            ("standby", "promote", "--yes", *options, f"--dir={self._server.folder}"),
            WORLD.now + TIMEOUT_S,
        )
        output = b""
        if not self._states.count and self._rng.random() < 0.5:
            WORLD.start_thread(self._cut_power_during_promotion)
        while (await self._send("GET", "/minio/health/ready")).status != 200:
            if WORLD.now > deadline:
                self._fail(f"the promotion does not finish: {output.decode()[-400:]}")
            if self._server.host.is_on:
                _, output = await trio.to_thread.run_sync(self._server.run_command, *words)
            await trio.sleep(1)
        assert self._states.count

    async def _read_all_objects(self) -> set[str]:
        """Read every object of the promoted standby, write to each bucket, and return the objects' paths."""
        paths = set()
        for bucket in (one["name"] for one in json.loads((await self._send("GET", "/buckets")).body)["buckets"]):
            with HttpClient(self._access) as client:
                listed = await trio.to_thread.run_sync(list[Any], list_objects(client, Name(bucket, "")))
            for path in (f"/{bucket}/{one.key}" for one in listed):
                response = await self._send("GET", _rest_path(path))
                # An object may need a key that only its client has.
                if (
                    response.status not in (200, 400, 403)
                    or self._kept.bodies.get(path, response.body) != response.body
                ):
                    self._fail(f"GET {path} returned {response.status} {response.body[:300]!r}")
                paths.add(path)
            response = await self._send("PUT", _rest_path(f"/{bucket}/promoted"), body=self._rng.randbytes(5000))
            if response.status not in (200, 201):
                self._fail(f"a PUT to {bucket} returned {response.status} {response.body[:300]!r}")
        self._cluster.transcript.counts.update({"promotions": 1, "objects read after a promotion": len(paths)})
        return paths

    @property
    def _access(self) -> ConnectionSettings:
        return replace(self._cluster.access(), endpoint=f"http://{self._server.host.address}:9000")

    async def _send(
        self, method: str, path: str, access: ConnectionSettings | None = None, body: bytes = b""
    ) -> Response:
        connection = Connection(access or self._access, timeout_s=10)
        try:
            return await connection.request(method, path, body=body)
        except ConnectionFailed:
            return Response()
        finally:
            connection.close_nowait()

    def _set_link(self, delay_s: float) -> None:
        self._cluster.transcript.record(f"the standby's link has a delay of {delay_s} s")
        for one in self._cluster.servers:
            NETWORK.delays_s |= dict.fromkeys(((one.host, self._server.host), (self._server.host, one.host)), delay_s)

    def _cut_power_during_promotion(self) -> None:
        self._states.wait_for_promotion(0, math.inf)
        WORLD.sleep(0.2 * self._rng.random() ** 3)
        self._cut_power()

    def _cut_power(self) -> None:
        if self._server.host.is_on:
            self._cluster.transcript.record("the standby loses power")
            self._server.cut_power()
            boot(self._server.host)

    def _fail(self, text: str) -> NoReturn:
        self._cluster.transcript.finish_seed(f"standby: {text}")


def _rest_path(path: str) -> str:
    _, bucket, key = path.split("/", 2)
    return f"/buckets/{bucket}/objects/{quote(key)}"
