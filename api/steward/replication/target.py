"""The connections to one S3 target, and its bandwidth limit.

Each request runs the blocking `S3Client` in a thread. A cancelled request is interrupted, and is guaranteed not to
start later.
"""

import io
import math
import threading
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field
from email.message import Message
from typing import Any

import trio

from api.client.s3 import S3Client, s3_path
from api.core.events.senders import Destination
from api.protocols.s3.formats.originals import KEEPS_ORIGINALS, why_version_ids_cannot_be_kept
from api.protocols.s3.formats.replication import ACCEPTS_REPLICAS
from api.runtime.http.messages import Buffer
from api.runtime.http.version_ids import NULL_VERSION_ID
from api.runtime.workers.throttle import BandwidthLimiter
from api.steward.replication.client import TargetClient
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.limits import KIB, MIB
from cluster.tasks import open_unwrapping_nursery
from metaraft.protocol.targets import Target
from trilith._client.http import PIECE_BYTES, Response, http_status_of

VERSIONING_CACHE_S = 1.0
"""How long unconditional writes rely on an answer that the target has versioning."""

PARALLEL_KEYS_MAX = 16
"""The maximum number of keys sent to one target concurrently (300 small objects a second at a round trip of 50 ms)."""

KEYS_IN_PROGRESS_MAX = 128
"""The maximum number of keys in progress for one target. Most of them wait for a connection or for a batched commit."""

PARALLEL_PARTS_MAX = 8
"""The maximum number of parts sent to one target concurrently, in addition to one part for each key."""

RETRY_AFTER_S_MAX = 600.0
"""The longest pause that a target can request with Retry-After."""

CONNECTION_TIMEOUT_S = 30.0
"""The timeout for a connection to the target on which no data moves."""

RESPONSE_BYTES_MAX = 4 * MIB
"""The maximum size of a response from the target. The longest expected one is a list of 1,000 parts, about 300 KB."""

ID_CHARACTERS_MAX = 1024
"""The maximum length of a target's version id or upload id, which is stored with the version. It is S3's limit for
version ids."""

_IDLE_S = 4.0
"""The maximum idle time of a connection that is reused, because many servers close idle connections after 5 s."""

_BUFFERED_BODY_BYTES_MAX = 256 * KIB
"""The maximum size of a body that is read into memory before its request, which avoids the pipe to the client's
thread."""

_THROTTLING_CODES = ("SlowDown", "Http503", "ServiceUnavailable")

_REASON_BY_STATUS = {
    "301": "the bucket is in another region",
    "400": "the region may be wrong, or the session token may have expired",
    "403": "the access key is wrong or has expired, or lacks the permission s3:ListBucket",
    "404": "the bucket does not exist",
}

type Body = AbstractAsyncContextManager[AsyncIterator[Buffer]]


def check_id_length(text: str) -> str:
    """Check the length of a version or upload id from the target, and return the id. Raises Unavailable (BadAnswer)."""
    if len(text) > ID_CHARACTERS_MAX:
        raise Unavailable(
            "BadAnswer", f"the target returned a version or upload id of more than {ID_CHARACTERS_MAX} characters"
        )
    return text


class _InterruptibleTargetClient(TargetClient):
    def __init__(self, target: Target, destination: Destination) -> None:
        super().__init__(target, destination)
        self._timeout_s, self._attempts = CONNECTION_TIMEOUT_S, 1
        self.abandoned = threading.Event()

    def call(self, method: str, path: str, **options: Any) -> Response:
        response = super().call(method, path, **options)
        response.body_bytes_max = RESPONSE_BYTES_MAX
        check_id_length(response.headers.get("x-amz-version-id", "null"))
        return response

    def sign(self, method: str, target: str, headers: dict[str, str]) -> dict[str, str]:
        if self.abandoned.is_set():  # `interrupt` cannot stop a client that is still connecting
            raise Unavailable("Interrupted", "the request was cancelled")
        return super().sign(method, target, headers)


class _RequestBodyPipe:
    """Passes a request body from a trio task to the client's thread. `left_bytes` is how much the task has yet to
    write."""

    def __init__(self, size: int) -> None:
        self.left_bytes = size
        self.writer, self._reader = trio.open_memory_channel[bytes](1)
        self.error: TrilithError = Unavailable("Interrupted", "the request was cancelled")

    def read(self, _size: int, /) -> bytes:
        try:
            return trio.from_thread.run(self._reader.receive)
        except trio.EndOfChannel, trio.Cancelled, trio.RunFinishedError:
            raise self.error from None


