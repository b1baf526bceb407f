"""A cluster on three hosts is upgraded from the latest release, one host after the other, and its feature level is
raised if this version has a higher one, while clients use it.

The hosts are groups of processes with loopback TCP between them, or (as root) network namespaces, with one more for the
clients. Clients retry as S3 clients do behind a load balancer, with each attempt at the next API.
"""

import http.client
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random

import pytest

from chaos.harness.namespaces import host_address, in_host_namespace, namespace_name
from chaos.harness.processes import ClusterProcesses
from cluster.config import FILE_NAME
from cluster.feature_level import LEVEL
from cluster.ports import free_loopback_ports
from metaraft.protocol.model import CODED_BYTES_MIN
from tests.driver import NEEDED, Http, trilith
from tests.driver.real import connected_hosts
from tests.load import load_in_threads
from tests.long_timeouts import use_long_timeouts
from tests.polling import block_until
from tests.ports import move_to_own_ports
from tests.stored.make import IN_EUROPE
from tests.stored.releases import CHECKOUT, RELEASES, copy_program
from trilith import __version__

pytestmark = pytest.mark.probe

RELEASE = RELEASES[-1]

RECORD_IMPORT = "\nimport os; open(f'{__path__[0]}/imported-by-{os.getpid()}', 'w').close()\n"
"""Appended to `cluster/__init__.py` of a release, to prove that a process runs that source."""

HOSTS = (1, 2, 3)
CLIENT_HOST = 4
CLIENTS = 4
ATTEMPTS = 5
"""The default of rclone is 10, of the AWS SDKs 3 to 5."""

START_S = 240
"""Ten processes start at the same time."""

BETWEEN = 50
"""Requests that end between two steps."""


def nodes_of(host: int) -> list[str]:
    """In the order in which they start."""
    return [f"meta-{host}", f"chunk-{host}", f"api-{host}"] + (["steward-1"] if host == 1 else [])


def start(roles: ClusterProcesses, host: int, source: Path) -> None:
    """Start a host's nodes from the source of a release."""
    apart = roles.config.member[host - 1].host == host_address(host)
    inside = ["ip", "netns", "exec", namespace_name(host)] if apart else []
    for name in nodes_of(host):
        roles.start(name, wait=False, wrap=inside + ["env", f"PYTHONPATH={source}"] * (source != CHECKOUT))


class Clients:
    """Clients that store, read, overwrite and delete objects of their own."""

    def __init__(self, roles: ClusterProcesses) -> None:
        self._apis = [Http(roles.access(api=api)) for api in range(len(HOSTS))]
        self._answered: list[int] = []
        self.failed: list[str] = []
        self.stored: dict[str, bytes] = {}

    @contextmanager
    def running(self) -> Iterator[None]:
        with load_in_threads(*(partial(self._step, number, Random(number)) for number in range(CLIENTS)), pause_s=0.2):
            yield

    def wait(self, requests: int) -> None:
        """Wait until this many more requests have ended."""
        goal = len(self._answered) + requests
        block_until(lambda: len(self._answered), lambda count: count >= goal)

    def _step(self, number: int, rng: Random, _round: int) -> None:
        key, stored = f"client-{number}/{rng.randrange(20)}", self.stored
        match rng.randrange(4):
            case 0 | 1:
                data = rng.randbytes(rng.choice((100, 5_000, 300_000)))
                if self._send(rng, "PUT", key, data)[0] in (200, 201):
                    stored[key] = data
            case 2:
                status, body = self._send(rng, "GET", key)
                if (status, body if status == 200 else None) != ((200, stored[key]) if key in stored else (404, None)):
                    self.failed.append(f"GET {key}: {status}, another content")
            case _:
                self._send(rng, "DELETE", key)
                stored.pop(key, None)

    def _send(self, rng: Random, method: str, key: str, body: bytes | None = None) -> tuple[int, bytes]:
        """A request with the retries of an ordinary client."""
        seen: list[object] = []
        api = rng.randrange(len(HOSTS))
        for attempt in range(ATTEMPTS):
            try:
                reply = self._apis[api](method, f"/objects/{key}", body, timeout_s=60)
                if reply.status < 500:
                    self._answered.append(reply.status)
                    return reply.status, reply.body
                seen.append((reply.status, reply.body[:200]))
            except (OSError, http.client.HTTPException) as error:
                seen.append(repr(error))
            api = (api + 1) % len(HOSTS)
            time.sleep(rng.random() * min(20, 2**attempt))
        self.failed.append(f"{method} {key}: {seen}")
        return 0, b""


@pytest.fixture
def release(folder: Path) -> Path:
    """The source of the latest release."""
    source = copy_program(RELEASE.commit, folder.with_name("release"))
    with (source / "cluster/__init__.py").open("a") as module:
        module.write(RECORD_IMPORT)
    return source


