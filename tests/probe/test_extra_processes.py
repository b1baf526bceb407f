"""`trilith server` starts extra API processes under load, and ends them at rest.

The processes seem busy while a file exists, so no test depends on the speed of the machine.
"""

import http.client
import json
import os
import re
import signal
import ssl
import time
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import pytest

from cluster.limits import MIB
from cluster.local.public import CERTIFICATE, KEY, replace_ca_and_certificate
from cluster.process import process_start_time, read_pid
from tests.driver import trilith
from tests.load import load_in_threads
from tests.polling import TIMEOUT_S, block_until
from tests.probe.servers import Server
from tests.seeded import random_bytes
from tests.stored.volumes import ROOT

pytestmark = pytest.mark.probe

HOOK = """
import os, sys, time

def thread_time(state=[0, 0]):
    if sizing := sys.modules.get("api.operator.extras.sizing"):
        sizing.ROUNDS_BEFORE_RETIRING = 1
    sys.modules["cluster.machine"].available_cores = lambda: 2
    now = time.monotonic()
    state[:] = now, state[1] + (now - state[0]) * os.path.exists({flag!r})
    return state[1]

time.thread_time = thread_time
"""

BEARER = {"authorization": f"Bearer {':'.join(ROOT)}"}


class Clients(ExitStack):
    """Clients that never retry, and their server."""

    def __init__(self, tmp_path):
        super().__init__()
        self.folder, self.flag, self.tls = tmp_path / "data", tmp_path / "busy", None

    def start(self, *options):
        self.server = self.enter_context(Server(self.folder, *options, new=True))

    def connect(self):
        kind = http.client.HTTPSConnection if self.tls else http.client.HTTPConnection
        options = {"context": self.tls} if self.tls else {}
        return self.enter_context(closing(kind(self.server.url.removeprefix("http://"), timeout=TIMEOUT_S, **options)))

    def client(self, name, *, reconnects=False):
        connection = self.connect()

        def step(number):
            body = f"{name} {number}".encode() * (1000 if number % 4 == 0 else 1)
            call(connection, "PUT", name, body)
            assert call(connection, "GET", name) == body
            if reconnects:
                connection.close()

        return step

    def lines(self, event):
        lines = (self.folder / "run/api-1.log").read_text().split("\n")[:-1]
        return [one for one in map(json.loads, lines) if one["event"] == event]

    def extra_pid(self):
        return self.lines("extra_process_started")[-1]["pid"]

    @contextmanager
    def busy(self):
        """Under load, once an extra process has taken over a connection that was kept alive."""

        def moved():
            return sum("extra" in one and "kept" in one["path"] for one in self.lines("request"))

        before = moved()
        steps = [*(self.client(f"kept-{n}") for n in range(3)), self.client("new", reconnects=True)]
        with load_in_threads(*steps, pause_s=0.2) as rounds:
            self.flag.touch()
            block_until(lambda: moved() > before)
            yield rounds

    def connection_to_extra(self, *, is_extra=True):
        def attempt():
            (connection := self.connect()).request("HEAD", "/buckets/files/objects/new", headers=BEARER)
            with connection.getresponse() as response:
                wanted = response.headers["x-request-id"]
            (line,) = block_until(lambda: [one for one in self.lines("request") if one["request_id"] == wanted])
            return ("extra" in line) == is_extra and connection.sock and connection

        return block_until(attempt)

    def metric(self, pattern):
        text = self.server._operator("GET", "/metrics").body.decode()
        return sum(map(float, re.findall(rf"^trilith_{pattern}.* (\S+)$", text, re.MULTILINE)))


def call(connection, method, key, body=None):
    connection.request(method, f"/buckets/files/objects/{key}", body, BEARER)
    response = connection.getresponse()
    assert response.status < 300
    return response.read()