@dataclass(slots=True)
class CachedFeatureTest:
    """The cached result of testing whether a target supports a feature (`api.steward.replication.feature_trials`). It
    expires at the time `until`."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    lack: str = ""
    until: float = -math.inf


class RemoteTarget:
    """The async client for one replication target. Its methods raise the errors of `S3Client`.

    `is_trilith` and `why_no_originals` are set by `probe`. A Trilith with versioning `needs_no_guard`, because it
    orders the replicas itself, and a write destroys nothing there.

    `unsupported_features` contains the optional S3 features that the target has refused. `confirmed_shapes` contains
    the combinations of content type and user metadata names that the target is known to preserve. `has_trial_leftovers`
    means that a feature test could not clean up after itself.

    If the target throttles a request with Retry-After, all later requests wait for that time.

    All stewards share the bandwidth limit through `pace`, and this steward sends `fraction` of all keys.
    """

    def __init__(
        self, target: Target, destination: Destination, pace: BandwidthLimiter | None = None, fraction: float = 1.0
    ) -> None:
        self.target = target
        self.window = trio.Semaphore(KEYS_IN_PROGRESS_MAX)
        self.slots = trio.Semaphore(PARALLEL_KEYS_MAX)
        # Separate connection permits for clients' new writes, so that they do not wait behind the copy of existing
        # versions.
        self.express_slots = trio.Semaphore(PARALLEL_KEYS_MAX)
        self.is_trilith = self.needs_no_guard = False
        self._versioning_expires_at, self._reading_versioning = -math.inf, trio.Lock()
        self.why_no_originals = why_version_ids_cannot_be_kept(None)
        self.part_slots = trio.Semaphore(PARALLEL_PARTS_MAX)
        self.unsupported_features: set[Hashable] = set()
        self.confirmed_shapes: set[Hashable] = set()
        self.trials: defaultdict[Hashable, CachedFeatureTest] = defaultdict(CachedFeatureTest)
        self.has_trial_leftovers = False
        self.new_keys = 0  # number of consecutive keys that did not exist at the target
        self.enforces_if_none_match: bool | None = None  # whether the target enforces If-None-Match; None until tested
        self._is_reached = False
        self._resume_at = -math.inf
        self._destination = destination
        self._idle: list[tuple[float, _InterruptibleTargetClient]] = []
        self._threads = trio.CapacityLimiter(math.inf)  # unlimited, because `slots` limits the threads per target
        self._pace, self._fraction = pace or BandwidthLimiter(), fraction
        self._in_flight: dict[trio.Event, _RequestBodyPipe | None] = {}

    def stop(self) -> None:
        """Stop starting requests and sending bodies. The affected tasks block until they are cancelled."""
        self._resume_at = math.inf

    async def wait_for_responses(self) -> None:
        """After `stop`, wait for the requests that may still take effect at the target. Incomplete uploads cannot, and
        are skipped."""
        for ended, pipe in list(self._in_flight.items()):
            if pipe is None or pipe.left_bytes <= 0:
                await ended.wait()

    def close(self) -> None:
        """Close the idle connections."""
        while self._idle:
            self._idle.pop()[1].close()

    async def probe(self) -> None:
        """Check that the target's bucket is reachable with the access key, and detect whether the target is a
        Trilith."""
        # The target is reachable, but has requested a pause.
        if self._is_reached and trio.current_time() < self._resume_at:
            return
        self._is_reached = False
        try:
            response = await self.request("HEAD", s3_path(self.target.bucket), None, {KEEPS_ORIGINALS: "?"})
        except Refused as error:
            reason = _REASON_BY_STATUS.get(http_status_of(error), error.message)
            if region := (error.detail or {}).get("region") if http_status_of(error) in ("301", "400") else None:
                reason = f"the bucket is in the region {region}"
            message = f"the bucket {self.target.bucket!r} at {self.target.url} cannot be used: {reason}"
            raise Refused("BadTarget", message) from error
        self._is_reached, self.is_trilith = True, ACCEPTS_REPLICAS in response
        self.why_no_originals = why_version_ids_cannot_be_kept(response.get(KEEPS_ORIGINALS))
        self._versioning_expires_at = -math.inf

    async def confirm_no_guard_needed(self) -> bool:
        """Update and return `needs_no_guard`. It is true only briefly, because the owner may suspend the versioning."""
        async with self._reading_versioning:
            if (now := trio.current_time()) >= self._versioning_expires_at:
                self.needs_no_guard = self.is_trilith and await self.is_versioning_enabled(default=False)
                self._versioning_expires_at = now + VERSIONING_CACHE_S if self.needs_no_guard else math.inf
        return self.needs_no_guard

    async def is_versioning_enabled(self, *, default: bool) -> bool:
        """Return whether the target's bucket has versioning enabled, or `default` if the access key may not read that
        setting."""
        try:
            found = await self.run(lambda client: client.get_xml(s3_path(self.target.bucket), {"versioning": ""}))
        except Refused as error:
            return default and http_status_of(error) == "403"
        return found.value("Status") == "Enabled"

    @property
    def keeps_source_ids_and_dates(self) -> bool:
        """Whether replicas at this target keep the version ids, dates and ETags of their source versions."""
        return self.is_trilith and not self.why_no_originals

    def version_query(self, version_id: str) -> dict[str, str]:
        """Return the query parameters that select a version at the target, or the current object if the id is empty.

        Unless the target keeps original version ids, the id `null` means that it is unversioned, so the current object
        is selected.
        """
        return (
            {"versionId": version_id}
            if version_id and (version_id != NULL_VERSION_ID or self.keeps_source_ids_and_dates)
            else {}
        )

    async def request(
        self,
        method: str,
        path: str,
        query: dict[str, str] | None = None,
        headers: dict[str, str] | None = None,
        body: Body | None = None,
        size: int | None = None,
    ) -> Message:
        """Send one request, and return the response headers. A `body` of `size` bytes is sent within the bandwidth
        limit.

        Also raises any error from reading the body.
        """
        options = {"query": query, "headers": headers, "size": size}
        if body is None:
            return await self.run(lambda client: client.call_for_headers(method, path, **options))
        await self._wait_while_throttled()  # wait out the target's throttling before the body is buffered in memory
        if size is not None and size <= _BUFFERED_BODY_BYTES_MAX and not self.target.bytes_per_s:
            async with body as pieces:
                data = b"".join([bytes(piece) async for piece in pieces])
            return await self.run(
                lambda one: one.call_for_headers(method, path, body=lambda: io.BytesIO(data), **options)
            )
        pipe = _RequestBodyPipe(size or 0)
        async with open_unwrapping_nursery() as nursery:
            nursery.start_soon(self._write_body_to_pipe, pipe, body)
            received = await self.run(
                lambda client: client.call_for_headers(method, path, body=lambda: pipe, **options), pipe
            )
            nursery.cancel_scope.cancel()
        return received

    async def run[T](self, call: Callable[[S3Client], T], pipe: _RequestBodyPipe | None = None) -> T:
        """Call a function with a pooled S3 client in a thread, and return its result. The function may read a body from
        `pipe`."""
        await self._wait_while_throttled()
        if self._idle and self._idle[-1][0] < trio.current_time() - _IDLE_S:
            self.close()
        client = self._idle.pop()[1] if self._idle else _InterruptibleTargetClient(self.target, self._destination)

        def in_thread() -> T:
            try:
                return call(client)
            except TrilithError:
                raise
            except Exception as error:  # a malformed response must not stop the steward
                raise Unavailable("BadAnswer", f"a request to the target failed: {error!r}") from error
            finally:
                if client.abandoned.is_set():
                    client.close()

        self._in_flight[ended := trio.Event()] = pipe
        try:
            result = await trio.to_thread.run_sync(in_thread, abandon_on_cancel=True, limiter=self._threads)
        except Refused:  # the connection stays usable, as after the 404 for each new key
            self._idle.append((trio.current_time(), client))
            raise
        except BaseException as error:
            if isinstance(error, Unavailable) and (
                http_status_of(error) == "429" or error.code.startswith(_THROTTLING_CODES)
            ):
                pause_s = min(error.retry_after_s or 0, RETRY_AFTER_S_MAX) if http_status_of(error) else 0
                self._resume_at = max(self._resume_at, trio.current_time() + pause_s)
            client.abandoned.set()
            client.interrupt()
            with suppress(Exception):  # the request's thread may be closing the connection at the same time
                client.close()
            raise
        finally:
            del self._in_flight[ended]
            ended.set()
        self._idle.append((trio.current_time(), client))
        return result

    async def _wait_while_throttled(self) -> None:
        while trio.current_time() < self._resume_at:  # noqa: ASYNC110 - `_resume_at` may change during the sleep
            await trio.sleep_until(self._resume_at)

    async def _write_body_to_pipe(self, pipe: _RequestBodyPipe, body: Body) -> None:
        rate = self.target.bytes_per_s or math.inf
        # Choose the step size so that each connection sends about once a second.
        step = int(min(PIECE_BYTES, max(KIB, rate * self._fraction / PARALLEL_KEYS_MAX)))
        with pipe.writer:
            try:
                async with body as pieces:
                    async for piece in pieces:
                        # Copy the data, because the object reader reclaims a buffer that is held for long.
                        data = bytes(piece)
                        for start in range(0, len(data), step):
                            some = data[start : start + step]
                            if self.target.bytes_per_s:
                                await self._pace.wait(len(some), rate)
                                await trio.sleep(len(some) / rate)
                            if self._resume_at == math.inf:
                                await trio.sleep_forever()
                            pipe.left_bytes -= len(some)
                            await pipe.writer.send(some)
            except TrilithError as error:
                pipe.error = error
