"""Groups small new objects into batches, so that a single request stores many objects."""

from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec

from api.client.s3 import S3Client, s3_path
from api.migration.importing.direct import DirectClient
from api.migration.importing.listing import Version, Versions
from api.protocols.s3.formats.batches import BYTES_MAX, PUTS_MAX, BatchedPut, BatchedPutResult
from api.protocols.s3.formats.originals import BATCH, QUIET
from cluster.errors import TrilithError
from trilith._client.http import decode


class SmallObjectBatcher:
    """Collects small versions, and passes each full batch to `submit`. A batch counts as full at half of the request
    size limit, which leaves space for keys and headers."""

    def __init__(self, submit: Callable[[Versions], None]) -> None:
        self._submit = submit
        self._waiting: list[Version] = []
        self._bytes = 0

    def add_key_if_batchable(self, versions: Versions) -> bool:
        """Add a key to the batch if it has only one version, and that version is small and can be read directly from
        local files. Return whether the key was added."""
        if len(versions) > 1 or (version := versions[0]).plain is None:
            return False
        self._waiting.append(version)
        self._bytes += version.size
        if len(self._waiting) == PUTS_MAX or self._bytes >= BYTES_MAX // 2:
            self.flush()
        return True

    def flush(self) -> None:
        """Submit the pending versions as a batch, even if the batch is not full."""
        if self._waiting:
            self._submit(tuple(self._waiting))
            self._waiting, self._bytes = [], 0


def read_version_as_batched_put(source: S3Client, version: Version, headers: Mapping[str, str]) -> BatchedPut | None:
    """Read a small version directly from the source's local files, and return its PUT entry for a batch, with the extra
    `headers`. Return None if the version must be sent in a separate request."""
    assert version.plain is not None
    assert isinstance(source, DirectClient), "only a DirectClient lists versions that have `plain` set"
    with suppress(OSError):
        content = source.read_small_content(version.plain)
        digest = {"content-md5": b64encode(bytes.fromhex(version.etag)).decode()}
        if (put := BatchedPut(version.key, {**version.plain.headers, **headers, **digest}, content)).is_valid:
            return put
    return None


def send_batch(client: S3Client, bucket: str, puts: Sequence[BatchedPut]) -> dict[str, dict[str, str]]:
    """Send a batch of PUTs, and return the response headers of each key that is known to be stored.

    The caller copies the remaining keys with individual requests, which then report their errors.
    """
    if not puts:
        return {}
    path, headers = s3_path(bucket, puts[0].key), {BATCH: "true", QUIET: "true"}
    try:
        outcomes = decode(
            client.send_bytes("PUT", path, msgspec.msgpack.encode(puts), {}, headers), list[BatchedPutResult]
        )
    except TrilithError:
        return {}
    return {put.key: one for put, one in zip(puts, outcomes, strict=True) if isinstance(one, dict)}
