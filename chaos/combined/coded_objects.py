"""A client that keeps storing, range-reading and deleting objects in an erasure-coded bucket during the faults.

A read may fail while disks have faults, but must never return wrong bytes. At the end, all objects must be readable,
and their fragments must be consistent.
"""

import itertools
from contextlib import suppress
from random import Random

import trio

from api.client.names import Name
from api.client.paths import object_path
from chaos.combined.checks import RECOVERED_S_MAX
from chaos.combined.site import ClientSite
from chaos.harness.http_client import Connection, ConnectionFailed
from metaraft.protocol.commands.buckets import CreateBucket
from metaraft.protocol.model import CODED_BYTES_MIN, Coded

SCHEME = Coded(2, 2)
"""The erasure coding of the bucket. It needs all four initial disks of the cluster, so during any disk fault the writer
must put two fragments on one disk."""

PERMANENT = 10
CHANGING = 10
"""`PERMANENT` is the number of objects that are stored before the first fault and never deleted. `CHANGING` is the
number of additional objects, where each new object replaces the oldest."""

_PAUSE_S = 1.0


class CodedObjects:
    """Writes, reads and verifies the objects of an erasure-coded bucket. Each key is written only once."""

    bucket = "coded"

    def __init__(self, site: ClientSite) -> None:
        self._site = site
        self._connection = Connection(site.access())
        self._random = Random(f"{site.seed} {self.bucket}")
        self._bodies: dict[str, bytes] = {}  # expected content by URL path, oldest object first

    async def store(self) -> None:
        """Create the bucket, and store the permanent objects."""
        deadline = trio.current_time() + RECOVERED_S_MAX
        await self._site.meta.commit(CreateBucket(self.bucket, "root", SCHEME), deadline=deadline)
        for number in range(PERMANENT):
            await self._put(number)
        assert len(self._bodies) == PERMANENT, "all initial PUTs must succeed, because no fault has been injected yet"

    async def run(self) -> None:
        """Store, read and delete objects until cancelled."""
        for number in itertools.count(PERMANENT):
            with suppress(ConnectionFailed):
                await self._put(number)
            with suppress(ConnectionFailed):
                await self._read_range()
            for target in [*self._bodies][PERMANENT:-CHANGING]:
                del self._bodies[target]
                with suppress(ConnectionFailed):
                    await self._connection.request("DELETE", target)
            await trio.sleep(_PAUSE_S)

    async def check(self) -> None:
        """Verify the content of all objects, and then all their fragments. Records a violation for any difference."""
        self._connection.close_nowait()  # `run` may have been cancelled in the middle of a request
        failure = "no erasure-coded object could be read"
        with trio.move_on_after(RECOVERED_S_MAX):
            for target, body in self._bodies.items():
                failure = f"the erasure-coded object {target} is lost or has wrong content"
                while await self._read(target) != body:  # noqa: ASYNC110 - the cluster may still be recovering
                    await trio.sleep(_PAUSE_S)
            failure = "`trilith check --read` did not finish in time"
            code, output = await self._site.run_command("check", str(self._site.directory), "--read", self.bucket)
            failure = f"trilith check --read: {output.decode()}" if code else ""
        self._connection.close_nowait()
        if failure:
            self._site.violation(failure)

    def _content(self, size: int) -> bytes:
        return self._random.randbytes(size)

    async def _put(self, number: int) -> None:
        target = object_path(Name(self.bucket, str(number)))
        body = self._content(self._random.randrange(CODED_BYTES_MIN, 2 * CODED_BYTES_MIN))
        if (await self._connection.request("PUT", target, body=body)).status < 300:
            self._bodies[target] = body
            self._site.count(f"{self.bucket} writes")

    async def _read_range(self) -> None:
        target, body = self._random.choice([*self._bodies.items()])
        first, last = sorted(self._random.sample(range(len(body)), 2))
        response = await self._connection.request("GET", target, headers=f"Range: bytes={first}-{last}\r\n")
        if response.status == 404 or (response.status < 300 and response.body != body[first : last + 1]):
            self._site.violation(f"bytes {first} to {last} of the erasure-coded object {target} are missing or wrong")

    async def _read(self, target: str) -> bytes | None:
        with suppress(ConnectionFailed):
            return (await self._connection.request("GET", target)).body
        return None
