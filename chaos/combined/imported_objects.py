"""A client that writes object versions with preassigned ids and dates, as an import does.

Each write is repeated until it is acknowledged, and some writes are sent once more after that. Each version must exist
exactly once, at the right position in its key's history, and must be readable by its id.

The oldest version of each key must expire, because its preassigned date is old enough. Bucket snapshots must still
contain that version.
"""

import itertools
from contextlib import suppress
from random import Random
from typing import NamedTuple

import msgspec
import trio

from api.protocols.s3.formats.originals import ORIGINAL, original_attributes_header
from api.runtime.http.timestamps import iso_time
from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed, Response
from metaraft.protocol.originals import NULL_VERSION_ID, OriginalAttributes
from trilith._client.paths import bucket_path

SNAPSHOTS = 10

_BUCKET = "imported"
_PATH = bucket_path(_BUCKET)
_DATE_MS = 10**12
_EXPIRING_BYTES = 6000
_RULE = {
    "Filter": {"ObjectSizeGreaterThan": _EXPIRING_BYTES - 1},
    "Status": "Enabled",
    # These 9,000 days last only a few hours, because this test shortens a lifecycle day to seconds.
    "NoncurrentVersionExpiration": {"NoncurrentDays": 9000},
}
_PAUSE_S = 0.5


class _ImportedVersion(NamedTuple):
    """An object version to import: its original id, date and ETag, and its content. An empty `body` means a delete
    marker."""

    original: OriginalAttributes
    body: bytes


class ImportWorkload:
    """Imports object versions with preassigned ids and dates, and verifies them at the end."""

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        self._random = Random(f"{site.seed} imported")
        self._versions: dict[str, list[_ImportedVersion]] = {}  # versions of each completely imported key, oldest first

    async def create_bucket_with_rule(self) -> None:
        """Create the versioned bucket and set its lifecycle rule."""
        await self._send_with_retries("PUT", _PATH)
        await self._send_with_retries("PUT", f"{_PATH}/versioning", b'{"versioning": "enabled"}')
        response = await self._send_with_retries("PUT", f"{_PATH}/lifecycle", msgspec.json.encode(_RULE))
        assert response.status < 300, response.body

    async def run(self) -> None:
        """Import the version history of one key after another, until cancelled."""
        for number in itertools.count():
            key, (oldest, *newer) = f"{number:06d}", self._generate_versions()
            # The condition keeps a delayed retry of this write from recreating the object version after it has expired.
            await self._write(key, oldest, "if-none-match: *\r\n")
            if number < SNAPSHOTS:
                await self._send_with_retries(
                    "POST", f"{_PATH}/snapshots", msgspec.json.encode({"label": f"with-{key}"})
                )
            for version in (*newer, self._random.choice(newer)):
                await self._write(key, version)
            self._versions[key] = [oldest, *newer]
            self._site.count("imported keys")
            await trio.sleep(4 * _PAUSE_S)

    async def check(self) -> None:
        """Verify the versions of all imported keys. Records a violation for any difference."""
        for key, versions in self._versions.items():
            with trio.move_on_after(RECOVERY_TIMEOUT_S) as scope:
                await self._check_versions_of_key(key, *versions)
            if scope.cancelled_caught:
                self._site.record_violation(f"{_BUCKET}/{key} cannot be read, or its oldest version has not expired")
                return

    def _generate_versions(self) -> list[_ImportedVersion]:
        """Generate four versions for one key, oldest first.

        Their ids are `null` and those of another store, and Trilith's ids of 32 and of 16 characters.
        """
        random = self._random
        revision = f"{random.randrange(1000):016x}"
        ids = random.sample(
            [f"id-{random.randbytes(9).hex()}", revision + random.randbytes(8).hex(), revision, NULL_VERSION_ID], 4
        )
        sizes = [_EXPIRING_BYTES, *random.sample((0, 100, 5000), 3)]
        return [
            _ImportedVersion(
                OriginalAttributes(one, _DATE_MS + random.randrange(10**6), f"e{size}" if size else ""),
                random.randbytes(size),
            )
            for one, size in zip(ids, sizes, strict=True)
        ]

    async def _write(self, key: str, version: _ImportedVersion, headers: str = "") -> None:
        headers += f"{ORIGINAL}: {original_attributes_header(version.original)[ORIGINAL]}\r\n"
        response = await self._send_with_retries(
            "PUT" if version.body else "DELETE", f"/{_BUCKET}/{key}", version.body, headers
        )
        if (
            response.status >= 300
            or response.headers.get("x-amz-version-id", NULL_VERSION_ID) != version.original.version_id
        ):
            self._site.record_violation(f"the import of {key} as {version.original} returned {response.body!r}")

    async def _check_versions_of_key(self, key: str, oldest: _ImportedVersion, *newer: _ImportedVersion) -> None:
        # Waits for the steward to expire the version.
        while (await self._read_version(_BUCKET, key, oldest)).status != 404:  # noqa: ASYNC110
            await trio.sleep(_PAUSE_S)
        page = msgspec.json.decode((await self._send_with_retries("GET", f"{_PATH}/versions?prefix={key}")).body)
        listed = [(one["version_id"], one["created"], one.get("etag") or "") for one in reversed(page["versions"])]
        if listed != [(one.version_id, iso_time(one.created_ms), one.etag) for one, _ in newer]:
            self._site.record_violation(f"the versions of {_BUCKET}/{key} differ from the imported versions: {listed}")
        readable = [(_BUCKET, version) for version in newer if version.body]
        if int(key) < SNAPSHOTS:
            found = await self._send_with_retries("GET", f"{_PATH}/alias?at=with-{key}")
            readable.append((msgspec.json.decode(found.body)["alias"], oldest))
        for bucket, version in readable:
            if (await self._read_version(bucket, key, version)).body != version.body:
                self._site.record_violation(
                    f"{bucket}/{key} does not return the imported content for the version {version.original}"
                )

    async def _read_version(self, bucket: str, key: str, version: _ImportedVersion) -> Response:
        return await self._send_with_retries("GET", f"/{bucket}/{key}?versionId={version.original.version_id}")

    async def _send_with_retries(self, method: str, target: str, body: bytes = b"", headers: str = "") -> Response:
        """Send an S3 or REST request, and retry it until the response has a status below 500."""
        while True:
            connection = Connection(self._site.access(), s3=not target.startswith(_PATH))
            try:
                with suppress(ConnectionFailed):
                    if (response := await connection.request(method, target, body=body, headers=headers)).status < 500:
                        return response
            finally:
                connection.close_nowait()
            await trio.sleep(_PAUSE_S)
