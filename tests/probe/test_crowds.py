"""A server with little memory serves reads and health checks beside crowds of idle connections and slow uploads.

`pytest -s` shows how many uploads were stored, and the peak of the memory that the kernel cannot reclaim.
"""

import http.client
import os
import re
import resource
import selectors
import socket
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

import pytest

from chaos.harness.memory_groups import memory_group
from chaos.harness.signing import Signer
from cluster.limits import MIB
from tests.polling import TIMEOUT_S
from tests.probe.servers import Server
from tests.seeded import random_bytes
from tests.stored.volumes import ROOT

IDLE, UPLOADS, SECONDS, BYTES_PER_S = 5000, 1000, 15, 32_000

pytestmark = [pytest.mark.probe, pytest.mark.long]


def status_of(connection):
    """200, or the code of an error."""
    (response := http.client.HTTPResponse(connection)).begin()
    code = re.search(rb"<Code>(.*)</Code>", response.read())
    return code[1].decode() if code else response.status


@pytest.mark.skipif(not os.access("/sys/fs/cgroup/memory", os.W_OK), reason="needs root and cgroups v1")
@pytest.mark.parametrize(("limit_mib", "stored_min"), [(256, 600), (512, UPLOADS)])
def test_crowds_fit_into_a_memory_limit(limit_mib, stored_min):
    def head_of(method, target, body=b""):
        signature = signer.signature_headers(method, target, body)
        return f"{method} {target} HTTP/1.1\r\nHost: {url.netloc}\r\n{signature}Content-Length: {len(body)}"

    def request(head):
        connection = stack.enter_context(socket.create_connection((url.hostname, url.port), TIMEOUT_S))
        connection.sendall(f"{head}\r\n\r\n".encode())
        return connection

    def check_service():
        assert server.http.s3("GET", "/files/a").body == b"x"
        assert server.http("GET", "/minio/health/live", key=False).status == 200
        anonymous = sum(map(int, re.findall(r"(?m)^(?:rss|shmem) (\d+)", (group.folder / "memory.stat").read_text())))
        sizes.append(anonymous + int((group.folder / "memory.kmem.tcp.usage_in_bytes").read_text()))

    resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])
    photo, sizes = random_bytes(SECONDS * BYTES_PER_S + UPLOADS), []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(dir="/var/tmp")))  # the usual folders are in memory
        group = stack.enter_context(memory_group("crowds"))
        stack.callback(group.kill_processes)
        group.limit(limit_mib * MIB)
        (group.folder / "memory.swappiness").write_text("0")
        (group.folder / "memory.kmem.tcp.limit_in_bytes").write_text(str(limit_mib * MIB))  # starts the accounting
        server = stack.enter_context(Server(folder / "data", enter=group.command_prefix, new=True))
        url = urlsplit(server.url)
        signer = Signer(*ROOT, url.netloc)
        server.put({"a": b"x"})
        read = head_of("GET", "/files/a")
        for _ in range(IDLE // 50):
            assert [*map(status_of, [request(read) for _ in range(50)])] == [200] * 50
            check_service()
        photos = [memoryview(photo)[number : number + SECONDS * BYTES_PER_S] for number in range(UPLOADS)]
        heads = {head_of("PUT", f"/files/{number}", body): body for number, body in enumerate(photos)}
        uploads = {request(head): body for head, body in heads.items()}
        statuses = Counter()
        for start in range(0, SECONDS * BYTES_PER_S, BYTES_PER_S):
            time.sleep(1)  # the clients are slow
            for connection in select_readable(uploads):
                statuses[status_of(connection)] += 1
                connection.close()
                del uploads[connection]
            for connection, body in uploads.items():
                connection.sendall(body[start : start + BYTES_PER_S])
            check_service()
        for number, connection in enumerate(uploads):
            statuses[status_of(connection)] += 1
            if number % 20 == 0:
                check_service()
        print(f"{limit_mib} MiB: {dict(statuses)}, at most {max(sizes) // MIB} MiB")  # noqa: T201
        assert statuses.keys() <= {200, "SlowDown"}
        assert statuses[200] >= stored_min
        assert "oom_kill 0" in (group.folder / "memory.oom_control").read_text().splitlines()


def select_readable(connections):
    """The connections on which the server has responded before the end of the body."""
    with selectors.DefaultSelector() as selector:
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ)
        return [key.fileobj for key, _ in selector.select(0)]
