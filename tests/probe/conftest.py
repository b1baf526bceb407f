"""Fixtures of the probe tests: clusters of real processes, each in its own folder, and HTTP clients for them."""

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest

from chaos.harness.local_cluster import LocalCluster
from chaos.harness.processes import ClusterProcesses
from tests import folders
from tests.driver import Http, Site
from tests.long_timeouts import init_cluster
from tests.polling import block_until


def leader_of(roles: ClusterProcesses) -> str:
    """The name of the current leader. Raises TimeoutError."""
    http_to = Http(roles.access(operator=True))
    reply = block_until(lambda: http_to("GET", "/status"), lambda reply: reply.status == 200 and reply.json["leader"])
    return str(reply.json["leader"])


def status_text(cluster: LocalCluster) -> str:
    """The output of `trilith status`, which must succeed once it names a leader. It names none if the leader
    responds late."""
    done = block_until(
        lambda: cluster.run_command("status", str(cluster.folder), "--all", check=False),
        lambda done: "  leader none  " not in done.stdout,
    )
    assert done.returncode == 0, done
    return done.stdout


@pytest.fixture
def site() -> Iterator[Site]:
    """An empty site of the driver."""
    with Site() as made:
        yield made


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
    with LocalCluster(init_cluster(short_folder)) as running:
        yield running


@pytest.fixture
def roles(folder: Path) -> Iterator[ClusterProcesses]:
    """A cluster without a supervisor: killed processes are not restarted."""
    with ClusterProcesses(init_cluster(folder)) as running:
        yield running


@pytest.fixture
def http_to(roles: ClusterProcesses) -> Http:
    """An HTTP client with the root key of the cluster `roles`."""
    return Http(roles.access())


@pytest.fixture
def webhook() -> Iterator[SimpleNamespace]:
    """A webhook for a test without an event loop: its `url`, and the `bodies` that it has accepted."""
    bodies = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response_only(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield SimpleNamespace(url=f"http://127.0.0.1:{server.server_port}/hook", bodies=bodies)
        server.shutdown()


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
