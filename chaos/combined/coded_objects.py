"""A client that keeps storing, range-reading and deleting objects in an erasure-coded bucket during the faults.

A read may fail while disks have faults, but must never return wrong bytes. At the end, all objects must be readable,
and their fragments must be consistent.
"""

import itertools
from contextlib import suppress
from random import Random

import trio

from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import CODED_BYTES_MIN, ErasureCoded
from trilith._client.names import Name
from trilith._client.paths import object_path

SCHEME = ErasureCoded(2, 2)
"""The erasure coding of the bucket. It needs all four initial disks of the cluster, so during any disk fault the writer
must put two fragments on one disk."""

PERMANENT_OBJECTS = 10
ROTATING_OBJECTS = 10
"""`PERMANENT_OBJECTS` is the number of objects that are stored before the first fault and never deleted.
`ROTATING_OBJECTS` is the number of additional objects, where each new object replaces the oldest."""

_PAUSE_S = 1.0


class ErasureCodingWorkload:
    """Writes, reads and verifies the objects of an erasure-coded bucket. Each key is written only once."""

    bucket = "coded"

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        self._connection = Connection(site.access())
        self._random = Random(f"{site.seed} {self.bucket}")
        self._bodies: dict[str, bytes] = {}  # expected content by URL path, oldest object first

    async def store(self) -> None:
        """Create the bucket, and store the permanent objects."""
        deadline = trio.current_time() + RECOVERY_TIMEOUT_S
        await self._site.meta.commit(CreateBucket(self.bucket, "root", SCHEME), deadline=deadline)
        for number in range(PERMANENT_OBJECTS):
            await self._put(number)
        assert len(self._bodies) == PERMANENT_OBJECTS, (
            "all initial PUTs must succeed, because no fault has been injected yet"
        )

    async def run(self) -> None:
        """Store, read and delete erasure-coded objects until cancelled."""
        for number in itertools.count(PERMANENT_OBJECTS):
            with suppress(ConnectionFailed):
                await self._put(number)
            with suppress(ConnectionFailed):
                await self._check_random_range()
            for target in [*self._bodies][PERMANENT_OBJECTS:-ROTATING_OBJECTS]:
                del self._bodies[target]
                with suppress(ConnectionFailed):
                    await self._connection.request("DELETE", target)
            await trio.sleep(_PAUSE_S)

    async def check(self) -> None:
        """Verify the content of all objects, and then all their fragments. Records a violation for any difference."""
        self._connection.close_nowait()  # `run` may have been cancelled in the middle of a request
        failure = "no erasure-coded object could be read"
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            for target, body in self._bodies.items():
                failure = f"the erasure-coded object {target} is lost or has wrong content"
                while await self._read(target) != body:  # noqa: ASYNC110 - the cluster may still be recovering
                    await trio.sleep(_PAUSE_S)
            failure = "`trilith check --read` did not finish in time"
            code, output = await self._site.run_command("check", str(self._site.directory), "--read", self.bucket)
            failure = f"trilith check --read: {output.decode()}" if code else ""
        self._connection.close_nowait()
        if failure:
            self._site.record_violation(failure)

    def _generate_content(self, size: int) -> bytes:
        return self._random.randbytes(size)

    async def _put(self, number: int) -> None:
        target = object_path(Name(self.bucket, str(number)))
        body = self._generate_content(self._random.randrange(CODED_BYTES_MIN, 2 * CODED_BYTES_MIN))
        if (await self._connection.request("PUT", target, body=body)).status < 300:
            self._bodies[target] = body
            self._site.count(f"{self.bucket} writes")

    async def _check_random_range(self) -> None:
        target, body = self._random.choice([*self._bodies.items()])
        first, last = sorted(self._random.sample(range(len(body)), 2))
        response = await self._connection.request("GET", target, headers=f"Range: bytes={first}-{last}\r\n")
        if response.status == 404 or (response.status < 300 and response.body != body[first : last + 1]):
            self._site.record_violation(
                f"bytes {first} to {last} of the erasure-coded object {target} are missing or wrong"
            )

    async def _read(self, target: str) -> bytes | None:
        with suppress(ConnectionFailed):
            return (await self._connection.request("GET", target)).body
        return None
