"""64 clients write against a quota, whole and in parts: the usage never exceeds it, and the members stay equal."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import pytest

from api.protocols.s3.protocol import xml
from chaos.harness.processes import ClusterProcesses
from cluster.local.create import ClusterOptions
from tests.driver import Http
from tests.long_timeouts import init_cluster
from tests.polling import block_until

pytestmark = pytest.mark.probe

CLIENTS, ROUNDS, BYTES_MAX = 64, 8, 1_500_000


def send(http, method, target, body=b""):
    """The response, after the retries that an SDK makes. A refusal must be that of the quota."""
    named = {"amz-sdk-invocation-id": Random(f"{method} {target}").randbytes(16).hex()}
    reply = block_until(lambda: http.s3(method, target, body, named), lambda reply: reply.status != 503)
    assert reply.status < 300 or (reply.status, reply.headers["x-error-code"]) == (403, "QuotaExceeded"), reply.body
    return reply


def write(http, number):
    """Returns the sizes of this client's objects and parts that remain, and how many writes were refused."""
    draw, sizes, refused = Random(number), [], 0
    for attempt in range(ROUNDS):
        key, body = f"/default/{number}-{attempt}", draw.randbytes(draw.choice((100, 9_000, 70_000)))
        target = key
        if in_parts := draw.random() < 0.5:
            created = xml.parse(send(http, "POST", f"{key}?uploads=").body, "InitiateMultipartUploadResult")
            target = f"{key}?uploadId={created.value('UploadId')}"
        stored = send(http, "PUT", target.replace("?", "?partNumber=1&"), body)
        if stored.status == 403:
            refused += 1
            continue
        if in_parts and draw.random() < 0.7:
            part = f"<Part><PartNumber>1</PartNumber><ETag>{stored.headers['etag']}</ETag></Part>"
            done = send(http, "POST", target, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode())
            assert done.status == 200, "completing never fails for bytes"
            target = key
        assert http("GET", "/buckets/default/quota").json["quotas"][0]["bytes"] <= BYTES_MAX
        if draw.random() < 0.3:
            assert send(http, "DELETE", target).status == 204
        else:
            sizes.append(len(body))
    return sum(sizes), refused


def test_many_clients_never_go_a_byte_over(folder: Path) -> None:
    with ClusterProcesses(init_cluster(folder, ClusterOptions(apis=2))) as roles:
        clients = [Http(roles.access(api=number % 2)) for number in range(CLIENTS)]
        assert clients[0]("PUT", "/buckets/default/quota", b'{"bytes_max": %d}' % BYTES_MAX).status == 200
        with ThreadPoolExecutor(CLIENTS) as pool:
            kept, refused = map(sum, zip(*pool.map(write, clients, range(CLIENTS)), strict=True))
        assert refused > CLIENTS
        assert clients[1]("GET", "/buckets/default/quota").json["quotas"][0]["bytes"] == kept <= BYTES_MAX
        operator = Http(roles.access(operator=True))
        members = block_until(
            lambda: operator("GET", "/status").json["members"], lambda found: len({m["applied"] for m in found}) == 1
        )
        assert (len(members), len({member["set_hash"] for member in members})) == (3, 1)
