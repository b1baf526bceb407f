"""The modes of encryption as a client sees them, and each way to write an object with one."""

import base64
import hashlib
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.kms.material import new_key_id, new_named_key_version
from cluster.limits import Limits
from metaraft.protocol.commands.named_keys import AddNamedKey
from metaraft.protocol.queries.objects import GetObject
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import completion
from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from tests.polling import TIMEOUT_S

SSE = "x-amz-server-side-encryption"
LIMITS = Limits(disk_reserve_bytes=0, free_bytes_min=0, free_percent_min=0, map_bytes=1 << 30, part_bytes_min=1)
CUSTOMER_KEY, OTHER_KEY = b"the key that only a client has..", b"the key of some other client...."


def b64(data):
    return base64.b64encode(data).decode()


def customer(key, prefix=SSE):
    """The headers with a client's key."""
    values = {"algorithm": "AES256", "key": b64(key), "key-md5": b64(hashlib.md5(key).digest())}
    return {f"{prefix}-customer-{name}": value for name, value in values.items()}


@dataclass(frozen=True)
class Mode:
    """`write` are the headers of a write, and `key` is the client's key or the name of a named key."""

    name: str
    write: dict = field(default_factory=dict)
    key: bytes | str = ""

    @property
    def read(self):
        return self.write if isinstance(self.key, bytes) else {}

    @property
    def source(self):
        return customer(self.key, "x-amz-copy-source-server-side-encryption") if self.read else {}

    @property
    def has_md5_etag(self):
        return not self.key

    def check(self, answer):
        """Check that a response is a success with the headers of this mode, and no others."""
        assert answer.status < 300, answer
        found = {name: value for name, value in answer.headers.items() if "side-encryption" in name}
        found.pop(f"{SSE}-context", None)
        if isinstance(self.key, str) and self.key:
            arn = found.pop(f"{SSE}-aws-kms-key-id")
            assert arn.startswith("arn:aws:kms:us-east-1:")
            assert arn.endswith(f":key/{self.key}")
        shown = (SSE, f"{SSE}-customer-algorithm", f"{SSE}-customer-key-md5")
        assert found == {name: self.write[name] for name in shown if name in self.write}
        return answer


CONTEXT = b64(json.dumps({"department": "büro"}).encode())
PLAIN = Mode("plain")
S3 = Mode("s3", {SSE: "AES256"})
KMS = Mode("kms", {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "alias/one", f"{SSE}-context": CONTEXT}, "one")
KMS_DEFAULT = Mode("kms-default", {SSE: "aws:kms"}, "default")
CUSTOMER = Mode("customer", customer(CUSTOMER_KEY), CUSTOMER_KEY)
OTHER_CUSTOMER = Mode("other-customer", customer(OTHER_KEY), OTHER_KEY)

ENCRYPTED = (S3, KMS, CUSTOMER)
MODES = (PLAIN, *ENCRYPTED)


def root_call():
    return Call(Principal(ACCESS, "root"), trio.current_time() + TIMEOUT_S, "")


def name_of(mode):
    return mode.name


class Store(Client):
    """Root's client of a cluster with the bucket `bucket` and the named key `one`. Each write checks its responses."""

    async def put(self, key, data, mode, **headers):
        return mode.check(await self("PUT", f"/bucket/{key}", data, mode.write | headers))

    async def form(self, key, data, mode):
        body = browser_forms.body(browser_forms.signed("bucket", {"key": key, **mode.write}), data)
        headers = {"content-type": browser_forms.CONTENT_TYPE}
        return mode.check(await self.cluster.call("POST", "/bucket", body, headers, key=None))

    async def begin(self, key, mode, **headers):
        """Create an upload, and return the target of its requests."""
        answer = mode.check(await self("POST", f"/bucket/{key}?uploads", headers=mode.write | headers))
        return f"/bucket/{key}?uploadId={answer.value('UploadId')}"

    async def part(self, upload, number, data, mode):
        return mode.check(await self("PUT", f"{upload}&partNumber={number}", data, mode.read)).headers["etag"]

    async def complete(self, upload, etags, headers):
        return await self("POST", upload, completion(*enumerate(etags, 1)).encode(), headers)

    async def multipart(self, key, parts, mode):
        upload = await self.begin(key, mode)
        etags = [await self.part(upload, number, data, mode) for number, data in enumerate(parts, 1)]
        return mode.check(await self.complete(upload, etags, mode.read))

    async def copy(self, source, origin, key, mode, **headers):
        headers |= {"x-amz-copy-source": f"bucket/{source}", **origin.source, **mode.write}
        return mode.check(await self("PUT", f"/bucket/{key}", headers=headers))

    async def part_copy(self, source, origin, key, mode, sizes):
        upload, etags, at = await self.begin(key, mode), [], 0
        for number, size in enumerate(sizes, 1):
            headers = {"x-amz-copy-source": f"bucket/{source}", **origin.source, **mode.read}
            headers |= {"x-amz-copy-source-range": f"bytes={at}-{at + size - 1}"} if size else {}
            etags.append(mode.check(await self("PUT", f"{upload}&partNumber={number}", headers=headers)).value("ETag"))
            at += size
        return mode.check(await self.complete(upload, etags, mode.read))

    async def get(self, key, mode, **headers):
        return mode.check(await self("GET", f"/bucket/{key}", headers=mode.read | headers))

    async def found(self, key):
        """The rows of an object."""
        return await self.cluster.apps.meta.read(GetObject("bucket", key), deadline=trio.current_time() + TIMEOUT_S)

    async def set_default(self, rule):
        document = f"<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>"
        return await self("PUT", "/bucket?encryption", document.encode())


def by_default(algorithm, key=""):
    """The part of a rule with a bucket's default."""
    inner = f"<SSEAlgorithm>{algorithm}</SSEAlgorithm>" + (key and f"<KMSMasterKeyID>{key}</KMSMasterKeyID>")
    return f"<ApplyServerSideEncryptionByDefault>{inner}</ApplyServerSideEncryptionByDefault>"


@asynccontextmanager
async def running_store(**options):
    async with running_cluster(**{"limits": LIMITS} | options) as cluster:
        store, key_id = Store(cluster, ACCESS, SECRET), new_key_id()
        assert (await store("PUT", "/bucket")).status == 200
        command = AddNamedKey("one", key_id, new_named_key_version(cluster.apps.sealer, key_id, 1))
        await cluster.apps.meta.commit(command, deadline=trio.current_time() + TIMEOUT_S)
        yield store