@contextmanager
def open_upload(connection):
    """An upload that lasts as long as the context."""
    body = random_bytes(MIB)
    connection.request("PUT", "/buckets/files/objects/long", body[:-1], BEARER | {"content-length": str(MIB)})
    yield
    connection.send(body[-1:])
    with connection.getresponse() as response:
        assert (response.status < 300, response.headers["connection"]) == (True, "close")


@pytest.fixture
def real(tmp_path, monkeypatch):
    with Clients(tmp_path) as site:
        (tmp_path / "sitecustomize.py").write_text(HOOK.format(flag=str(site.flag)))
        monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
        yield site


@pytest.fixture
def simulated(tmp_path):
    with Clients(tmp_path) as site:
        exec(HOOK.format(flag=str(site.flag)), {})
        os.environ["MINIO_PROMETHEUS_AUTH_TYPE"] = "public"
        site.start()
        yield site


def start_with_https(real):
    (certs := real.folder.parent / "certs").mkdir()
    replace_ca_and_certificate(certs, ["127.0.0.1"])
    (certs / CERTIFICATE).rename(certs / "public.crt")
    (certs / KEY).rename(certs / "private.key")
    real.tls = ssl._create_unverified_context()
    real.start("--certs-dir", certs)


@pytest.mark.guarantee
def test_no_request_fails_while_an_extra_process_comes_and_goes(real):
    start_with_https(real)
    with real.busy():
        real.flag.unlink()
        block_until(lambda: real.lines("extra_process_ended"))
    assert process_start_time(real.extra_pid()) is None
    assert not real.lines("extra_process_failed")


def test_a_requested_restart_completes_the_requests_of_extra_processes(real):
    real.start()
    with real.busy():
        connection = real.connection_to_extra()
    with open_upload(connection):
        os.kill(read_pid(real.folder / "run/api-1.pid"), signal.SIGURG)
        block_until(lambda: real.lines("stopping"))
    assert len(call(real.connect(), "GET", "long")) == MIB
    assert process_start_time(real.extra_pid()) is None
    with real.busy():
        assert not real.lines("extra_process_failed")


def test_new_connections_wait_while_all_processes_restart_with_new_settings(real):
    def step(_number):
        assert real.server.http.s3("HEAD", "/files").status == 200

    real.start()
    with real.busy():
        pid = real.extra_pid()
    with load_in_threads(step, pause_s=0.05):
        trilith("settings", "set", "s3.region=eu-north-1", "--dir", real.folder)
    assert process_start_time(pid) is None
    assert real.server.http.s3("HEAD", "/files").headers["x-amz-bucket-region"] == "eu-north-1"


def test_new_https_connections_wait_while_the_process_restarts_with_new_settings(real):
    start_with_https(real)
    with load_in_threads(real.client("kept", reconnects=True), pause_s=0.05):
        trilith("settings", "set", "s3.region=eu-north-1", "--dir", real.folder)
    assert len(real.lines("ready")) == 2


@pytest.mark.simulated
def test_status_metrics_and_audit_log_include_the_extra_processes(simulated):
    site = simulated
    with site.busy() as rounds:
        time.sleep(2)
        status = site.server.status()
        assert (status["state"], status["api"]["extra_processes"], site.metric("api_extra_processes")) == ("ok", 1, 1)
        assert [one["name"] for one in status["services"]] == ["api-1", "steward-1"]
        sent = []
        for connection in 10 * [site.connection_to_extra(), site.connection_to_extra(is_extra=False)]:
            connection.request("GET", "/minio/v2/metrics/node")
            text = connection.getresponse().read().decode()
            sent += map(float, re.findall(r"^minio_s3_traffic_sent_bytes.* (\S+)$", text, re.MULTILINE))
        assert (sent, len(sent)) == (sorted(sent), 20)
    site.flag.unlink()
    time.sleep(60)
    assert site.metric("api_extra_processes") == 1  # its idle connections have their usual time
    time.sleep(25)
    assert (site.server.status()["api"]["extra_processes"], site.metric("api_extra_processes")) == (0, 0)
    assert site.metric("http_requests_total.*rest:PUT object") == sum(rounds)
    assert (site.folder / "audit/api-1.jsonl").read_text().count("s3:PutObject") == sum(rounds)


