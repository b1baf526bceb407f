"""Fixtures of the probe tests: clusters of real processes, each in its own folder, and HTTP clients for them."""

import http.client
from collections.abc import Iterator, Mapping
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from api.client.endpoint import Access
from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import Roles
from chaos.harness.signing import Signer
from tests import folders
from tests.http_response import HttpResponse
from tests.patience import patient
from tests.polling import PATIENCE_S, block_until


class Http:
    """Sends requests with one access key, each on its own connection; safe to share among threads."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._address = urlsplit(access.endpoint).netloc
        self._signer = Signer(access.access_key, access.secret_key, self._address)

    def __call__(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        *,
        key: bool = True,
        timeout_s: float = PATIENCE_S,
        **headers: str,
    ) -> HttpResponse:
        """Send a native request; names of headers are written with underscores."""
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        if key:
            sent["Authorization"] = f"Bearer {self._access.access_key}:{self._access.secret_key}"
        return self._send(method, path, body, sent, timeout_s)

    def s3(self, method: str, target: str, body: bytes = b"", headers: Mapping[str, str] | None = None) -> HttpResponse:
        """Send a signed S3 request."""
        signed = dict(line.split(": ", 1) for line in self._signer.headers(method, target, body).splitlines())
        return self._send(method, target, body, {**signed, **(headers or {})}, PATIENCE_S)

    def _send(
        self, method: str, path: str, body: bytes | None, headers: dict[str, str], timeout_s: float
    ) -> HttpResponse:
        connection = http.client.HTTPConnection(self._address, timeout=timeout_s)
        try:
            connection.request(method, path, body=body, headers=headers)
            response = connection.getresponse()
            names = {name.lower(): value for name, value in response.getheaders()}
            return HttpResponse(response.status, names, response.read())
        finally:
            connection.close()


def leader_of(roles: Roles) -> str:
    """The name of the current leader. Raises TimeoutError."""
    http_to = Http(roles.access(operator=True))
    reply = block_until(lambda: http_to("GET", "/status"), lambda reply: reply.status == 200 and reply.json["leader"])
    return str(reply.json["leader"])


def status_text(cluster: LocalCluster) -> str:
    """The output of `trilith status`, which must succeed once it names a leader. It names none if the leader
    responds late."""
    done = block_until(
        lambda: cluster.command("status", str(cluster.folder), "--all", check=False),
        lambda done: "  leader none  " not in done.stdout,
    )
    assert done.returncode == 0, done
    return done.stdout


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder with a path short enough for Unix sockets, removed after the test."""
    with folders.short_folder() as made:
        yield made / "c"


@pytest.fixture(scope="module")
def short_folder() -> Iterator[Path]:
    """The same, shared by the tests of a module."""
    with folders.short_folder() as made:
        yield made / "c"


@pytest.fixture(scope="module")
def cluster(short_folder: Path) -> Iterator[LocalCluster]:
    """A supervised cluster of the default shape, shared by the tests of a module: each uses its own keys."""
    with LocalCluster(patient(short_folder)) as running:
        yield running


@pytest.fixture
def roles(folder: Path) -> Iterator[Roles]:
    """A cluster without a supervisor: killed processes are not restarted."""
    with Roles(patient(folder)) as running:
        yield running


@pytest.fixture
def http_to(roles: Roles) -> Http:
    """An HTTP client with the root key of the cluster `roles`."""
    return Http(roles.access())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Show the last errors in each log of a failed test, whose folder is about to be removed."""
    report = yield
    if report.failed:
        for made in filter(None, map(item.funcargs.get, ("folder", "short_folder"))):
            for log in sorted(made.parent.rglob("run/*.log*")):
                if errors := [line for line in log.read_text(errors="replace").splitlines() if '"error"' in line]:
                    report.sections.append((f"errors in {log}", "\n".join(errors[-3:])))
    return report
