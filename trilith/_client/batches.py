"""Sends the requests for many small objects in batches (`trilith._protocol.batches_schema`).

The work on one object is a generator of the type `Steps`. It yields each request that may go into a batch, and receives
the response. If it receives None instead, it sends the request alone. `Batcher` advances many generators together.

A request that fails in a batch with a temporary error is repeated alone, under the same idempotency key.
"""

import hashlib
import io
import secrets
import threading
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote, urlencode

import msgspec

from trilith._client import objects
from trilith._client.http import HttpClient
from trilith._client.names import Name
from trilith._client.paths import copy_headers, version_query
from trilith._client.progress import Meter
from trilith._errors import Corrupt, OutcomeUnknown, Refused, TrilithError, Unavailable
from trilith._protocol.batches_schema import (
    BYTES_MAX,
    CONTENT_TYPE,
    NOT_BATCHABLE,
    PATH,
    REQUESTS_MAX,
    BatchedRequest,
    BatchedResponse,
)
from trilith._protocol.content_check import CHECK_CONTENT
from trilith._protocol.content_types import guess_content_type
from trilith._protocol.limits import KIB
from trilith._protocol.schema import ErrorBody

SMALL_BYTES = 128 * KIB
"""The size up to which an object is transferred in a batch."""

_LONG_BATCHES_MAX = 4
"""How many long batches are in flight. A server runs no more than their 256 requests at once."""

type Steps[T] = Generator[BatchedRequest, BatchedResponse | None, T]

_decode_responses = msgspec.msgpack.Decoder(list[BatchedResponse]).decode


def run_alone[T](steps: Steps[T]) -> T:
    """Run a generator without batches, and return its result."""
    try:
        while True:
            steps.send(None)
    except StopIteration as end:
        result: T = end.value
        return result


class Batcher:
    """Runs generators, and sends their requests in batches until the server refuses or throttles one. Thread-safe."""

    def __init__(self) -> None:
        self.is_enabled = True
        self._long_batches = threading.Semaphore(_LONG_BATCHES_MAX)

    def run[T](self, client: HttpClient, many: Sequence[Steps[T]]) -> Iterator[tuple[int, T | TrilithError]]:
        """Run up to `REQUESTS_MAX` generators, and yield the index and the result or error of each when it ends.

        The generators whose requests have succeeded are resumed first, so that a caller that stops at an error has
        their results. Raises Unavailable, OutcomeUnknown or Corrupt if an entire batch fails.
        """
        responses: dict[int, BatchedResponse | None] = dict.fromkeys(range(len(many)))
        while responses:
            requests: dict[int, BatchedRequest] = {}
            for index, response in sorted(responses.items(), key=lambda one: one[1].status if one[1] else 600):
                try:
                    requests[index] = many[index].send(response)
                except StopIteration as end:
                    yield index, end.value
                except TrilithError as error:
                    yield index, error
            responses = dict(zip(requests, self._send(client, [*requests.values()]), strict=True))

    def _send(self, client: HttpClient, requests: list[BatchedRequest]) -> Sequence[BatchedResponse | None]:
        alone = [None] * len(requests)
        if len(requests) < 2 or not self.is_enabled or len(body := msgspec.msgpack.encode(requests)) > BYTES_MAX:
            return alone
        try:
            with self._long_batches if len(requests) > REQUESTS_MAX // 4 else nullcontext():
                headers, source = {"Content-Type": CONTENT_TYPE}, partial(io.BytesIO, body)
                response = client.call("POST", PATH, headers=headers, body=source, size=len(body), buffered=True)
            responses = _decode_responses(response.body())
        except (Refused, Unavailable) as error:
            if isinstance(error, Unavailable) and error.code != "SlowDown":
                raise
            self.is_enabled = False  # an older server, a standby or a rate limit
            return alone
        except msgspec.DecodeError as error:
            raise Corrupt("BadAnswer", f"the response to a batch cannot be decoded: {error}") from error
        if len(responses) != len(requests):
            raise Corrupt("BadAnswer", f"a batch of {len(requests)} requests got {len(responses)} responses")
        if any(one.headers.get("x-error-code") == "SlowDown" for one in responses):
            self.is_enabled = False
        return responses