@pytest.fixture
def roles(request: pytest.FixtureRequest, folder: Path, release: Path) -> Iterator[ClusterProcesses]:
    """Three hosts with the latest release."""
    init = ("init", str(folder), "--transport", "tcp", "--apis", str(len(HOSTS)))
    line = [sys.executable, "-P", "-m", "api.cli.main", *init]
    subprocess.run(line, check=True, env=os.environ | {"PYTHONPATH": str(release)}, capture_output=True)
    move_to_own_ports(folder)
    file, ports = folder / FILE_NAME, iter(free_loopback_ports(2 * len(HOSTS)))
    text = re.sub(r'(?<=127\.0\.0\.1:)900[01](?=")', lambda _: str(next(ports)), file.read_text())
    with ExitStack() as held:
        if request.param == "namespaces":
            text = "\n\n".join(map(on_its_host, text.split("\n\n")))
            held.enter_context(connected_hosts(CLIENT_HOST))
            held.enter_context(in_host_namespace(CLIENT_HOST))
        file.write_text(text)
        use_long_timeouts(folder)
        made = ClusterProcesses(folder)
        held.callback(made.stop_all)
        for host in HOSTS:
            start(made, host, release)
        made.wait_cluster_ready(timeout_s=START_S)
        assert nodes_running(made, release) == set(made.processes)
        yield made


def nodes_running(roles: ClusterProcesses, release: Path) -> set[str]:
    """The nodes whose processes have imported the source of the release."""
    return {name for name, each in roles.processes.items() if (release / f"cluster/imported-by-{each.pid}").exists()}


def on_its_host(section: str) -> str:
    """A section of the configuration; that of a node gets the address of the host with the node's number."""
    if (node := re.search(r'^name = "[a-z]+-(\d)"', section, re.MULTILINE)) is None:
        return section
    moved = re.sub(r"127\.0\.0\.1|localhost", host_address(int(node[1])), section)
    return moved.replace("insecure_listen = false", "insecure_listen = true")


def levels(roles: ClusterProcesses) -> tuple[int, int]:
    """The feature level, and the one that it can be raised to, as `trilith status` has them."""
    status = json.loads(Http(roles.access(operator=True))("GET", "/status").body)
    return status["level"], status["level_max"]


def versions(roles: ClusterProcesses) -> dict[str, str]:
    """What `trilith level` says about each member, once all respond."""
    ask = partial(trilith, "level", "--dir", roles.folder, code=None)  # it fails during an election
    shown = block_until(ask, lambda done: done.returncode == 0 and "not respond" not in done.stdout).stdout
    return dict(row.split(maxsplit=1) for row in shown.splitlines()[1:])


def raise_level(roles: ClusterProcesses, previous: int) -> None:
    """The last step of an upgrade: `trilith level --raise`, once the status says that it is possible.

    If `previous` is already the highest level, the status must offer no other.
    """
    block_until(lambda: levels(roles), lambda found: found == (previous, LEVEL))  # needs a report of each member
    for level in range(previous + 1, LEVEL + 1):
        assert trilith("level", "--raise", "--dir", roles.folder, code=None).startswith(f"level {level}\n")


def exchange_chunks(roles: ClusterProcesses, stopped: int) -> None:
    """While a host is down, each other API writes a chunk, and reads the other's from the daemons that are left."""
    apis = [Http(roles.access(api=host - 1)) for host in HOSTS if host != stopped]
    for number, api in enumerate(apis):
        target = f"/objects/stage-{stopped}-{number}"
        rest(api, "PUT", target, data := Random(target).randbytes(300_000))
        assert rest(apis[number - 1], "GET", target) == data


def exchange_regions_and_acls(roles: ClusterProcesses, stage: int) -> None:
    """Each API writes a bucket with a region and an object with an ACL, and the next API reads them."""
    apis = [Http(roles.access(api=api)) for api in range(len(HOSTS))]
    for number, api in enumerate(apis):
        bucket, next_api = f"/stage-{stage}-{number}", apis[(number + 1) % len(apis)]
        s3(api, "PUT", bucket, IN_EUROPE, again=409)
        s3(api, "DELETE", f"{bucket}?ownershipControls=")
        s3(api, "DELETE", f"{bucket}?publicAccessBlock=")
        s3(api, "PUT", f"{bucket}/k", b"content")
        s3(api, "PUT", f"{bucket}/k?acl=", s3(api, "GET", f"{bucket}/k?acl=").replace(b"FULL_CONTROL", b"READ_ACP"))
        assert b">EU<" in s3(next_api, "GET", f"{bucket}?location=")
        assert b">READ_ACP<" in s3(next_api, "GET", f"{bucket}/k?acl=")


