"""Objects under a lifecycle rule that ends all small ones at the next scan. A client replaces every second one with a
large one at about that time. All small ones must go, and no large one may.

The rule has a date in the past, not an age: the cluster believes a clock that is wrong by minutes, and a day has
seconds here.
"""

import itertools
from contextlib import suppress
from random import Random

import msgspec
import trio

from api.client.names import Name
from api.client.paths import bucket_path, object_path
from chaos.combined.checks import RECOVERED_S_MAX
from chaos.combined.site import TIMINGS, ClientSite
from chaos.harness.http_client import Connection, ConnectionFailed

SMALL_BYTES, LARGE_BYTES = 5000, 6000
"""Neither is inline (`limits.inline_bytes`)."""

_BUCKET = "expiring"
_RULE = {"Filter": {"ObjectSizeLessThan": LARGE_BYTES}, "Status": "Enabled", "Expiration": {"Date": "2020-01-01"}}
_RETRY_S = 0.5


class ExpiringObjects:
    """The objects of one site."""

    def __init__(self, site: ClientSite) -> None:
        self._site = site
        self._random = Random(site.seed)
        self._connection = Connection(site.access())
        self._expected: dict[str, int] = {}  # the status of a GET, for keys whose writes were all acknowledged

    async def set_rule(self) -> None:
        """Create the bucket with its rule."""
        for path, body in (("", b""), ("/lifecycle", msgspec.json.encode(_RULE))):
            response = await self._connection.request("PUT", bucket_path(_BUCKET) + path, body=body)
            assert response.status < 300, response.body

    async def run(self) -> None:
        """Write until cancelled."""
        for number in itertools.count():
            key, is_replaced = f"{number:06d}", number % 2 == 1
            is_stored = await self._put(key, SMALL_BYTES)
            await trio.sleep(self._random.random() * TIMINGS["lifecycle_day_s"] / 2)
            if is_stored and (not is_replaced or await self._put(key, LARGE_BYTES)):
                self._expected[key] = 200 if is_replaced else 404

    async def check(self) -> None:
        """Wait until the small objects have gone, and read the large ones. Differences are violations."""
        self._connection.close_nowait()  # `run` was cancelled, perhaps within a request
        left = dict(self._expected)
        with trio.move_on_after(RECOVERED_S_MAX):
            for key, expected in self._expected.items():
                while (status := await self._send("GET", key)) not in (expected, 404):  # noqa: ASYNC110 - the steward
                    await trio.sleep(_RETRY_S)
                if status != expected:
                    self._site.violation(f"{_BUCKET}/{key} has expired, although it was replaced in time")
                del left[key]
        self._connection.close_nowait()
        if left:
            self._site.violation(f"after {RECOVERED_S_MAX:.0f} s {_BUCKET}/{min(left)} is not as its rule requires")

    async def _put(self, key: str, size: int) -> bool:
        return await self._send("PUT", key, self._random.randbytes(size)) in (200, 201)

    async def _send(self, method: str, key: str, body: bytes = b"") -> int | None:
        """The status, or None without a response."""
        with suppress(ConnectionFailed):
            return (await self._connection.request(method, object_path(Name(_BUCKET, key)), body=body)).status
        return None
