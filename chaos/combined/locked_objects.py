"""Objects under a default retention of the mode COMPLIANCE, which a client keeps trying to delete with a bypass. All of
them must stay, whatever happens to leaders and clocks."""

import itertools
from contextlib import suppress
from random import Random

import trio

from api.client.names import Name
from api.client.paths import bucket_path, object_path
from chaos.combined.checks import RECOVERED_S_MAX
from chaos.combined.site import ClientSite
from chaos.harness.http_client import Connection, ConnectionFailed

OBJECTS = 20
OBJECT_BYTES = 5000
"""Not inline (`limits.inline_bytes`)."""

_BUCKET = "locked"
_SETTINGS = {
    "": b"",
    "/versioning": b'{"versioning": "enabled"}',
    "/lock": b'{"default": {"mode": "COMPLIANCE", "days": 30}}',
}
_PAUSE_S = 0.5


class LockedObjects:
    """The objects of one site."""

    def __init__(self, site: ClientSite) -> None:
        self._site = site
        self._connection = Connection(site.access())
        self._bodies: dict[str, bytes] = {}  # by the target of the version

    async def store(self) -> None:
        """Create the bucket, and store all objects."""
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
        """Try to delete the versions until cancelled."""
        for target in itertools.cycle(self._bodies):
            with suppress(ConnectionFailed):
                if (await self._connection.request("DELETE", f"{target}&bypass=true")).status < 300:
                    self._site.violation(f"{target} was deleted under its retention")
            await trio.sleep(_PAUSE_S)

    async def check(self) -> None:
        """Read all versions. Differences are violations."""
        self._connection.close_nowait()  # `run` was cancelled, perhaps within a request
        left = dict(self._bodies)
        with trio.move_on_after(RECOVERED_S_MAX):
            for target, body in self._bodies.items():
                while await self._read(target) != body:  # noqa: ASYNC110 - the cluster may still be recovering
                    await trio.sleep(_PAUSE_S)
                del left[target]
        self._connection.close_nowait()
        if left:
            self._site.violation(f"the locked version {next(iter(left))} is lost or wrong")

    async def _read(self, target: str) -> bytes | None:
        with suppress(ConnectionFailed):
            return (await self._connection.request("GET", target)).body
        return None
