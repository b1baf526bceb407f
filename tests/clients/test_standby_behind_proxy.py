"""A planned promotion under load, while the clients and the standby reach the primary through the example HAProxy."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from types import SimpleNamespace

import pytest

from tests.clients.proxies import running_proxy
from tests.driver import Http, Site
from tests.driver.commands import wait
from tests.driver.standbys import assert_objects, wait_until_caught_up
from tests.seeded import random_bytes
from trilith._client.settings import ConnectionSettings

pytestmark = [pytest.mark.clients, pytest.mark.real_starts]

WRITERS = 4


@pytest.fixture
def site():
    with Site() as made:
        yield made


class Writers:
    """Clients that store objects at the first of several sites that accepts them."""

    def __init__(self, *sites):
        self.bodies, self.acknowledged_at, self.stopping = {}, [], threading.Event()
        self._sites = sites

    def write(self, writer):
        for number in itertools.takewhile(lambda _: not self.stopping.wait(0.05), itertools.count()):
            key, body = f"{writer}-{number}", random_bytes(1_000_000 if number % 20 == 19 else 16_384)
            for site in self._sites:
                with suppress(OSError, HTTPException):
                    if site.s3("PUT", f"/files/{key}", body).status == 200:
                        self.bodies[key] = body
                        self.acknowledged_at.append(time.monotonic())
                        break

    def wait_for_more(self, count):
        wanted = len(self.bodies) + count
        wait(lambda: len(self.bodies) >= wanted)

    @property
    def longest_pause_s(self):
        return max(later - earlier for earlier, later in itertools.pairwise(sorted(self.acknowledged_at)))


def promote_under_load(site, check):
    """Promote a standby, check that it has each acknowledged object, and return the longest pause of the writes."""
    site.start()
    first, second = site.servers[0], site.new_server(is_alone=True)
    objects, operator = (f"127.0.0.1:{port}" for port in first.ports)
    api = SimpleNamespace(object_listen=objects, operator_listen=operator)
    store = SimpleNamespace(roles=SimpleNamespace(config=SimpleNamespace(api=[api])))
    with running_proxy("haproxy.cfg", store, check) as proxy, ThreadPoolExecutor(WRITERS) as pool:
        url, certificate = proxy.url("", "localhost"), str(proxy.folder / "fullchain.pem")
        token = first.run("standby", "add", "second", f"--origin={url}").stdout.strip()
        addresses = f"--address=127.0.0.1:{second.ports[0]}", f"--console-address=127.0.0.1:{second.ports[1]}"
        second.drives, second.variables = [second.new_drive("standby")], {"SSL_CERT_FILE": certificate}
        second.command = ["server", second.folder, *addresses, f"--standby={token}"]
        site.launch(second)
        wait_until_caught_up(second)

        through_proxy = Http(ConnectionSettings(url, *site.key, ca_file=certificate))
        writers = Writers(through_proxy, second.http)
        writing = [pool.submit(writers.write, writer) for writer in range(WRITERS)]
        try:
            writers.wait_for_more(200)
            assert "has all its changes" in second.run("standby", "promote", "--yes")
            writers.wait_for_more(50)
        finally:
            writers.stopping.set()
        assert [one.result() for one in writing] == WRITERS * [None]
        assert_objects(second.http, writers.bodies)
        wait(lambda: first.http("GET", "/minio/health/cluster/read", key=False).status == 503)
        assert through_proxy.s3("GET", "/files/0-0").status == 503
    print(f"{len(writers.bodies)} objects, none lost; writes paused for {writers.longest_pause_s:.1f} s")  # noqa: T201
    return writers.longest_pause_s


def test_a_planned_promotion_through_haproxy_loses_nothing(site):
    promote_under_load(site, "cluster/read")


@pytest.mark.bench
@pytest.mark.parametrize("check", ["live", "cluster/read"])
def test_writes_pause_for_at_most_10_seconds_in_a_planned_promotion(site, check):
    assert promote_under_load(site, check) <= 10
