"""Stores for tests, which run as subprocesses on this machine."""

import json
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Self

from trilith._client.client import Client


class LocalCluster:
    """A real Trilith cluster in a temporary directory, on free loopback ports, with an empty bucket named `default`.

    It has one metadata member and one disk. Entering the context starts the cluster, or raises RuntimeError with the
    reason. Leaving the context stops the cluster and deletes its data. That also happens when the calling process
    exits, even through `kill -9`.
    """

    endpoint: str
    """The URL of the S3 and REST APIs."""
    operator_endpoint: str
    """The URL of the operator port, which serves the status, the metrics and the web console."""
    access_key: str
    secret_key: str
    client: Client
    """A client with the root key."""
    directory: Path
    """The cluster's directory, for `trilith COMMAND --dir`."""

    _WAIT_S = 150.0  # timeout for startup and shutdown; after 120 s the supervisor prints what it is waiting for

    def __enter__(self) -> Self:
        if sys.platform != "linux":
            raise RuntimeError("LocalCluster needs Linux: on this system, run the container image `trilith` instead")
        self.directory = Path(tempfile.mkdtemp(prefix="trilith-"))
        with tempfile.TemporaryFile() as output:
            self._process = subprocess.Popen(  # noqa: S603 - runs Trilith's own code
                [sys.executable, "-P", "-c", "import sys, trilith; trilith._serve(sys.argv[1])", self.directory],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,  # Ctrl-C reaches only the caller, which may need the store while it cleans up
            )
            try:
                if not self._wait_until_ready():
                    output.seek(0)
                    raise RuntimeError(f"the cluster did not start: {output.read().decode(errors='replace').strip()}")
            except BaseException:
                self.__exit__()
                raise
        return self

    def _wait_until_ready(self) -> bool:
        file, deadline = self.directory / "endpoints.json", time.monotonic() + self._WAIT_S
        while not file.exists():
            if self._process.poll() is not None or time.monotonic() > deadline:
                return False
            time.sleep(0.02)
        urls, keys = json.loads(file.read_bytes()), json.loads((self.directory / "credentials.json").read_bytes())
        self.endpoint, self.operator_endpoint = urls["object"], urls["operator"]
        self.access_key, self.secret_key = keys["access_key"], keys["secret_key"]
        self.client = _root_client(self)
        if "missing" in urls:
            raise RuntimeError(f"the cluster did not start: {urls['missing']}")
        return True

    def __exit__(self, *_: object) -> None:
        if hasattr(self, "client"):
            self.client.close()
        self._process.terminate()
        try:
            self._process.communicate(timeout=self._WAIT_S)
        finally:
            self._process.kill()
            shutil.rmtree(self.directory, ignore_errors=True)


class FixtureServer:
    """The value of the pytest fixtures `trilith_store` and `trilith_server`: the server of one pytest process. Its URLs
    and keys stay the same for the entire session."""

    endpoint: str
    """The URL of the S3, IAM, STS and REST APIs."""
    operator_endpoint: str
    """The URL of the operator port, which serves the status, the metrics and the web console."""
    access_key: str
    secret_key: str
    client: Client
    """A client with the root key."""

    def __init__(self, process: subprocess.Popen[bytes], log: IO[bytes]) -> None:
        self._process, self._log = process, log
        self._wait_until_ready()
        self.client = _root_client(self)

    def reset(self) -> None:
        """Replace the store with an empty store. Raises RuntimeError if the new store does not start."""
        assert self._process.stdin is not None
        self.client.close()
        self._log.truncate(0)
        with suppress(BrokenPipeError):
            self._process.stdin.write(b"\n")
        self._wait_until_ready()

    def _wait_until_ready(self) -> None:
        assert self._process.stdout is not None
        if not (line := self._process.stdout.readline().strip()):
            self._log.seek(0)
            raise RuntimeError(f"Trilith did not start: {self._log.read().decode(errors='replace').strip()}")
        self.endpoint, self.operator_endpoint, self.access_key, self.secret_key = json.loads(line)


def _root_client(store: LocalCluster | FixtureServer) -> Client:
    return Client(
        store.endpoint,
        access_key=store.access_key,
        secret_key=store.secret_key,
        operator_endpoint=store.operator_endpoint,
    )