@pytest.mark.simulated
def test_a_trace_has_the_requests_of_an_extra_process_from_its_first_page_on(simulated):
    site = simulated

    def page(query):
        return json.loads(site.server._operator("GET", f"/trace?status=2xx{query}").body)

    with site.busy():
        connection, first = site.connection_to_extra(), page("")
        call(connection, "PUT", "traced", b"")
        second = page(f"&cursor={first['cursor']}")
        found = second["requests"] + page(f"&cursor={second['cursor']}")["requests"]
    assert (first["processes"], first["unreachable"]) == (["api-1"], [])
    assert "/buckets/files/objects/traced" in [one["path"] for one in found]


@pytest.mark.simulated
def test_a_long_upload_keeps_its_process(simulated):
    with simulated.busy():
        with open_upload(simulated.connection_to_extra()):
            simulated.flag.unlink()
            time.sleep(15)
            assert process_start_time(simulated.extra_pid())
        block_until(lambda: simulated.lines("extra_process_ended"))


@pytest.mark.simulated
@pytest.mark.parametrize("name", ["SIGKILL", "SIGTERM", "SIGSTOP"])
def test_a_lost_extra_process_is_replaced_without_an_alert(simulated, name):
    site = simulated
    with site.busy():
        counted, lost = site.metric("http_requests_total.*rest:PUT object"), site.extra_pid()
    os.kill(lost, signal.Signals[name])
    time.sleep(3 if name == "SIGSTOP" else 0)
    with load_in_threads(site.client("new", reconnects=True), pause_s=0.5):
        time.sleep(65 if name == "SIGSTOP" else 2)
    assert (process_start_time(lost), site.server.status()["state"]) == (None, "ok")
    assert site.metric("http_requests_total.*rest:PUT object") > counted
    with site.busy():
        assert site.extra_pid() != lost


@pytest.mark.simulated
def test_all_chunks_are_counted_after_the_crash_of_an_extra_process(simulated):
    def counts():
        return (simulated.folder / "run/steward-1.log").read_text().count("under_replication_counted")

    with simulated.busy():
        before = block_until(counts)
    os.kill(simulated.extra_pid(), signal.SIGKILL)
    block_until(lambda: counts() > before)


@pytest.mark.simulated
@pytest.mark.parametrize("name", ["SIGKILL", "SIGTERM"])
def test_an_extra_process_completes_its_requests_and_ends_with_the_first(simulated, name):
    with simulated.busy():
        connection = simulated.connection_to_extra()
    with open_upload(connection):
        os.kill(read_pid(simulated.folder / "run/api-1.pid"), signal.Signals[name])
        time.sleep(2)
    block_until(lambda: process_start_time(simulated.extra_pid()) is None)


@pytest.mark.simulated
def test_a_new_cluster_key_waits_for_the_extra_processes(simulated):
    with simulated.busy():
        pid = simulated.extra_pid()
    os.kill(pid, signal.SIGSTOP)
    assert "api-1 did not read the new keys" in trilith("cluster-key", "rotate", "--dir", simulated.folder, code=None)
    os.kill(pid, signal.SIGCONT)
    trilith("cluster-key", "rotate", "--dir", simulated.folder)


@pytest.mark.simulated
def test_a_rate_limit_holds_for_all_processes_together(simulated):
    with simulated.busy():
        trilith("bucket", "set", "files", "--limit-requests", "100", "--dir", simulated.folder)
    served = []

    def step(connection, _number):
        connection.request("HEAD", "/buckets/files/objects/new", headers=BEARER)
        with connection.getresponse() as response:
            served.append(response.status == 200)

    with load_in_threads(*(partial(step, simulated.connect()) for _ in range(4)), pause_s=0.016):
        time.sleep(4)
    assert 400 <= sum(served) <= 600 < len(served)
    assert {"extra" in one for one in simulated.lines("request")[-20:]} == {True, False}
