"""Limits the Python calls and the jobs for threads of a PUT of 1 MiB, in all processes of a server together.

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
from cluster.limits import BLOCK_BYTES, MIB
from tests.api.protocols.s3.signed_client import CHUNKS, Client
from tests.calls import PRODUCT, ROOT, by_file
from tests.driver import Site
from tests.seeded import random_bytes

pytestmark = pytest.mark.probe

PUTS = 64

JOBS = {"ThreadCache.start_thread_soon", "DriveThread._start"}


@contextmanager
def counting_servers():
    """Yields the calls by file and function, and the jobs for threads by process."""
    calls, jobs, own = Counter(), Counter(), WORLD.process
    monitoring, tool = sys.monitoring, sys.monitoring.PROFILER_ID

    def record_start(code, _offset):
        if WORLD.process is not own:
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


def put_all(access, requests):
    with closing(http.client.HTTPConnection(urlsplit(access.endpoint).netloc)) as connection:
        for path, headers, body in requests:
            connection.request("PUT", path, body, headers)
            with connection.getresponse() as response:
                assert response.status == 200, response.read()


@pytest.mark.simulated
@pytest.mark.parametrize(("clients", "calls_max", "jobs_max"), [(1, 1450, 3.7), (16, 1450, 2.1)])
def test_a_put_of_one_mebibyte_stays_within_its_calls_and_jobs(clients, calls_max, jobs_max):
    site = Site()
    site.start()
    access, noise = site.http.access, random_bytes(MIB)
    paths = [f"/files/{number:08}" for number in range(clients + PUTS)]
    requests = [(path, *in_signed_chunks(access, path, path.encode() + noise[len(path) :])) for path in paths]

    def run(some):
        with ThreadPoolExecutor(clients) as threads:
            list(threads.map(lambda first: put_all(access, some[first::clients]), range(clients)))

    run(requests[:clients])  # the first ones map buffers and create folders
    with counting_servers() as (calls, jobs):
        run(requests[clients:])
    each = Counter({function: round(count / PUTS, 1) for function, count in calls.items() if count >= PUTS / 2})
    assert calls_max / 2 < calls.total() / PUTS <= calls_max, by_file(each)
    assert jobs.total() / PUTS <= jobs_max, jobs
    assert site.http.s3("GET", paths[-1]).body[len(paths[-1]) :] == noise[len(paths[-1]) :]
