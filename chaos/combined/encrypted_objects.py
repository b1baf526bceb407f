"""A client that keeps writing, copying and reading objects in a bucket with compression and encryption.

Each read must return a content that is possible for its key, and no file of the cluster may contain the objects'
plaintext.
"""

from contextlib import suppress
from pathlib import Path
from random import Random

import trio

from chaos.combined.checks import RECOVERY_TIMEOUT_S
from chaos.combined.site import WorkloadCluster
from chaos.harness.http_client import Connection, ConnectionFailed
from chaos.load.contents import generate_json_logs
from trilith._client.names import Name
from trilith._client.paths import bucket_path, copy_headers, object_path

KEYS = 8
SIZES = (100, 5000, 300_000)
"""The object sizes, one for each storage path: inline in the metadata, sent inside an RPC call, and sent as a separate
transfer."""

_BUCKET = "encrypted"
_PLAINTEXT_MARKER = b"plain text of an encrypted object"
_COMPRESSION = b'{"compress": true, "encrypted": true}'
_PAUSE_S = 0.2


class EncryptionWorkload:
    """Writes, copies, reads and verifies the objects of an encrypted bucket."""

    def __init__(self, site: WorkloadCluster) -> None:
        self._site = site
        self._connection = Connection(site.access())
        self._random = Random(f"{site.seed} encrypted")
        self._possible_contents: dict[Name, set[bytes]] = {}
        # The contents of unacknowledged writes that may still take effect, keyed by object name.
        self._unacknowledged_contents: dict[Name, set[bytes]] = {}

    async def store(self) -> None:
        """Create the encrypted bucket, and store its initial objects."""
        for path, body in (("", b""), ("/encryption", b'{"mode": "SSE-KMS"}'), ("/compression", _COMPRESSION)):
            response = await self._connection.request("PUT", bucket_path(_BUCKET) + path, body=body)
            assert response.status < 300, response.body
        for number in range(KEYS):
            name, body = Name(_BUCKET, str(number)), self._generate_content()
            response = await self._connection.request("PUT", object_path(name), body=body)
            assert response.status < 300, response.body
            self._possible_contents[name], self._unacknowledged_contents[name] = {body}, set()

    async def run(self) -> None:
        """Write, copy and read random objects until cancelled."""
        while True:
            source, target = self._random.sample([*self._possible_contents], 2)
            if self._random.random() < 0.5:
                await self._write(target, {body := self._generate_content()}, body, {})
            else:
                await self._write(
                    target,
                    self._possible_contents[source] | self._unacknowledged_contents[source],
                    b"",
                    copy_headers(source),
                )
            await self._try_read_and_verify_object(source)
            await trio.sleep(_PAUSE_S)

    async def check(self) -> None:
        """Verify all objects, and search the cluster's files for their plaintext. Records a violation for each
        problem."""
        self._connection.close_nowait()  # `run` may have been cancelled in the middle of a request
        with trio.move_on_after(RECOVERY_TIMEOUT_S) as waited:
            for name in self._possible_contents:
                # The cluster may still be recovering.
                while not await self._try_read_and_verify_object(name):  # noqa: ASYNC110
                    await trio.sleep(_PAUSE_S)
        self._connection.close_nowait()
        if waited.cancelled_caught:
            self._site.record_violation("an encrypted object cannot be read")
        if (file := await trio.to_thread.run_sync(_find_file_with_plaintext, self._site.directory)) is not None:
            self._site.record_violation(f"{file} contains the plaintext of an encrypted object")

    def _generate_content(self) -> bytes:
        make = generate_json_logs if self._random.random() < 0.5 else Random.randbytes
        return _PLAINTEXT_MARKER + make(self._random, self._random.choice(SIZES))

    async def _write(self, name: Name, contents: set[bytes], body: bytes, headers: dict[str, str]) -> None:
        before, lines = (
            self._unacknowledged_contents[name],
            "".join(f"{header}: {value}\r\n" for header, value in headers.items()),
        )
        self._unacknowledged_contents[name] = before | contents
        with suppress(ConnectionFailed):
            if (await self._connection.request("PUT", object_path(name), headers=lines, body=body)).status < 300:
                self._possible_contents[name], self._unacknowledged_contents[name] = contents, before

    async def _try_read_and_verify_object(self, name: Name) -> bool:
        try:
            response = await self._connection.request("GET", object_path(name))
        except ConnectionFailed:
            return False
        if (
            response.status == 200
            and response.body not in self._possible_contents[name] | self._unacknowledged_contents[name]
        ):
            self._site.record_violation(f"the encrypted object {name} has content that does not match its latest write")
        return response.status == 200


def _find_file_with_plaintext(folder: Path) -> Path | None:
    for file in folder.rglob("*"):
        with suppress(OSError):  # the running cluster may remove a file at any time
            if file.is_file():
                with file.open("rb") as opened:
                    tail = b""
                    while piece := opened.read(1 << 24):
                        if _PLAINTEXT_MARKER in tail + piece:
                            return file
                        tail = piece[-len(_PLAINTEXT_MARKER) :]
    return None
