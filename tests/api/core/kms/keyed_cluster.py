"""A whole cluster with named keys."""

import json
from base64 import b64encode
from unittest.mock import patch
from urllib.parse import urlencode

import trio
from click.testing import Result

from api.cli.check import command
from api.host.admin import check
from api.protocols.s3.protocol import xml
from api.steward.rewrapping import Rewrapping
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.queries.objects import GetObject
from tests.api.cli.served import as_root, invoke
from tests.api.protocols.s3.signed_client import Client, code
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, CLUSTER_KEY, SECRET, WholeCluster

SSE = "x-amz-server-side-encryption"
KEY_ID = f"{SSE}-aws-kms-key-id"
DATA = b"what nobody else may read"


def under(key_id: str, **context: str) -> dict[str, str]:
    """The headers of a write with SSE-KMS."""
    headers = {SSE: "aws:kms", KEY_ID: key_id}
    return headers | ({f"{SSE}-context": b64encode(json.dumps(context).encode()).decode()} if context else {})


async def put(client: Client, key: str, headers: dict[str, str], bucket: str = "default") -> str:
    """Write DATA, and return the error code."""
    return code(await client("PUT", f"/{bucket}/{key}", DATA, headers))


async def get(client: Client, key: str, bucket: str = "default") -> str:
    """Read DATA, and return the error code."""
    answer = await client("GET", f"/{bucket}/{key}")
    assert answer.status != 200 or answer.body == DATA
    return code(answer)


class Keyed:
    def __init__(self, cluster: WholeCluster) -> None:
        self.cluster = cluster
        self.root = Client(cluster, ACCESS, SECRET)

    async def operator(self, method: str, path: str, body: dict | None = None):
        sent = None if body is None else json.dumps(body).encode()
        return await self.cluster.call(method, path, sent, app=self.cluster.apps.operator)

    async def done(self, method: str, path: str, body: dict | None = None):
        return await self.cluster.done(method, path, body, app=self.cluster.apps.operator)

    async def add(self, name: str, **fields) -> dict:
        return await self.done("POST", "/kms", {"name": name, **fields})

    async def user(self, name: str, **fields) -> Client:
        made = await self.done("POST", "/users", {"name": name, **fields})
        return Client(self.cluster, made["access_key"], made["secret_key"])

    async def set_policy(self, user: str, *statements: dict) -> None:
        document = json.dumps({"Version": "2012-10-17", "Statement": statements})
        fields = {"Action": "PutUserPolicy", "Version": "2010-05-08", "UserName": user, "PolicyName": "keys"}
        body = urlencode(fields | {"PolicyDocument": document}).encode()
        iam = Client(self.cluster, ACCESS, SECRET, service="iam")
        answer = await iam("POST", "/", body, {"content-type": "application/x-www-form-urlencoded"})
        assert answer.status == 200, answer.body

    async def begin(self, key: str, headers: dict[str, str]) -> str:
        answer = await self.root("POST", f"/default/{key}?uploads", headers=headers)
        return xml.parse(answer.body, "InitiateMultipartUploadResult").value("UploadId")

    async def complete(self, key: str, upload: str, etag: str) -> str:
        part = xml.group("Part", xml.element("PartNumber", 1), xml.element("ETag", etag))
        document = xml.document("CompleteMultipartUpload", [part])
        return code(await self.root("POST", f"/default/{key}?uploadId={upload}", document))

    async def version(self, key: str):
        return (await self.cluster.read(GetObject("default", key))).version

    async def rewrap(self) -> None:
        """One step of the steward's job."""
        apps = self.cluster.apps
        await Rewrapping(apps.meta, apps.keys, self.cluster.config.timings).rewrap_object_keys_if_due(0)

    async def check(self, *scope: str, cluster_key: bytes = CLUSTER_KEY) -> tuple[int, str]:
        """The exit code and output of `trilith check --read`. A member in memory has no database for the counters."""
        self.cluster.write_key(cluster_key)
        with (
            patch.object(command, "load_cluster_config", lambda _: self.cluster.config),
            patch.object(check, "compare_counters", lambda _: WrongCounters()),
        ):
            done = await trio.to_thread.run_sync(lambda: invoke("check", "--read", *scope, code=None))
        return done.exit_code, done.output

    async def trilith(self, *arguments: str, given: str | None = None, env: dict | None = None) -> Result:
        """Run a command, whatever its exit code. Those of `kms` get the operator port."""
        async with served(self.cluster, operator=arguments[0] == "kms") as access:
            run = as_root("--endpoint", access.endpoint, VAULT_TOKEN="")
            return await run(*arguments, code=None, given=given, **env or {})
