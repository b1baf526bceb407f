"""A client that writes objects and follows the bucket's change feed throughout the run.

The feed must contain each acknowledged write exactly once and in order, and no write that was not sent. Replaying the
feed must yield the bucket's final objects.
"""

import hashlib
import itertools
from collections import Counter
from contextlib import suppress
from random import Random

import msgspec
import trio

from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import APIS, WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from trilith._client.names import Name
from trilith._client.paths import bucket_path, object_path
from trilith._protocol.schema import ChangeEntry, ChangePage

KEYS = 20

_BUCKET = "watched"
_PAUSE_S = 0.2


class ChangeFeedWorkload:
    """Writes objects, reads the bucket's change feed, and verifies the feed. Each write has unique content, so its ETag
    identifies it."""

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        self._random = Random(site.seed)
        self._writing = Connection(site.access())
        self._watching = [Connection(site.access(api=number)) for number in range(APIS)]
        self._sent: set[str] = set()
        self._acknowledged: list[str] = []
        self._changes: list[ChangeEntry] = []
        self._cursor = "start"

    async def create_bucket_with_feed(self) -> None:
        """Create the bucket and enable its change feed."""
        for path, body in (("", b""), ("/feed", b'{"feed": true}')):
            response = await self._writing.request("PUT", bucket_path(_BUCKET) + path, body=body)
            assert response.status < 300, response.body

    async def run(self) -> None:
        """Write objects and read the change feed until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write)
            while True:
                await self._read_page(wait_s=2)

    async def check(self) -> None:
        """Read the rest of the change feed, and compare it with the writes and the bucket's objects. Records a
        violation on a difference."""
        stored: dict[str, str] = {}
        with trio.move_on_after(RECOVERY_TIMEOUT_S) as waited:
            while await self._read_page(wait_s=0) is not False:
                pass
            for key in map(str, range(KEYS)):
                # Retries until the cluster responds.
                while (found := await self._send(self._writing, "HEAD", _object_path(key))).status not in (200, 404):  # noqa: ASYNC110
                    await trio.sleep(_PAUSE_S)
                stored |= {key: found.headers["etag"].strip('"')} if found.status == 200 else {}
        for connection in (self._writing, *self._watching):
            connection.close_nowait()
        fault = "cannot be read" if waited.cancelled_caught else self._find_feed_problem(stored)
        if fault is not None:
            self._site.record_violation(f"the change feed of the bucket {_BUCKET} {fault}")

    def _find_feed_problem(self, stored: dict[str, str]) -> str | None:
        written = [change.etag for change in self._changes if change.kind == "put"]
        acknowledged = set(self._acknowledged)
        if wrong := [etag for etag, count in Counter(written).items() if count > 1 or etag not in self._sent]:
            return f"contains a write with the ETag {wrong[0]} that is a duplicate or was never sent"
        if [etag for etag in written if etag in acknowledged] != self._acknowledged:
            return (
                f"is missing {len(acknowledged - set(written))} acknowledged writes, "
                "or has the writes in the wrong order"
            )
        last = {change.key: change for change in self._changes}
        expected = {key: change.etag for key, change in last.items() if change.kind == "put"}
        return None if expected == stored else f"results in the objects {expected}, but the bucket contains {stored}"

    async def _write(self) -> None:
        for number in itertools.count():
            await trio.sleep(_PAUSE_S * self._random.random())
            path, body = _object_path(str(self._random.randrange(KEYS))), b"%d" % number
            if self._random.random() < 0.2:
                await self._send(self._writing, "DELETE", path)
                continue
            etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
            self._sent.add(etag)
            if (await self._send(self._writing, "PUT", path, body)).status in (200, 201):
                self._acknowledged.append(etag)

    async def _read_page(self, wait_s: int) -> bool | None:
        """Read the next page of the change feed from a random API process.

        Returns whether the feed has more entries, or None if the request failed.
        """
        path = f"{bucket_path(_BUCKET)}/changes?since={self._cursor}&wait={wait_s}"
        response = await self._send(self._random.choice(self._watching), "GET", path)
        if response.status != 200:
            await trio.sleep(_PAUSE_S)
            return None
        page = msgspec.json.decode(response.body, type=ChangePage)
        self._changes += page.changes
        self._cursor = page.cursor
        return page.more

    async def _send(self, connection: Connection, method: str, path: str, body: bytes = b"") -> Response:
        """Send a request and return the response. If the connection fails, the response has status 0."""
        with suppress(ConnectionFailed):
            return await connection.request(method, path, body=body)
        return Response()


def _object_path(key: str) -> str:
    return object_path(Name(_BUCKET, key))
