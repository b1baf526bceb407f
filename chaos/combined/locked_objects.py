"""A client that keeps trying to delete objects under a default COMPLIANCE retention, with the retention bypass.

All objects must survive, whatever happens to leaders and clocks.
"""

import itertools
from contextlib import suppress
from random import Random

import trio

from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed
from trilith._client.names import Name
from trilith._client.paths import bucket_path, object_path

OBJECTS = 20
OBJECT_BYTES = 5000
"""The size of each locked object. It is too large to be stored inline (`limits.inline_bytes`)."""

_BUCKET = "locked"
_SETTINGS = {
    "": b"",
    "/versioning": b'{"versioning": "enabled"}',
    "/lock": b'{"default": {"mode": "COMPLIANCE", "days": 30}}',
}
_PAUSE_S = 0.5


class ObjectLockWorkload:
    """Stores object versions under object lock, tries to delete them, and verifies that they survive."""

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        self._connection = Connection(site.access())
        self._bodies: dict[str, bytes] = {}  # maps the URL of each locked object version to its expected content

    async def store(self) -> None:
        """Create the bucket with object lock, and store all objects."""
        for path, body in _SETTINGS.items():
            response = await self._connection.request("PUT", bucket_path(_BUCKET) + path, body=body)
            assert response.status < 300, response.body
        random = Random(f"{self._site.seed} locked")
        for number in range(OBJECTS):
            path, body = object_path(Name(_BUCKET, str(number))), random.randbytes(OBJECT_BYTES)
            response = await self._connection.request("PUT", path, body=body)
            assert response.status < 300, response.body
            self._bodies[f"{path}?version={response.headers['x-version-id']}"] = body

    async def run(self) -> None:
        """Keep trying to delete the locked versions until cancelled. Records a violation if a delete succeeds."""
        for target in itertools.cycle(self._bodies):
            with suppress(ConnectionFailed):
                if (await self._connection.request("DELETE", f"{target}&bypass=true")).status < 300:
                    self._site.record_violation(f"{target} was deleted although its retention period had not ended")
            await trio.sleep(_PAUSE_S)

    async def check(self) -> None:
        """Verify the content of all locked versions. Records a violation if a version is lost or wrong."""
        self._connection.close_nowait()  # `run` may have been cancelled in the middle of a request
        left = dict(self._bodies)
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            for target, body in self._bodies.items():
                while await self._read(target) != body:  # noqa: ASYNC110 - the cluster may still be recovering
                    await trio.sleep(_PAUSE_S)
                del left[target]
        self._connection.close_nowait()
        if left:
            self._site.record_violation(f"the locked object version {next(iter(left))} is lost or has wrong content")

    async def _read(self, target: str) -> bytes | None:
        with suppress(ConnectionFailed):
            return (await self._connection.request("GET", target)).body
        return None
