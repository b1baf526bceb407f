"""Clients that repeatedly store, copy and delete the same few contents, so that garbage collection deletes chunks while
new objects reference them again.

Each key belongs to one client, which therefore knows what a read must return. After a write with an unknown outcome,
the client abandons the key and uses a new key. At the end, all objects are deleted, and then no disk may store any of
the contents.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random

import trio

from chaos.combined.site import WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from chaos.load.load import sleep_until_next_tick
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.store.contents import Replica, list_replicas
from cluster.limits import CHUNK_BYTES
from trilith._client.names import Name
from trilith._client.paths import bucket_path, copy_headers, object_path

SIZES = (5_000,) * 8 + (65_536, 70_000) * 2 + (200_000, 200_000, 1_000_000, CHUNK_BYTES + 5_000)
"""The sizes of the object contents that all clients share. No content is stored inline in the metadata, and the largest
has two chunks."""

CLIENTS = 4
KEYS = 5
"""The number of keys of each client. It is small, so that most chunks are often unreferenced."""

COLLECTION_TIMEOUT_S = 300.0
"""The timeout for garbage collection at the end of a run. It is several times the cluster's garbage collection delay
(`horizon_s`)."""

_QUOTA = b'{"bytes_max": 1000000000000000}'
_BUCKET = "shared"
_PAUSE_S = 0.05
_MIX = {"put": 0.35, "copy": 0.1, "delete": 0.35, "get": 0.2}


@dataclass
class _ClientState:
    """The state of one client. `keys` maps each of its keys to the index of the expected content, or to None if the key
    has no object."""

    number: int
    rng: Random
    connection: Connection
    keys: dict[str, int | None] = field(default_factory=dict)
    created: int = 0

    def add_key(self) -> None:
        """Add a new key that has no object yet."""
        self.keys[f"{self.number}/{self.created:06d}"] = None
        self.created += 1


class SharedChunksWorkload:
    """Stores, copies and deletes objects that share their chunks, and verifies the reads and the garbage collection."""

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        seed = site.seed
        self._contents = [Random(f"{seed} content {n}").randbytes(size) for n, size in enumerate(SIZES)]
        self._owners = [
            _ClientState(number, Random(f"{seed} client {number}"), Connection(site.access(api=number % 2)))
            for number in range(CLIENTS)
        ]
        self._abandoned: set[str] = set()

    async def run(self, interval_s: float) -> None:
        """Create the bucket, and run all clients until cancelled. Each client starts at most one request per
        `interval_s`."""
        await _retry_until_success(self._try_request, self._owners[0].connection, "PUT", bucket_path(_BUCKET))
        # This quota is never reached. It is set so that the final consistency check verifies the quota's usage counter.
        await _retry_until_success(
            self._try_request, self._owners[0].connection, "PUT", f"{bucket_path(_BUCKET)}/quota", _QUOTA
        )
        async with trio.open_nursery() as nursery:
            for owner in self._owners:
                for _ in range(KEYS):
                    owner.add_key()
                nursery.start_soon(self._run_client, owner, interval_s)

    async def check(self) -> None:
        """Verify all objects, delete them, and wait until their chunks are gone. Records a violation for each
        problem."""
        async with trio.open_nursery() as nursery:
            for owner in self._owners:
                nursery.start_soon(self._verify_and_delete_objects, owner)
        left: list[Replica] = []
        with trio.move_on_after(COLLECTION_TIMEOUT_S):
            # Polls until garbage collection has deleted all replicas.
            while left := await trio.to_thread.run_sync(self._find_live_replicas):  # noqa: ASYNC110
                await trio.sleep(1)
            return
        self._site.record_violation(
            f"these replicas still exist {COLLECTION_TIMEOUT_S:.0f} s after all their objects were deleted: {left[:10]}"
        )

    async def _verify_and_delete_objects(self, owner: _ClientState) -> None:
        for key in owner.keys:
            await _retry_until_success(self._read_and_verify_object, owner, key)
        abandoned = {key for key in self._abandoned if key.startswith(f"{owner.number}/")}
        for key in abandoned | owner.keys.keys():
            await _retry_until_success(self._try_request, owner.connection, "DELETE", _object_path(key))
        owner.connection.close_nowait()

    async def _run_client(self, owner: _ClientState, interval_s: float) -> None:
        while True:
            await sleep_until_next_tick(interval_s)
            key = owner.rng.choice(list(owner.keys))
            match owner.rng.choices(list(_MIX), list(_MIX.values()))[0]:
                case "get":
                    await self._read_and_verify_object(owner, key)
                case "delete":
                    await self._write(owner, key, "DELETE", None)
                case "copy":
                    source = owner.rng.choice(list(owner.keys))
                    content = owner.keys[source]
                    if source != key and content is not None:
                        lines = copy_headers(Name(_BUCKET, source)).items()
                        headers = "".join(f"{name}: {text}\r\n" for name, text in lines)
                        await self._write(owner, key, "PUT", content, headers=headers)
                case _:
                    content = owner.rng.randrange(len(self._contents))
                    await self._write(owner, key, "PUT", content, body=self._contents[content])

    async def _write(
        self, owner: _ClientState, key: str, method: str, content: int | None, *, body: bytes = b"", headers: str = ""
    ) -> None:
        """PUT, copy or DELETE a key. If the outcome is unknown, abandon the key and add a new key."""
        response = None
        try:
            response = await self._send(owner.connection, method, key, body=body, headers=headers)
        finally:
            if response is None or b'"OutcomeUnknown"' in response.body:
                self._abandoned.add(key)
                del owner.keys[key]
                owner.add_key()
        if response is None or response.status in (503, 507):
            await trio.sleep(_PAUSE_S)
        elif response.status < 300:
            owner.keys[key] = content
        else:
            self._site.record_violation(f"{method} {_BUCKET}/{key}: {response.status} {response.body[:300]!r}")

    async def _read_and_verify_object(self, owner: _ClientState, key: str) -> bool:
        """Read a key, and record a violation if its content is not the expected one. Return whether the cluster served
        the request."""
        content = owner.keys[key]
        response = await self._send(owner.connection, "GET", key)
        if response is None or response.status in (503, 507):
            await trio.sleep(_PAUSE_S)
            return False
        found = response.body if response.status == 200 else None
        if found != (None if content is None else self._contents[content]) or response.status not in (200, 404):
            expected = "nothing" if content is None else f"content {content}"
            text = f"status {response.status} with {len(response.body)} bytes"
            self._site.record_violation(f"GET {_BUCKET}/{key} returned {text} instead of {expected}")
        return True

    async def _send(
        self, connection: Connection, method: str, key: str, *, body: bytes = b"", headers: str = ""
    ) -> Response | None:
        try:
            return await connection.request(method, _object_path(key), body=body, headers=headers)
        except ConnectionFailed:
            return None

    async def _try_request(self, connection: Connection, method: str, path: str, body: bytes = b"") -> bool:
        """Send a request, and return whether it succeeded or was unnecessary (404 or 409)."""
        try:
            return (await connection.request(method, path, body=body)).status in (200, 201, 204, 404, 409)
        except ConnectionFailed:
            return False

    def _find_live_replicas(self) -> list[Replica]:
        """Return the replicas of the shared contents that have not been deleted, on all disks."""
        names = {
            compute_id_and_hashes(memoryview(data)[start : start + CHUNK_BYTES])[0]
            for data in self._contents
            for start in range(0, len(data), CHUNK_BYTES)
        }
        disks = self._site.disks()
        return [one for disk in disks for one in list_replicas(disk) if one.state == "live" and one.name[1] in names]


async def _retry_until_success[*Arguments](
    attempt: Callable[[*Arguments], Awaitable[bool]], *arguments: *Arguments
) -> None:
    """Call `attempt` repeatedly until it returns True."""
    while not await attempt(*arguments):  # noqa: ASYNC110 - retries while the cluster has faults
        await trio.sleep(_PAUSE_S)


def _object_path(key: str) -> str:
    return object_path(Name(_BUCKET, key))
