"""A client whose objects are written once and kept. The other clients overwrite their keys, which would hide a lost
chunk.

The client also writes objects that it deletes immediately, so that packs need compaction.
"""

import itertools
import json
import os
from collections import defaultdict
from random import Random

import trio

from chaos.harness.http_client import Connection, ConnectionFailed, Response
from chaos.sim.whole.cluster import Cluster
from chunkd.protocol.chunk_format import compute_id_and_hashes
from chunkd.store.contents import Replica, list_replicas
from chunkd.store.pack_format import PACKED_BYTES_MAX
from metaraft.protocol.model import CODED_BYTES_MIN

BUCKET = "kept"

SIZES = (100, 5000, 5000, 5000, 5000, 20_000, 20_000, 70_000, PACKED_BYTES_MAX + 1)
"""The object sizes, which cover objects stored inline, in a pack, and in a separate file. No object has two chunks."""

GARBAGE_BYTES = 100_000

_BURST_PUTS = 9
_BURST_S = 2.0
"""The mean pause between bursts of concurrent puts. A chunk daemon syncs the puts of one burst in groups
(`chunkd.put_groups`)."""

_INLINE_BYTES = 4096
_LARGE_OBJECTS = 2


class DurableObjectsClient:
    """A client that writes objects which must never be lost, and checks them.

    `bodies` has the acknowledged objects by path, oldest first. `corrupted_replicas` has the replicas that a fault has
    corrupted.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.bodies: dict[str, bytes] = {}
        self._chunk_ids: dict[str, bytes] = {}
        self.corrupted_replicas: list[Replica] = []
        self._cluster = cluster
        self._deleted: dict[bytes, bytes] = {}  # bodies of deleted objects, by chunk id
        self._bodies_to_store_again: list[bytes] = []
        self._rng = Random(f"{cluster.seed} kept")

    async def run(self, interval_s: float) -> None:
        """Repeatedly write an object and read an earlier one, through random hosts, until cancelled."""
        for number in itertools.count():
            path, is_garbage = f"/{BUCKET}/{number}", not self._bodies_to_store_again and self._rng.random() < 0.4
            size = GARBAGE_BYTES if is_garbage else self._rng.choice(SIZES)
            body = self._bodies_to_store_again.pop() if self._bodies_to_store_again else self._rng.randbytes(size)
            is_stored = (await self._send("PUT", path, body)).status == 200
            if is_stored and not is_garbage:
                self.bodies[path] = body
            elif is_stored and (await self._send("DELETE", path)).status == 204:
                self._deleted[compute_id_and_hashes(body)[0]] = body
            if self.bodies and not is_garbage:
                await self._read_and_verify_object(self._rng.choice([*self.bodies]))
            await trio.sleep(self._rng.uniform(0, 2 * interval_s))

    async def write_object_bursts(self) -> None:
        """Repeatedly write a burst of concurrent objects through one host, each large enough for its own chunk file,
        until cancelled."""

        async def put(path: str, body: bytes, api: int) -> None:
            if (await self._send("PUT", path, body, api)).status == 200:
                self.bodies[path] = body

        for burst in itertools.count():
            api = self._rng.randrange(3)
            async with trio.open_nursery() as nursery:
                for number in range(_BURST_PUTS):
                    nursery.start_soon(put, f"/{BUCKET}/{burst}-{number}", self._rng.randbytes(max(SIZES)), api)
            await trio.sleep(self._rng.uniform(0, 2 * _BURST_S))

    @property
    def paths_by_chunk(self) -> dict[bytes, str]:
        """The paths of the acknowledged objects that are not stored inline, by the id of their only chunk."""
        for path in [path for path in self.bodies if path not in self._chunk_ids]:
            self._chunk_ids[path] = compute_id_and_hashes(self.bodies[path])[0]
        return {self._chunk_ids[path]: path for path, body in self.bodies.items() if len(body) > _INLINE_BYTES}

    async def store_large_objects(self) -> None:
        """Write objects that are large enough for erasure coding to the healthy cluster."""
        for number in range(_LARGE_OBJECTS):
            await self._store_in_healthy_cluster(f"/{BUCKET}/large-{number}", CODED_BYTES_MIN + number)

    async def store_final_object(self) -> None:
        """Write one more object to the healthy cluster, to check later that even the newest write survives a
        disaster."""
        await self._store_in_healthy_cluster(f"/{BUCKET}/last", 100)

    async def _store_in_healthy_cluster(self, path: str, size: int) -> None:
        body = self._rng.randbytes(size)
        if (response := await self._send("PUT", path, body)).status != 200:
            self._cluster.transcript.finish_seed(
                f"healing: PUT {path} returned {response.status} {response.body[:300]!r}"
            )
        self.bodies[path] = body

    def reuse_content_of_deleted_objects(self, chunk_ids: list[bytes]) -> None:
        """Make the next writes reuse the content of the deleted objects that had these chunks."""
        self._bodies_to_store_again += [self._deleted.pop(one) for one in chunk_ids if one in self._deleted]

    async def check(self) -> None:
        """Check that all objects can be read from the healthy cluster."""
        for path in self.bodies:
            if not await self._read_and_verify_object(path):
                self._cluster.transcript.finish_seed(f"durability: {path} cannot be read")

    async def read_copies(self) -> int:
        """Return the number of copies that the bucket keeps of a small object, or 1 if the server does not respond."""
        if (response := await self._send("GET", f"/buckets/{BUCKET}", s3=False)).status != 200:
            return 1
        bucket = json.loads(response.body)
        return int(bucket["coded"].partition("+")[2]) + 1 if bucket.get("coded") else int(bucket["copies"])

    def find_replica_problems(self, copies: int = 3) -> tuple[str, str]:
        """Inspect the replicas on all drives, and return two problem descriptions, each empty if there is no such
        problem.

        The first describes an object whose replicas are in fewer zones than `copies`.
        The second describes a replica that
        is corrupt, surplus or garbage.
        """
        wanted = {one: path for one, path in self.paths_by_chunk.items() if len(self.bodies[path]) < CODED_BYTES_MIN}
        zones, disks, unwanted = defaultdict[str, set[str]](set), self._cluster.disks(), ""
        for disk, replica in ((each, one) for each in disks for one in list_replicas(each) if one.state == "live"):
            if replica.name[1] in self._deleted:
                unwanted = f"{disk} still has the chunk {replica.name[1].hex()} of a deleted object"
            elif path := wanted.get(replica.name[1]):
                zones[path].add(disk.parents[len(self._cluster.servers) > 1].name)
            with replica.path.open("rb") as file:
                if compute_id_and_hashes(os.pread(file.fileno(), replica.length, replica.offset))[0] != replica.name[1]:
                    unwanted = f"the chunk {replica.name[1].hex()} is corrupt in {replica.path}"
        if lost := [path for path in wanted.values() if not zones[path]]:
            self._cluster.transcript.finish_seed(f"durability: no drive has a replica of {lost[0]}")
        if surplus := [path for path in wanted.values() if len(zones[path]) > 3]:
            unwanted = f"{surplus[0]} has a surplus replica"
        for chunk_id, path in wanted.items():
            lacking = min(3, copies, len(disks)) - len(zones[path])
            if lacking == 1 and any(
                _is_pack_record_unlisted(one) for one in self.corrupted_replicas if one.name[1] == chunk_id
            ):
                unwanted = f"a record of {path} has a corrupt header"
            elif lacking > 0:
                return f"{path} is only in {sorted(zones[path])}", unwanted
        return "", unwanted

    async def _read_and_verify_object(self, path: str) -> bool:
        response = await self._send("GET", path)
        if response.status not in (0, 503) and response.body != self.bodies[path]:
            self._cluster.transcript.finish_seed(
                f"durability: GET {path} returned {response.status} {response.body[:300]!r}"
            )
        return response.status == 200

    async def _send(
        self, method: str, path: str, body: bytes = b"", api: int | None = None, *, s3: bool = True
    ) -> Response:
        """Send an S3 or a REST request, and return the response. Its status is 0 if the connection failed."""
        access = self._cluster.access(api=self._rng.randrange(3) if api is None else api)
        connection = Connection(access, timeout_s=3, s3=s3)
        try:
            return await connection.request(method, path, body=body)
        except ConnectionFailed:
            return Response()
        finally:
            connection.close_nowait()


def _is_pack_record_unlisted(replica: Replica) -> bool:
    """Return whether a corrupted replica's record is still in its pack file but missing from the daemon's chunk
    listings. Like all bit rot, this is detected only by a scrub."""
    if not (replica.is_packed and replica.path.exists()):
        return False
    return all((one.path, one.start) != (replica.path, replica.start) for one in list_replicas(replica.path.parents[1]))
