"""The pytest plugin. A test that uses the fixture `trilith_store` gets an empty store, with its URL and keys in the
environment.

pytest imports this module in every run, so no part of Trilith is imported or started until a test needs a fixture.
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import IO

import pytest

_SERVE = "import trilith; trilith._serve_tests()"

_ENDPOINT_VARIABLES = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_IAM", "AWS_ENDPOINT_URL_STS")
_CONFLICTING_AWS_VARIABLES = ("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN")


class Server:
    """The Trilith server of one pytest process. Its URLs and keys stay the same for the entire session."""

    endpoint: str
    """The URL of the S3, IAM, STS and REST APIs."""
    operator_endpoint: str
    """The URL of the operator port, which serves the status, the metrics and the web console."""
    access_key: str
    secret_key: str

    def __init__(self, process: subprocess.Popen[bytes], log: IO[bytes]) -> None:
        self._process, self._log = process, log
        self._wait_until_ready()

    def reset(self) -> None:
        """Replace the store with an empty store. Raises RuntimeError if the new store does not start."""
        assert self._process.stdin is not None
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


@contextmanager
def _run_server(*, like_minio: bool) -> Iterator[Server]:
    """Start the server in a subprocess, and stop it when the context exits.

    The server exits when its standard input closes, so it also exits if pytest is killed.
    """
    if sys.platform != "linux":
        raise RuntimeError("Trilith needs Linux: on this system, run the container image `trilith` instead")
    with (
        tempfile.TemporaryFile("a+b") as log,
        subprocess.Popen(  # noqa: S603 - runs Trilith's own code
            [sys.executable, "-P", "-c", _SERVE, "minio" if like_minio else "aws"],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            start_new_session=True,  # Ctrl-C reaches only pytest, which may need the store while it cleans up
        ) as process,
    ):
        try:
            yield Server(process, log)
        finally:
            # Sends text instead of only closing the pipe, which a test's forked process may keep open.
            process.communicate(b"end")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini(
        "trilith_like_minio",
        "make Trilith behave like MinIO where MinIO differs from Amazon S3",
        type="bool",
        default=True,
    )


@pytest.fixture(scope="session")
def trilith_server(pytestconfig: pytest.Config) -> Iterator[Server]:
    """A running Trilith server for the entire session. Use it for clients that outlive a single test."""
    with _run_server(like_minio=pytestconfig.getini("trilith_like_minio")) as server:
        yield server


@pytest.fixture
def trilith_store(trilith_server: Server, monkeypatch: pytest.MonkeyPatch) -> Server:
    """An empty S3 store. During the test, the environment variables of the AWS SDKs point to this store."""
    trilith_server.reset()
    for name in _CONFLICTING_AWS_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    variables = dict.fromkeys(_ENDPOINT_VARIABLES, trilith_server.endpoint) | {
        "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
        "AWS_ACCESS_KEY_ID": trilith_server.access_key,
        "AWS_SECRET_ACCESS_KEY": trilith_server.secret_key,
        "AWS_REGION": "us-east-1",
        "AWS_DEFAULT_REGION": "us-east-1",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    return trilith_server
