"""The pytest plugin. A test that uses the fixture `trilith_store` gets an empty store, with its URL and keys in the
environment.

pytest imports this module in every run, so no part of Trilith is imported or started until a test needs a fixture.

Each pytest process starts its own server, and so does each worker of pytest-xdist.
"""

from __future__ import annotations  # pytest before 8.4.2 evaluates the annotations of fixtures

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:  # pytest reads every name of a plugin, which would resolve a lazy import
    from trilith._local_stores import FixtureServer

_SERVE = "import trilith; trilith._serve_tests()"

_ENDPOINT_VARIABLES = ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_IAM", "AWS_ENDPOINT_URL_STS")
_CONFLICTING_VARIABLES = (
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "TRILITH_PROFILE",
)


@contextmanager
def _run_server(*, like_minio: bool) -> Iterator[FixtureServer]:
    """Start the server in a subprocess, and stop it when the context exits.

    The server exits when its standard input closes, so it also exits if pytest is killed.
    """
    from trilith._local_stores import FixtureServer  # noqa: PLC0415 - see above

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
            yield FixtureServer(process, log)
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
def trilith_server(pytestconfig: pytest.Config) -> Iterator[FixtureServer]:
    """A running Trilith server for the entire session. Use it for clients that outlive a single test."""
    with _run_server(like_minio=pytestconfig.getini("trilith_like_minio")) as server:
        yield server


@pytest.fixture
def trilith_store(trilith_server: FixtureServer, monkeypatch: pytest.MonkeyPatch) -> FixtureServer:
    """An empty S3 store. During the test, the environment variables lead `trilith.Client` and the AWS SDKs to it."""
    trilith_server.reset()
    for name in _CONFLICTING_VARIABLES:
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
