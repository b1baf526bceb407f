"""The pytest plugin: a test with the fixture `trilith_store` gets an empty store, and its keys in the environment.

pytest imports this module in every run, so nothing of Trilith is imported or started until a test needs a fixture.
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

_ENDPOINTS = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_IAM", "AWS_ENDPOINT_URL_STS")
_OF_OTHER_ACCOUNTS = ("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN")


class Server:
    """The server of one pytest process. Its URLs and keys stay the same for the whole session."""

    endpoint: str
    """The URL of the S3, IAM, STS and REST APIs."""
    operator_endpoint: str
    """The URL of status, metrics and the web console."""
    access_key: str
    secret_key: str

    def __init__(self, process: "subprocess.Popen[bytes]", log: IO[bytes]) -> None:
        self._process, self._log = process, log
        self._wait_until_ready()

    def reset(self) -> None:
        """Replace the store by an empty one. Raises RuntimeError if that store does not start."""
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
def _running(*, like_minio: bool) -> Iterator[Server]:
    """The server ends when its standard input closes, and so also with a killed pytest."""
    if sys.platform != "linux":
        raise RuntimeError("Trilith needs Linux: on this system, run the container image `trilith` instead")
    with (
        tempfile.TemporaryFile("a+b") as log,
        subprocess.Popen(  # noqa: S603 - ourselves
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
            process.communicate(b"end")  # a process that a test has forked may keep the pipe open


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("trilith_like_minio", "Trilith follows MinIO where it differs from AWS", type="bool", default=True)


@pytest.fixture(scope="session")
def trilith_server(pytestconfig: pytest.Config) -> Iterator[Server]:
    """The running server of Trilith, for clients that last longer than one test."""
    with _running(like_minio=pytestconfig.getini("trilith_like_minio")) as server:
        yield server


@pytest.fixture
def trilith_store(trilith_server: Server, monkeypatch: pytest.MonkeyPatch) -> Server:
    """An empty S3 store. The variables of the AWS SDKs lead to it during the test."""
    trilith_server.reset()
    for name in _OF_OTHER_ACCOUNTS:
        monkeypatch.delenv(name, raising=False)
    variables = dict.fromkeys(_ENDPOINTS, trilith_server.endpoint) | {
        "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "false",
        "AWS_ACCESS_KEY_ID": trilith_server.access_key,
        "AWS_SECRET_ACCESS_KEY": trilith_server.secret_key,
        "AWS_REGION": "us-east-1",
        "AWS_DEFAULT_REGION": "us-east-1",
    }
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    return trilith_server