def stat(client: HttpClient, name: Name, *, checked: bool = False) -> Steps[dict[str, Any]]:
    """Return the metadata of an object, like `objects.stat`."""
    query = urlencode({"metadata": "", **version_query(name)}, quote_via=quote) if name.version else "metadata"
    response = yield BatchedRequest("GET", name.bucket, name.key, query, _lower(CHECK_CONTENT) if checked else {})
    return _decode_json(response) if _has_succeeded(response) else objects.stat(client, name, checked=checked)


def copy(client: HttpClient, source: Name, target: Name, headers: dict[str, str]) -> Steps[dict[str, Any]]:
    """Copy an object inside the store, like `objects.copy`."""
    return _write(target, copy_headers(source), b"", headers, lambda sent: objects.copy(client, source, target, sent))


def put_file(
    file: Path, target: Name, headers: dict[str, str], put_alone: Callable[[dict[str, str]], dict[str, Any]]
) -> Steps[dict[str, Any]]:
    """Upload a small regular file. For any other file, call `put_alone` with the headers to send."""
    content = None
    with suppress(OSError):  # `put_alone` reports the error
        if file.is_file() and (size := file.stat().st_size) <= SMALL_BYTES:
            with file.open("rb", buffering=0) as opened:
                content = opened.read(size + 1)
    if content is None or len(content) != size:
        return put_alone(headers)
    own = {"content-type": guess_content_type(file.name), "x-amz-content-sha256": hashlib.sha256(content).hexdigest()}
    return (yield from _write(target, own, content, headers, put_alone))


def get_file(client: HttpClient, source: Name, file: Path, meter: Meter, *, is_new: bool = False) -> Steps[int]:
    """Download an object to a file, like `objects.get_file`."""
    response = yield BatchedRequest("GET", source.bucket, source.key, urlencode(version_query(source), quote_via=quote))
    if response is None or not _has_succeeded(response):
        return objects.get_file(client, source, file, meter, is_new=is_new)

    def write(sink: BinaryIO) -> int:
        return objects.write_verified(source, response.headers, [response.body], sink, meter)

    return objects.replace_file(file, write, is_new=is_new)


def _write(
    target: Name,
    own: dict[str, str],
    body: bytes,
    headers: dict[str, str],
    write_alone: Callable[[dict[str, str]], dict[str, Any]],
) -> Steps[dict[str, Any]]:
    headers = headers | {"Idempotency-Key": secrets.token_hex(16)}
    response = yield BatchedRequest("PUT", target.bucket, target.key, "", _lower(own | headers), body)
    if _has_succeeded(response):
        return _decode_json(response)
    try:
        return write_alone(headers)
    except (Refused, Unavailable) as error:
        if response is None or response.headers.get("x-error-code") != "OutcomeUnknown":
            raise
        message = f"{error.message}; but an earlier attempt may have happened"
        raise OutcomeUnknown(error.code, message, detail=error.detail) from error


def _has_succeeded(response: BatchedResponse | None) -> bool:
    """Return False if the request must be sent alone. Raises Refused if the server has refused it."""
    if response is None or response.status >= 500 or response.headers.get("x-error-code") == NOT_BATCHABLE:
        return False
    if response.status >= 300:
        error = msgspec.convert(_decode_json(response), ErrorBody)
        raise Refused(
            error.code, error.message, detail={"status": str(response.status), "request_id": error.request_id}
        )
    return True


def _decode_json(response: BatchedResponse | None) -> dict[str, Any]:
    assert response is not None
    try:
        return msgspec.json.decode(response.body, type=dict[str, Any])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Corrupt("BadAnswer", f"the response of the server cannot be decoded: {error}") from error


def _lower(headers: dict[str, str]) -> dict[str, str]:
    return {name.lower(): value for name, value in headers.items()}
