"""A client that writes objects under a lifecycle rule that expires all small objects at the next scan.

At about the time of that scan, the client overwrites every second object with a large object. All small objects must
expire, and no large object may expire.

The rule uses a date in the past instead of an age. The cluster accepts a clock that is wrong by minutes, and a
lifecycle day lasts only seconds in this test, so an age would be unreliable.
"""

import itertools
from contextlib import suppress
from random import Random

import msgspec
import trio

from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import TIMINGS, WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed
from trilith._client.names import Name
from trilith._client.paths import bucket_path, object_path

SMALL_BYTES, LARGE_BYTES = 5000, 6000
"""The sizes of the objects that must expire and that must stay. Both are too large to be stored inline
(`limits.inline_bytes`)."""

_BUCKET = "expiring"
_RULE = {"Filter": {"ObjectSizeLessThan": LARGE_BYTES}, "Status": "Enabled", "Expiration": {"Date": "2020-01-01"}}
_RETRY_S = 0.5


class ExpirationWorkload:
    """Writes objects under a lifecycle expiration rule, and verifies that exactly the right objects expire."""

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        self._random = Random(site.seed)
        self._connection = Connection(site.access())
        # Maps each key whose writes were all acknowledged to the HTTP status that a GET must return.
        self._expected: dict[str, int] = {}

    async def create_bucket_with_rule(self) -> None:
        """Create the bucket and set its lifecycle rule."""
        for path, body in (("", b""), ("/lifecycle", msgspec.json.encode(_RULE))):
            response = await self._connection.request("PUT", bucket_path(_BUCKET) + path, body=body)
            assert response.status < 300, response.body

    async def run(self) -> None:
        """Write small objects, and overwrite every second one with a large object, until cancelled."""
        for number in itertools.count():
            key, is_replaced = f"{number:06d}", number % 2 == 1
            is_stored = await self._put(key, SMALL_BYTES)
            await trio.sleep(self._random.random() * TIMINGS["lifecycle_day_s"] / 2)
            if is_stored and (not is_replaced or await self._put(key, LARGE_BYTES)):
                self._expected[key] = 200 if is_replaced else 404

    async def check(self) -> None:
        """Wait until all small objects have expired, and check that the large objects still exist. Records a violation
        otherwise."""
        self._connection.close_nowait()  # `run` may have been cancelled in the middle of a request
        left = dict(self._expected)
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            for key, expected in self._expected.items():
                # Polls until the steward has applied the lifecycle rule to this key.
                while (status := await self._send("GET", key)) not in (expected, 404):  # noqa: ASYNC110
                    await trio.sleep(_RETRY_S)
                if status != expected:
                    self._site.record_violation(
                        f"{_BUCKET}/{key} was expired, although it had been overwritten with an object that the "
                        "lifecycle rule does not match"
                    )
                del left[key]
        self._connection.close_nowait()
        if left:
            self._site.record_violation(
                f"after {RECOVERY_TIMEOUT_S:.0f} s, {_BUCKET}/{min(left)} has not expired as the lifecycle rule "
                "requires, or cannot be read"
            )

    async def _put(self, key: str, size: int) -> bool:
        return await self._send("PUT", key, self._random.randbytes(size)) in (200, 201)

    async def _send(self, method: str, key: str, body: bytes = b"") -> int | None:
        """Send a request, and return its HTTP status, or None if the connection fails."""
        with suppress(ConnectionFailed):
            return (await self._connection.request(method, object_path(Name(_BUCKET, key)), body=body)).status
        return None
