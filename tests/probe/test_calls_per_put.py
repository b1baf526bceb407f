"""Limits the Python calls and the jobs for threads of writes, in the processes of a server on one folder.

The server runs under a seed, so the counts do not depend on the speed of the machine. As in `tests/calls.py`, calls
within libraries are not counted.
"""

import http.client
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import pytest

from chaos.sim.machine.scheduler import WORLD
from cluster.limits import BLOCK_BYTES, KIB, MIB
from tests.api.protocols.s3.signed_client import CHUNKS, Client
from tests.calls import PRODUCT, ROOT, by_file
from tests.driver import Site
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

PUTS = 64

JOBS = {"ThreadCache.start_thread_soon", "DriveThread._start"}


@contextmanager
def counting_servers(role=""):
    """Yields the calls by file and function, and the jobs for threads by process. `role` selects the processes."""
    calls, jobs, own = Counter(), Counter(), WORLD.process
    monitoring, tool = sys.monitoring, sys.monitoring.PROFILER_ID

    def record_start(code, _offset):
        if WORLD.process is not own and WORLD.process.name.startswith(role):
            jobs[WORLD.process.name] += code.co_qualname in JOBS
            if (caller := sys._getframe(1).f_back) and caller.f_code.co_filename.startswith(PRODUCT):
                calls[code.co_filename.removeprefix(ROOT), code.co_qualname] += "/chaos/" not in code.co_filename

    monitoring.use_tool_id(tool, "calls")
    monitoring.register_callback(tool, monitoring.events.PY_START, record_start)
    monitoring.set_events(tool, monitoring.events.PY_START)
    try:
        yield calls, jobs
    finally:
        monitoring.set_events(tool, 0)
        monitoring.free_tool_id(tool)


def in_signed_chunks(access, path, content):
    """The headers and the body that minio-go sends over HTTP."""
    headers = {"x-amz-decoded-content-length": str(len(content))}
    signer, host = Client(None, access.access_key, access.secret_key), urlsplit(access.endpoint).netloc
    signed = signer.sign("PUT", path, CHUNKS, headers, host)
    previous, framed = signed.seed, []
    for start in (*range(0, len(content), BLOCK_BYTES), len(content)):
        previous = signed.chunk(previous, chunk := content[start : start + BLOCK_BYTES])
        framed.append(b"%x;chunk-signature=%s\r\n%s\r\n" % (len(chunk), previous.encode(), chunk))
    return signed.headers, b"".join(framed)


def send_all(access, requests):
    with closing(http.client.HTTPConnection(urlsplit(access.endpoint).netloc)) as connection:
        for method, path, headers, body in requests:
            connection.request(method, path, body, headers)
            with connection.getresponse() as response:
                assert response.status in (200, 204), response.read()


def count_requests(access, requests, clients, role=""):
    """Returns the calls and the jobs of all requests but each client's first, which maps buffers and fills caches."""

    def run(some):
        with ThreadPoolExecutor(clients) as threads:
            list(threads.map(lambda first: send_all(access, some[first::clients]), range(clients)))

    run(requests[:clients])
    with counting_servers(role) as (calls, jobs):
        run(requests[clients:])
    return calls, jobs


def unique_puts(access, count, noise):
    paths = [f"/files/{number:08}" for number in range(count)]
    return [("PUT", path, *in_signed_chunks(access, path, path.encode() + noise[len(path) :])) for path in paths]


def assert_calls(calls, calls_max):
    each = Counter({function: round(count / PUTS, 1) for function, count in calls.items() if count >= PUTS / 2})
    assert calls_max / 2 < calls.total() / PUTS <= calls_max, f"{calls.total() / PUTS} calls:\n{by_file(each)}"


@pytest.mark.simulated
@pytest.mark.parametrize(("clients", "calls_max", "jobs_max"), [(1, 1450, 3.7), (16, 1450, 2.1)])
def test_a_put_of_one_mebibyte_stays_within_its_calls_and_jobs(clients, calls_max, jobs_max):
    site = Site()
    site.start()
    access, noise = site.http.access, random_bytes(MIB)
    requests = unique_puts(access, clients + PUTS, noise)
    calls, jobs = count_requests(access, requests, clients)
    assert_calls(calls, calls_max)
    assert jobs.total() / PUTS <= jobs_max, jobs
    path = requests[-1][1]
    assert site.http.s3("GET", path).body[len(path) :] == noise[len(path) :]


@pytest.mark.simulated
def test_a_small_put_and_its_delete_stay_within_their_calls_in_the_api_process():
    site, clients = Site(), 16
    site.start()
    access = site.http.access
    puts = unique_puts(access, clients + PUTS, random_bytes(64 * KIB))
    signer, host = Client(None, access.access_key, access.secret_key), urlsplit(access.endpoint).netloc
    deletes = [
        ("DELETE", path, signer.sign("DELETE", path, "UNSIGNED-PAYLOAD", {}, host).headers, None)
        for _, path, *_ in puts
    ]
    assert_calls(count_requests(access, puts, clients, "api --")[0], 465)
    assert_calls(count_requests(access, deletes, clients, "api --")[0], 202)