def exchange_coded_objects(roles: ClusterProcesses, stage: int) -> None:
    """Each API writes a coded, encrypted object that only a snapshot preserves, and the next API reads it."""
    apis, data = [Http(roles.access(api=api)) for api in range(len(HOSTS))], Random(stage).randbytes(CODED_BYTES_MIN)
    for number, api in enumerate(apis):
        bucket, next_api = f"/buckets/coded-{stage}-{number}", apis[(number + 1) % len(apis)]
        rest(api, "PUT", bucket, b'{"coded": "2+1"}', again=409)
        rest(api, "PUT", f"{bucket}/encryption", b'{"mode": "SSE-S3"}')
        rest(api, "PUT", f"{bucket}/objects/k", data)
        rest(api, "POST", f"{bucket}/snapshots", b'{"label": "before"}', again=409)
        rest(api, "PUT", f"{bucket}/objects/k", b"after")
        alias = json.loads(rest(next_api, "GET", f"{bucket}/alias?at=before"))["alias"]
        assert s3(next_api, "GET", f"/{alias}/k") == data


def exchange_compressed_objects(roles: ClusterProcesses, stage: int) -> None:
    """Each API writes a compressed object, whose chunk goes into a pack, and the next API reads it."""
    apis = [Http(roles.access(api=api)) for api in range(len(HOSTS))]
    for number, api in enumerate(apis):
        bucket, next_api = f"/buckets/compressed-{stage}-{number}", apis[(number + 1) % len(apis)]
        rest(api, "PUT", bucket, again=409)
        rest(api, "PUT", f"{bucket}/compression", b'{"compress": true}')
        rest(api, "PUT", f"{bucket}/objects/k", data := 5000 * bucket.encode())
        assert rest(next_api, "GET", f"{bucket}/objects/k") == data
        assert json.loads(rest(next_api, "GET", bucket))["compressed_bytes"] < len(data)


def exchange_version_ids(roles: ClusterProcesses, stage: int) -> dict[str, bytes]:
    """Each API writes two versions, and the next API deletes the newer one by its id. Returns the other versions."""
    apis, kept = [Http(roles.access(api=api)) for api in range(len(HOSTS))], {}
    rest(apis[0], "PUT", "/buckets/versions", again=409)
    rest(apis[0], "PUT", "/buckets/versions/versioning", b'{"versioning": "enabled"}')
    for number, api in enumerate(apis):
        key, next_api = f"{stage}-{number}", apis[(number + 1) % len(apis)]
        older, newer = (
            json.loads(rest(api, "PUT", f"/buckets/versions/objects/{key}", body))["version_id"]
            for body in (key.encode(), b"")
        )
        s3(next_api, "DELETE", f"/versions/{key}?versionId={newer}")
        s3(next_api, "DELETE", f"/versions/{key}?versionId={older}{'0' * 16}", again=400)
        kept[f"/versions/{key}?versionId={older}"] = key.encode()
    return kept


def rest(api: Http, method: str, target: str, body: bytes | None = None, *, again: int = 200) -> bytes:
    """Like `s3`, for the REST API."""
    response = block_until(lambda: api(method, target, body), lambda response: response.status != 503)
    assert response.status in (200, 201, again), (method, target, response.body)
    return response.body


def s3(api: Http, method: str, target: str, body: bytes = b"", *, again: int = 200) -> bytes:
    """The body of a successful response. Retries a 503; `again` is the status if an earlier attempt took effect."""
    response = block_until(lambda: api.s3(method, target, body), lambda response: response.status != 503)
    assert response.status in (200, 204, again), (method, target, response.body)
    return response.body


@pytest.mark.parametrize(
    "roles",
    [pytest.param("loopback", marks=pytest.mark.guarantee), pytest.param("namespaces", marks=NEEDED)],
    indirect=True,
)
def test_no_request_fails_while_the_hosts_are_upgraded_and_the_level_is_raised(
    roles: ClusterProcesses, release: Path
) -> None:
    load, by_id = Clients(roles), {}
    with load.running():
        for host in HOSTS:
            load.wait(BETWEEN)
            for name in reversed(nodes_of(host)):  # the API first: it completes its requests
                roles.stop(name)
            exchange_chunks(roles, host)
            start(roles, host, CHECKOUT)
            for name in nodes_of(host):
                roles.wait_ready(name, timeout_s=START_S)
            roles.wait_cluster_ready(timeout_s=START_S)
            exchange_regions_and_acls(roles, host)
            exchange_coded_objects(roles, host)
            exchange_compressed_objects(roles, host)
            by_id |= exchange_version_ids(roles, host)
            if host == 1:
                older = f"{RELEASE.version}  older than {__version__}"
                assert versions(roles) == {"meta-1": __version__, "meta-2": older, "meta-3": older}
        load.wait(BETWEEN)
        raise_level(roles, RELEASE.level)
        by_id |= exchange_version_ids(roles, 0)
        load.wait(BETWEEN)
    assert load.failed == []
    assert nodes_running(roles, release) == set()
    ended = [name for name, process in roles.processes.items() if process.poll() is not None]
    assert ended == []  # a member ends if its rows differ from those of the others
    assert levels(roles)[0] == LEVEL
    http_to = Http(roles.access())
    assert {target: s3(http_to, "GET", target) for target in by_id} == by_id
    for key, data in load.stored.items():
        assert http_to("GET", f"/objects/{key}").body == data
