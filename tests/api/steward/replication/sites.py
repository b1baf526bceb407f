"""Two whole clusters in one process, and a link between them that a test can cut."""

import json
import re
from collections.abc import Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

import pytest
import trio

from api.core.events.targets import encrypt_target_credentials
from api.protocols.s3.protocol import xml
from metaraft.protocol.commands.targets import SetTarget
from metaraft.protocol.queries.targets import GetTarget
from metaraft.protocol.targets import Target
from tests.api.cli.served import as_root
from tests.api.protocols.s3.local_dialect import completion
from tests.api.protocols.s3.signed_client import Client
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from tests.polling import until

ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
LOCK = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"

BOTH = pytest.mark.parametrize("foreign", [False, True], ids=["trilith", "other store"])

_REQUEST = re.compile(rb"^(?:GET|HEAD|PUT|POST|DELETE) /\S* HTTP/1.1")


def rule(target="far", scope="", *, priority=1, markers="Enabled", existing="Enabled"):
    return (
        f"<Rule><Priority>{priority}</Priority><Filter>{scope}</Filter><Status>Enabled</Status>"
        f"<ExistingObjectReplication><Status>{existing}</Status></ExistingObjectReplication>"
        f"<Destination><Bucket>arn:aws:s3:::{target}</Bucket></Destination>"
        f"<DeleteMarkerReplication><Status>{markers}</Status></DeleteMarkerReplication></Rule>"
    )


def document(*rules):
    return f"<ReplicationConfiguration><Role></Role>{''.join(rules)}</ReplicationConfiguration>".encode()


async def _never(_line):
    return False


@dataclass
class Wire:
    """Forwards connections to a port. While it `is_foreign`, the store behind it does not say that it is Trilith.

    `drops` and `drops_response` get the first line of each request, and may also delay it.
    """

    port: int
    is_foreign: bool = False
    is_truncated: bool = False
    drops: Callable = _never
    drops_response: Callable = _never
    responses: int = 0
    requests: list[str] = field(default_factory=list)

    async def forward(self, near):
        line = ""

        async def up():
            nonlocal line
            async for data in near:
                if found := _REQUEST.match(data):
                    line = found[0].decode().removesuffix(" HTTP/1.1")
                    self.requests.append(line)
                if self.is_truncated or (found and await self.drops(line)):
                    return
                await far.send_all(data)
            await trio.sleep_forever()  # a request is delivered even if its sender has gone

        async def down():
            async for data in far:
                self.responses += 1
                if await self.drops_response(line):
                    return
                await near.send_all(
                    data.replace(b"x-trilith-accepts", b"x-another-accepts") if self.is_foreign else data
                )

        async def until_closed(pump):
            with suppress(trio.BrokenResourceError):
                await pump()
            nursery.cancel_scope.cancel()

        async with near, await trio.open_tcp_stream("127.0.0.1", self.port) as far, trio.open_nursery() as nursery:
            nursery.start_soon(until_closed, up)
            nursery.start_soon(until_closed, down)


