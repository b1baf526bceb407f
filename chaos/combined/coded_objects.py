"""Objects of a coded bucket, which a client keeps storing, reading in ranges and deleting. A read may fail while disks
have faults, but never gives wrong bytes. At the end all objects must be readable, and their fragments must agree."""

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
"""It needs all disks that a site has at first, so each fault of a disk makes the writer double fragments."""

PERMANENT = 10
CHANGING = 10
"""Objects that are stored before the first fault and stay, and objects of which each new one replaces the oldest."""

_PAUSE_S = 1.0


class CodedObjects:
    """The objects of one site. Each key is written once."""

    bucket = "coded"

    def __init__(self, site: ClientSite) -> None:
        self._site = site
        self._connection = Connection(site.access())
        self._random = Random(f"{site.seed} {self.bucket}")
        self._bodies: dict[str, bytes] = {}  # by the target, oldest first

    async def store(self) -> None:
        """Create the bucket, and store the objects that stay."""
        deadline = trio.current_time() + RECOVERED_S_MAX
        await self._site.meta.commit(CreateBucket(self.bucket, "root", SCHEME), deadline=deadline)
        for number in range(PERMANENT):
            await self._put(number)
        assert len(self._bodies) == PERMANENT, "the objects are stored before the first fault"

    async def run(self) -> None:
        """Store, read and delete until cancelled."""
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
        """Read all objects, and then all their fragments. Differences are violations."""
        self._connection.close_nowait()  # `run` was cancelled, perhaps within a request
        failure = "no coded object was read"
        with trio.move_on_after(RECOVERED_S_MAX):
            for target, body in self._bodies.items():
                failure = f"the coded object {target} is lost or wrong"
                while await self._read(target) != body:  # noqa: ASYNC110 - the cluster may still be recovering
                    await trio.sleep(_PAUSE_S)
            failure = "trilith check --read did not end"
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
            self._site.violation(f"bytes {first} to {last} of the coded object {target} are missing or wrong")

    async def _read(self, target: str) -> bytes | None:
        with suppress(ConnectionFailed):
            return (await self._connection.request("GET", target)).body
        return None
