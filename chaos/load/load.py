"""A workload of concurrent writers and readers that records each response in a history.

All clients write, read and list the same keys. A key is replaced by a new key after `OPS_PER_KEY_MAX` operations, which
keeps the checker's search small. Wrong or torn bytes are detected immediately (`chaos.load.contents`), while the order
of the values is checked after the run. A conditional write expects the last value seen (If-Match), or no object
(If-None-Match). A copy requires the ETag of its source, so it counts as a read of one key and a write of another.
"""

import hashlib
import random
from collections.abc import Awaitable, Mapping

import trio

from chaos.harness.http_client import Connection, ConnectionFailed, RequestNotSent, Response
from chaos.load.contents import ContentRegistry
from chaos.load.dialects import ListingPage, RestDialect
from chaos.load.history import ABSENT, History, Operation
from chaos.load.recovery_time import WriteTimeline
from cluster.errors import TrilithError
from trilith._client.settings import ConnectionSettings

OPS_PER_KEY_MAX = 60
_SIZES = {(40, 4096): 0.55, (4097, 65536): 0.25, (65537, 1_500_000): 0.15, (8_000_000, 9_500_000): 0.05}

MIX: Mapping[str, float] = {"put": 0.33, "create": 0.07, "replace": 0.08, "get": 0.33, "list": 0.12, "delete": 0.07}
"""The default workload: each kind of operation with its share of the requests."""

FULL_MIX: Mapping[str, float] = {
    "put": 0.22,
    "create": 0.07,
    "replace": 0.08,
    "copy": 0.08,
    "upload": 0.05,
    "get": 0.24,
    "range": 0.08,
    "list": 0.11,
    "delete": 0.07,
}
"""A workload like `MIX` that also has copies, range reads, and multipart uploads with parts of `PART_BYTES`."""

PART_BYTES = 128 * 1024
"""The part size of the load's multipart uploads. The cluster must allow parts this small (`limits.part_bytes_min`)."""

PARTS_MAX = 4

UPLOAD_S_MAX = 15.0
"""The time after which a client abandons a multipart upload instead of completing it."""

_GROUP = 8  # number of keys that share a prefix and are listed together
_PAUSE_S = 0.02  # pause after a retryable error
_READ_BACK_S = 60.0  # the final read of all keys gives up after this long without any response


async def sleep_until_next_tick(interval_s: float) -> None:
    """Sleep until the next multiple of `interval_s`, or return immediately if it is 0.

    All clients wake up together, so that their requests overlap even under light load.
    """
    if interval_s:
        await trio.sleep(interval_s - trio.current_time() % interval_s)