class ReplicatingCluster:
    """A cluster with the versioned bucket `data`. Other sites reach it at `url`, through `wire`."""

    def __init__(self, cluster, access, wire, url):
        self.cluster, self.access, self.wire, self.url = cluster, access, wire, url
        self.s3 = Client(cluster, ACCESS, SECRET)
        self.trilith = as_root(AWS_ENDPOINT_URL=access.endpoint)

    async def ok(self, method, target, body=b"", headers=None):
        answer = await self.s3(method, target, body, headers)
        assert answer.status < 300, answer.body
        return answer

    async def put(self, key, body=b"", **headers):
        """Returns the id of the new version."""
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        return (await self.ok("PUT", f"/data/{key}", body, sent)).headers["x-amz-version-id"]

    async def upload(self, key, parts, headers=None):
        """`parts` has the bodies by their numbers."""
        begun = await self.ok("POST", f"/data/{key}?uploads", b"", headers)
        query = f"uploadId={xml.parse(begun.body, 'InitiateMultipartUploadResult').value('UploadId')}"
        etags = [
            (number, (await self.ok("PUT", f"/data/{key}?partNumber={number}&{query}", body)).headers["etag"])
            for number, body in parts.items()
        ]
        await self.ok("POST", f"/data/{key}?{query}", completion(*etags).encode())

    async def add_target(self, other, name="far", *, key=(ACCESS, SECRET), bucket="data", **fields):
        sealed = encrypt_target_credentials(self.cluster.apps.sealer, name, key[1])
        target = Target(name, "s3", other.url, key[0], sealed, bucket=bucket, **fields)
        await self.cluster.commit(SetTarget(target))

    async def change_target(self, name):
        (target,) = (await self.cluster.read(GetTarget(name))).targets
        await self.cluster.commit(SetTarget(target))

    async def replicate(self, *rules):
        """Set the rules, and start the steward."""
        await self.ok("PUT", "/data?replication", document(*rules or [rule()]))
        await self.cluster.start("steward-1")

    async def link(self):
        return (await self.cluster.get("/buckets/data/replication")).json["links"][0]

    async def caught_up(self):
        return await until(self.link, lambda link: not link["waiting"] and not link["searching"])

    async def wait(self, code=0):
        """The output of `--wait`, which must exit with `code`."""
        return (await self.trilith("replication", "list", "data", "--wait", code=code)).output

    async def verify(self, *options, code=0):
        """The key, kind and detail of each finding."""
        done = await self.trilith("replication", "verify", "data", "--json", *options, code=code)
        found, _ = json.JSONDecoder().raw_decode(done.stdout)
        return [f"{one['key']} {one['kind']} {one['detail']}".strip() for one in found["differences"]]

    async def body(self, key):
        """None if the key has no object."""
        response = await self.s3("GET", f"/data/{key}")
        return None if response.status == 404 else response.body

    async def hold(self, key, status="ON", version=None):
        query = "legal-hold" + (f"&versionId={version}" if version else "")
        await self.ok("PUT", f"/data/{key}?{query}", f"<LegalHold><Status>{status}</Status></LegalHold>".encode())

    async def is_held(self, key):
        return (await self.ok("HEAD", f"/data/{key}")).headers.get("x-amz-object-lock-legal-hold") == "ON"

    async def clock(self):
        """The date that a write gets at present, as text that sorts by time."""
        await self.ok("PUT", "/clock")
        await self.ok("PUT", "/clock/now")
        listed = xml.parse((await self.ok("GET", "/clock?versions")).body, "ListVersionsResult")
        await self.ok("DELETE", "/clock/now")
        await self.ok("DELETE", "/clock")
        return next(node.value("LastModified") for node in listed.children if node.name == "Version")

    async def status(self, key):
        return (await self.ok("HEAD", f"/data/{key}")).headers.get("x-amz-replication-status")

    async def history(self):
        """The ETags of each key's versions, the newest first. A delete marker has None."""
        listed = xml.parse((await self.ok("GET", "/data?versions")).body, "ListVersionsResult")
        found = {}
        for node in listed.children:
            if node.name in ("Version", "DeleteMarker"):
                found.setdefault(node.value("Key"), []).append(node.value("ETag"))
        return found


@asynccontextmanager
async def site(*, foreign=False, stewards=1, **options):
    async with running_cluster(stewards=stewards, **options) as cluster, served(cluster) as access:
        cluster.write_key()
        wire = Wire(int(access.endpoint.rpartition(":")[2]), foreign)
        async with trio.open_nursery() as nursery:
            (listener,) = await nursery.start(partial(trio.serve_tcp, wire.forward, 0, host="127.0.0.1"))
            found = ReplicatingCluster(cluster, access, wire, f"http://127.0.0.1:{listener.socket.getsockname()[1]}")
            await found.ok("PUT", "/data")
            await found.ok("PUT", "/data?versioning", ENABLED)
            yield found
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def two_sites(*, foreign=False, **target):
    """The first has the second as its target `far`."""
    async with site(foreign=foreign, cluster_id="far-cluster") as far, site() as near:
        await near.add_target(far, **target)
        yield near, far
