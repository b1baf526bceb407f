"""Objects that are stored before the first fault and never changed.

At the end, all of them must be readable, and their replicas must be spread evenly over the disks, whichever disks were
added, drained, removed or replaced in the meantime.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from itertools import batched
from random import Random

import trio

from api.core.data.space import disks_in_use
from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import ClusterUnderTest
from chaos.harness.http_client import Connection, ConnectionFailed
from chunkd.protocol.chunk_format import compute_id_and_hashes
from metaraft.protocol.model import Replicated
from metaraft.protocol.queries.chunks import GetHolders
from trilith._client.names import Name
from trilith._client.paths import bucket_path, object_path

OBJECTS = 1500
"""The number of objects that are stored before the faults and never changed. It is large enough that chance alone does
not change a disk's share of the replicas by 10 %, which would be 4.7 standard deviations with five disks."""

OBJECT_BYTES = 5000
"""The size of each permanent object. It is too large to be stored inline (`limits.inline_bytes`)."""

COPIES = 3
"""The default number of replicas of each chunk in a new bucket."""

SHARE_ERROR_MAX = 0.1
"""The largest allowed relative difference between a disk's number of replicas and the mean."""

type KeyRequest = Callable[[Connection, str], Awaitable[bool]]
"""A function that sends the request for one key, and returns whether it succeeded."""

_BUCKET = "permanent"
_CLIENTS = 16
_STORE_TIMEOUT_S = 600.0
"""The timeout for storing all objects. No fault is injected during that time, but the machine may be busy."""

_READ_TIMEOUT_S = 120.0
_RETRY_S = 0.5
_POLL_S = 2.0


class PermanentObjects:
    """Stores single-chunk objects before the faults, and verifies their content and their distribution afterwards."""

    def __init__(self, site: ClusterUnderTest) -> None:
        self._site = site
        rng = Random(site.harness.run.seed)
        self._bodies = {f"{number:05d}": rng.randbytes(OBJECT_BYTES) for number in range(OBJECTS)}

    async def store(self) -> None:
        """Create the bucket, and store all objects."""
        connection = Connection(self._site.roles.access())
        response = await connection.request("PUT", bucket_path(_BUCKET))
        connection.close_nowait()
        assert response.status < 300, response.body

        async def put(connection: Connection, key: str) -> bool:
            response = await connection.request("PUT", object_path(Name(_BUCKET, key)), body=self._bodies[key])
            return response.status < 300

        failed = await self._request_all_keys(put, _STORE_TIMEOUT_S)
        assert not failed, f"{len(failed)} objects could not be stored before the first fault"

    async def check(self) -> None:
        """Verify all objects, and check that their replicas are spread evenly over the disks. Records a violation
        otherwise."""

        async def get(connection: Connection, key: str) -> bool:
            response = await connection.request("GET", object_path(Name(_BUCKET, key)))
            return response.status == 200 and response.body == self._bodies[key]

        if wrong := await self._request_all_keys(get, _READ_TIMEOUT_S):
            self._site.record_violation(f"{len(wrong)} of {OBJECTS} unchanged objects are lost or wrong: {wrong[:5]}")
            return
        shares: Mapping[str, int] = {}
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            # Polls while the steward rebalances the replicas.
            while not is_evenly_distributed(shares := await self._count_replicas_by_disk()):  # noqa: ASYNC110
                await trio.sleep(_POLL_S)
            return
        self._site.record_violation(
            f"after {RECOVERY_TIMEOUT_S:.0f} s the replicas are still not spread evenly over the disks: {shares}"
        )

    async def _request_all_keys(self, request: KeyRequest, seconds: float) -> list[str]:
        """Send a request for each object, with retries for up to `seconds`. Return the keys whose request never
        succeeded."""
        left = dict.fromkeys(self._bodies)

        async def client(keys: tuple[str, ...]) -> None:
            connection = Connection(self._site.roles.access())
            for key in keys:
                try:
                    if await request(connection, key):
                        del left[key]
                        continue
                except ConnectionFailed:
                    pass
                await trio.sleep(_RETRY_S)
            connection.close_nowait()

        with trio.move_on_after(seconds):
            while left:
                async with trio.open_nursery() as nursery:
                    for keys in batched(tuple(left), -(-len(left) // _CLIENTS), strict=False):
                        nursery.start_soon(client, keys)
        return list(left)

    async def _count_replicas_by_disk(self) -> dict[str, int]:
        """Return how many of these objects' replicas each disk in use stores according to the metadata, by the name of
        its daemon."""
        ids = [compute_id_and_hashes(body)[0] for body in self._bodies.values()]
        shares: Counter[bytes] = Counter()
        for some in batched(ids, 1000, strict=False):
            query = GetHolders(Replicated(COPIES), some)
            found = await self._site.meta.read(query, deadline=trio.current_time() + _READ_TIMEOUT_S)
            shares.update(disk_id for chunk in found.chunks.values() for disk_id in chunk.holders)
        space = await self._site.nodes.space.read(since=trio.current_time())
        return {disk.node: shares[disk.disk_id] for disk in disks_in_use(space)}


def is_evenly_distributed(shares: Mapping[str, int]) -> bool:
    """Return whether the disks together store all replicas, and no disk differs from the mean by more than
    `SHARE_ERROR_MAX`."""
    mean = OBJECTS * COPIES / len(shares)
    return sum(shares.values()) == OBJECTS * COPIES and all(
        abs(share - mean) <= SHARE_ERROR_MAX * mean for share in shares.values()
    )
