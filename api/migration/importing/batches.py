"""Collects small new objects, so that one request stores many of them."""

from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec

from api.client.http import decode
from api.client.s3 import S3Client, path_of
from api.migration.importing.direct import DirectClient
from api.migration.importing.listing import Version, Versions
from api.protocols.s3.formats.batches import BYTES_MAX, PUTS_MAX, Outcome, Put
from api.protocols.s3.formats.originals import BATCH, QUIET
from cluster.errors import TrilithError


class Batches:
    """Passes each full batch to `submit`. A batch is full at half of its size limit, which leaves room for keys and
    headers."""

    def __init__(self, submit: Callable[[Versions], None]) -> None:
        self._submit = submit
        self._waiting: list[Version] = []
        self._bytes = 0

    def offer(self, versions: Versions) -> bool:
        """Add a key to the batch if the key has a single, `plain` version."""
        if len(versions) > 1 or (version := versions[0]).plain is None:
            return False
        self._waiting.append(version)
        self._bytes += version.size
        if len(self._waiting) == PUTS_MAX or self._bytes >= BYTES_MAX // 2:
            self.flush()
        return True

    def flush(self) -> None:
        """Submit the versions that wait."""
        if self._waiting:
            self._submit(tuple(self._waiting))
            self._waiting, self._bytes = [], 0


def read_put(source: S3Client, version: Version, headers: Mapping[str, str]) -> Put | None:
    """The PUT of a `plain` version with additional headers. None if the version needs a request of its own."""
    assert version.plain is not None
    assert isinstance(source, DirectClient), "only such a source lists plain versions"
    with suppress(OSError):
        content = source.read_plain(version.plain)
        digest = {"content-md5": b64encode(bytes.fromhex(version.etag)).decode()}
        if (put := Put(version.key, {**version.plain.headers, **headers, **digest}, content)).is_valid:
            return put
    return None


def send_batch(client: S3Client, bucket: str, puts: Sequence[Put]) -> dict[str, dict[str, str]]:
    """The response's headers for each key that is known to be stored. The caller copies each other key with a request
    of its own, which then shows the error."""
    if not puts:
        return {}
    path, headers = path_of(bucket, puts[0].key), {BATCH: "true", QUIET: "true"}
    try:
        outcomes = decode(client.send("PUT", path, msgspec.msgpack.encode(puts), {}, headers), list[Outcome])
    except TrilithError:
        return {}
    return {put.key: one for put, one in zip(puts, outcomes, strict=True) if isinstance(one, dict)}