class ClientLoad:
    """Runs `clients` concurrent clients, each of which sends one request at a time to a random API process.

    With `large`, some bodies have many blocks and a few have several chunks. Without it, nearly all the work is on the
    metadata. `dialect` selects the REST API or the S3 API.
    """

    def __init__(
        self,
        *accesses: ConnectionSettings,
        clients: int,
        keys: int,
        seed: int,
        bucket: str = "default",
        large: bool = True,
        mix: Mapping[str, float] = MIX,
        dialect: type[RestDialect] = RestDialect,
    ) -> None:
        self.history = History()
        self.progress = WriteTimeline()
        self.bucket = bucket
        self.version_ids: dict[Operation, str] = {}
        """The version id of each write that the REST API has acknowledged in a versioned bucket."""
        self._accesses = accesses
        self._clients = clients
        self._mix = mix
        self._dialect = dialect(bucket)
        self._random = random.Random(seed)
        self._large = large
        self._run = f"{seed:08x}"
        self._created = 0
        self._groups: dict[str, list[str]] = {}
        self._keys = [self._new_key() for _ in range(keys)]
        self._used: dict[str, int] = {}
        self.contents = ContentRegistry()
        # Maps each key to the ETag that a client saw last, and to the number that identifies this content in the key's
        # history.
        self._last_seen: dict[str, tuple[str, int]] = {}
        self._last_read = 0.0  # time at which `read_back_all_keys` last read a key

    def _new_key(self) -> str:
        group = f"load/{self._run}/{self._created // _GROUP:06d}/"
        key = f"{group}{self._created:07d}"
        self._created += 1
        self._groups.setdefault(group, []).append(key)
        return key

    async def run(self, interval_s: float = 0.0) -> None:
        """Run all clients until cancelled. Each client starts at most one operation per `interval_s`."""
        async with trio.open_nursery() as nursery:
            for client in range(self._clients):
                nursery.start_soon(self._run_client, client, interval_s)

    async def _run_client(self, client: int, interval_s: float) -> None:
        connections = [self._dialect.new_connection(access) for access in self._accesses]
        try:
            while True:
                await sleep_until_next_tick(interval_s)
                key = self._choose_key()
                connection = self._random.choice(connections)
                match self._random.choices(list(self._mix), list(self._mix.values()))[0]:
                    case "get":
                        await self._get(connection, key, client)
                    case "range":
                        await self._get_range(connection, key, client)
                    case "list":
                        await self._list(connection, key, client)
                    case "delete":
                        await self._delete(connection, key, client)
                    case "copy":
                        await self._copy(connection, key, client)
                    case "upload":
                        await self._upload_multipart(connection, key, client)
                    case kind:
                        await self._put(connection, key, client, kind)
        finally:
            for connection in connections:
                connection.close_nowait()

    def _choose_key(self) -> str:
        index = self._random.randrange(len(self._keys))
        key = self._keys[index]
        self._used[key] = self._used.get(key, 0) + 1
        if self._used[key] >= OPS_PER_KEY_MAX:
            self._keys[index] = self._new_key()
        return key

    def keys_in_use(self) -> list[str]:
        """Return the keys that the clients are currently using."""
        return list(self._keys)

    # ---- writes

    def _random_size(self) -> int:
        size = self._random.randint(*self._random.choices(list(_SIZES), list(_SIZES.values()))[0])
        return size if self._large else min(size, 65536)

    async def _put(self, connection: Connection, key: str, client: int, kind: str) -> None:
        body = self.contents.new_body(key, self._random_size())
        data = body.generate_bytes()
        etag = _md5(data).hex()
        value = self.contents.add(key, etag, body)
        expected, headers = None, ""
        if kind == "create":
            expected, headers = ABSENT, "If-None-Match: *\r\n"
        elif kind == "replace" and key in self._last_seen:
            last_etag, expected = self._last_seen[key]
            headers = f'If-Match: "{last_etag}"\r\n'
        operation = self.history.begin_operation("put", key, value, trio.current_time(), client, expected)
        what = "PUT if" if headers else "PUT"
        response = await self._send(connection, what, "PUT", self._path(key), data, headers, operation)
        if self._record_write_outcome(operation, what, response):
            self._last_seen[key] = (etag, value)

    async def _delete(self, connection: Connection, key: str, client: int) -> None:
        operation = self.history.begin_operation("delete", key, ABSENT, trio.current_time(), client)
        response = await self._send(connection, "DELETE", "DELETE", self._path(key), operation=operation)
        self._record_write_outcome(operation, "DELETE", response)

    async def _copy(self, connection: Connection, key: str, client: int) -> None:
        """Copy a random other key to `key`, on the condition that the source still has the value seen last.

        The response therefore also counts as a read of the source.
        """
        source = self._random.choice(self._keys)
        if source == key or source not in self._last_seen:
            return
        etag, expected = self._last_seen[source]
        value = self.contents.register_copied_body(key, etag)
        now = trio.current_time()
        read = self.history.begin_operation("get", source, expected, now, client)
        write = self.history.begin_operation("put", key, value, now, client)
        headers = self._dialect.copy_headers(source, etag)
        lines = "".join(f"{name}: {text}\r\n" for name, text in headers.items())
        response = await self._send(connection, "COPY", "PUT", self._path(key), headers=lines, operation=write)
        if response is not None and response.status in (404, 412):
            self.history.discard_operation(write)
            read.end = trio.current_time()
            if response.status == 404:
                read.value = ABSENT
            else:
                read.kind, read.expected = "refused", expected
        elif self._record_write_outcome(write, "COPY", response):
            read.end = write.end
            self._last_seen[key] = (etag, value)
        else:
            self.history.discard_operation(read)

    async def _upload_multipart(self, connection: Connection, key: str, client: int) -> None:
        """Write an object with a multipart upload, without retries. An interrupted upload is left for garbage
        collection."""
        began = trio.current_time()
        size = self._random.randint(0, PARTS_MAX - 1) * PART_BYTES + self._random.randint(1, PART_BYTES)
        body = self.contents.new_body(key, size)
        data = body.generate_bytes()
        pieces = [data[first : first + PART_BYTES] for first in range(0, len(data), PART_BYTES)]
        digests = [_md5(piece) for piece in pieces]
        etag = f"{_md5(b''.join(digests)).hex()}-{len(pieces)}"
        response = await self._send(connection, "POST upload", "POST", self._dialect.uploads_path(key))
        if response is None or not self._check_success(response, f"POST upload {key}"):
            return
        upload_id = self._dialect.parse_upload_id(response.body)
        for number, piece in enumerate(pieces, 1):
            path = self._dialect.part_path(key, upload_id, number)
            response = await self._send(connection, "PUT part", "PUT", path, piece)
            if response is None or not self._check_success(response, f"PUT part {number} of {key}"):
                return
        if trio.current_time() > began + UPLOAD_S_MAX:  # the cluster may abort such an old upload as abandoned
            return
        value = self.contents.add(key, etag, body)
        operation = self.history.begin_operation("put", key, value, trio.current_time(), client)
        path, parts = self._dialect.completion_request(key, upload_id, digests)
        response = await self._send(connection, "POST parts", "POST", path, parts, operation=operation)
        if self._record_write_outcome(operation, "POST parts", response):
            self._last_seen[key] = (etag, value)

    def _record_write_outcome(self, operation: Operation, what: str, response: Response | None) -> bool:
        """Record the outcome of a write in the history, and return whether the write was acknowledged."""
        if response is None:
            return False
        if response.status < 300:
            operation.end = trio.current_time()
            self.progress.record_write(operation.begin, operation.end)
            if version_id := response.headers.get("x-version-id"):
                self.version_ids[operation] = version_id
            return True
        if self._dialect.is_precondition_failed(response) and operation.expected is not None:
            operation.kind, operation.end = "refused", trio.current_time()
        elif response.status not in (503, 507) or b"OutcomeUnknown" not in response.body:
            self.history.discard_operation(operation)  # this response guarantees that the write had no effect
            self._check_success(response, f"{what} {operation.key}")
        return False

    # ---- requests

    def _path(self, key: str) -> str:
        return self._dialect.object_path(key)

    async def _send(
        self,
        connection: Connection,
        what: str,
        method: str,
        path: str,
        body: bytes = b"",
        headers: str = "",
        operation: Operation | None = None,
    ) -> Response | None:
        """Send a request, count its outcome under the label `what`, and return the response, or None if the connection
        failed.

        If the request was never sent, `operation` is removed from the history.
        """
        try:
            response = self._dialect.with_final_status(
                await connection.request(method, path, body=body, headers=headers)
            )
        except ConnectionFailed as error:
            self.history.counts[f"{what} broken"] += 1
            if operation is not None and isinstance(error, RequestNotSent):
                self.history.discard_operation(operation)
            await trio.sleep(_PAUSE_S)
            return None
        self.history.counts[f"{what} {response.status}"] += 1
        if response.status in (503, 507):
            await trio.sleep(_PAUSE_S)
        return response

    def _check_success(self, response: Response, what: str) -> bool:
        """Return whether a request succeeded. Records a violation for any error other than 503 or 507."""
        if response.status >= 300 and response.status not in (503, 507):
            self.history.violations.append(f"{what}: {response.status} {response.body[:300]!r}")
        return response.status < 300

    # ---- reads

    async def _get(self, connection: Connection, key: str, client: int, span: tuple[int, int] | None = None) -> None:
        """Read an object, or its inclusive byte range `span`, and record the result in the history."""
        operation = self.history.begin_operation("get", key, ABSENT, trio.current_time(), client)
        what, headers = "GET", ""
        if span is not None:
            what, headers = "GET range", f"Range: bytes={span[0]}-{span[1]}\r\n"
        response = await self._send(connection, what, "GET", self._path(key), headers=headers)
        if response is not None and response.status == 404:
            operation.end = trio.current_time()
        elif response is not None and response.status == (200 if span is None else 206):
            etag = response.headers.get("etag", "").strip('"')
            if self._record_read_result(operation, what, etag):
                self._last_seen[key] = (etag, operation.value)
                if invalid := self.contents.describe_content_mismatch(etag, response.body, *(span or ())):
                    self.history.violations.append(f"{what} {key}: {invalid}")
        else:
            self.history.discard_operation(operation)
            # 416 is allowed, because the object may have been overwritten with one too small for the range.
            if response is not None and (span is None or response.status != 416):
                self._check_success(response, f"{what} {key}")

    async def _get_range(self, connection: Connection, key: str, client: int) -> None:
        size = self.contents.size(self._last_seen[key][0]) if key in self._last_seen else PART_BYTES
        first = self._random.randrange(size)
        await self._get(connection, key, client, (first, self._random.randint(first, size)))

    async def _list(self, connection: Connection, key: str, client: int) -> None:
        """List the group of keys that share a prefix with `key`, and record the listing as a read of each of them."""
        group = key[: key.rindex("/") + 1]
        now = trio.current_time()
        reads = [self.history.begin_operation("get", each, ABSENT, now, client) for each in self._groups[group]]
        page = await self._fetch_listing_page(connection, group)
        found = {} if page is None else page.etags
        if unknown := found.keys() - set(self._groups[group]):
            self.history.violations.append(f"LIST {group} returned keys that were never written: {sorted(unknown)}")
        for operation in reads:
            if page is None or (page.has_more and operation.key not in found):
                # The listing says nothing about this key: there was no response, or the page ended before the key.
                self.history.discard_operation(operation)
            else:
                self._record_read_result(operation, "LIST", found.get(operation.key))

    async def _fetch_listing_page(self, connection: Connection, prefix: str) -> ListingPage | None:
        response = await self._send(connection, "LIST", "GET", self._dialect.listing_path(prefix))
        if response is None or not self._check_success(response, f"LIST {prefix}"):
            return None
        return self._dialect.parse_listing_page(response.body)

    def record_listing(self, began: float, found: Mapping[str, str]) -> None:
        """Add a listing of all objects to the history, as a read of every key.

        `found` maps keys to ETags. The listing started at the time `began`, and no write may have run concurrently.
        """
        if unknown := found.keys() - self.history.operations.keys():
            self.history.violations.append(f"LIST returned keys that were never written: {sorted(unknown)}")
        for key in list(self.history.operations):
            self._record_read_result(
                self.history.begin_operation("get", key, ABSENT, began, -1), "LIST", found.get(key)
            )

    async def record_read(self, key: str, client: int, etag_of: Awaitable[str | None]) -> bool:
        """Await a read of a key that the caller performs, and add its result to the history.

        `etag_of` yields the ETag, or None if there is no object. Returns False if it raises TrilithError.
        """
        operation = self.history.begin_operation("get", key, ABSENT, trio.current_time(), client)
        try:
            etag = await etag_of
        except TrilithError:
            self.history.discard_operation(operation)
            return False
        self._record_read_result(operation, "READ", etag)
        return True

    def _record_read_result(self, operation: Operation, method: str, etag: str | None) -> bool:
        """Record `etag` as the result of a read, where None means that there is no object.

        If that ETag was never written to the key, records a violation and returns False.
        """
        value = ABSENT if etag is None else self.contents.value_number(operation.key, etag)
        if value is None:
            self.history.discard_operation(operation)
            self.history.violations.append(
                f"{method} {operation.key} returned the ETag {etag}, which was never written to this key"
            )
            return False
        operation.value, operation.end = value, trio.current_time()
        return True

    async def read_back_all_keys(self) -> None:
        """Read every key a final time, with retries, to check that all acknowledged writes still exist."""
        limiter = trio.CapacityLimiter(8)
        self._last_read = trio.current_time()
        async with trio.open_nursery() as nursery:
            for key in list(self.history.operations):
                nursery.start_soon(self._read_back_key, key, limiter)

    async def _read_back_key(self, key: str, limiter: trio.CapacityLimiter) -> None:
        async with limiter:
            connection = self._dialect.new_connection(self._accesses[0])
            while trio.current_time() - self._last_read < _READ_BACK_S:
                before = len(self.history.operations[key])
                await self._get(connection, key, -1)
                if len(self.history.operations[key]) > before:
                    self._last_read = trio.current_time()
                    break
                await trio.sleep(0.1)
            else:
                self.history.violations.append(f"GET {key} got no successful response after the faults had ended")
            connection.close_nowait()


def _md5(data: bytes) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).digest()
