"""A request is refused if any one of its signed bytes is changed, in each form of authentication.

The lowest bit of each byte is flipped in turn. `pytest -s` prints the number of responses by status.
"""

import base64
import hashlib
import hmac
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from email.utils import formatdate
from functools import partial
from urllib.parse import urlencode

import pytest

from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.signed_client import CHUNKS, CHUNKS_TRAILER, UNSIGNED, UNSIGNED_TRAILER, Client, session
from tests.api.whole_cluster import ACCESS, BASIC, KEY, SECRET, WholeCluster, running_cluster
from tests.http_response import HttpResponse

PATH, DATA = "/default/key", "some data"
CHECKSUM = "x-amz-checksum-sha256:" + base64.b64encode(hashlib.sha256(DATA.encode()).digest()).decode()


@dataclass(frozen=True)
class Sent:
    """A request. The signature does not cover `unsigned_body`; of a form it covers only `fields`. One that is not
    `signed` has a key in its headers, which covers nothing else."""

    method: str = "PUT"
    target: str = PATH
    headers: dict[str, str] = field(default_factory=dict)
    body: str = ""
    unsigned_body: str = ""
    fields: dict[str, str] = field(default_factory=dict)
    signed: bool = True

    async def to(self, cluster: WholeCluster) -> HttpResponse:
        body, headers = (self.body + self.unsigned_body).encode(), self.headers
        if self.fields:
            body, headers = browser_forms.body(self.fields, body), {"content-type": browser_forms.CONTENT_TYPE}
        return await cluster.call(self.method, self.target, body, headers, key=None)

    def changed(self) -> Iterator[Sent]:
        """Each request that differs in one signed byte."""
        if self.signed:
            yield from (replace(self, method=each) for each in flipped(self.method))
            # `api.runtime.server.http1`, which these requests do not pass, refuses a target without its first slash.
            yield from (replace(self, target=f"/{each}") for each in flipped(self.target[1:]))
        yield from (replace(self, headers=each) for each in flipped_items(self.headers))
        yield from (replace(self, body=each) for each in flipped(self.body))
        yield from (replace(self, fields=each) for each in flipped_items(self.fields))


def flipped(text: str) -> Iterator[str]:
    return (text[:at] + chr(ord(text[at]) ^ 1) + text[at + 1 :] for at in range(len(text)))


def flipped_items(items: dict[str, str]) -> Iterator[dict[str, str]]:
    for name, value in items.items():
        others = {other: items[other] for other in items if other != name}
        yield from (others | {each: value} for each in flipped(name))
        yield from (others | {name: each} for each in flipped(value))


def signed_headers(client: Client, payload: str, headers: dict[str, str]) -> dict[str, str]:
    """The host is not the one that `WholeCluster.call` adds to a request without any."""
    return client.sign("PUT", f"{PATH}?x-id=PutObject", payload, headers, "store").headers


def header(client: Client) -> Sent:
    headers = signed_headers(client, hashlib.sha256(DATA.encode()).hexdigest(), {"x-amz-meta-a": "b"})
    return Sent(target=f"{PATH}?x-id=PutObject", headers=headers, body=DATA)


def unsigned_payload(client: Client) -> Sent:
    return replace(header(client), headers=signed_headers(client, UNSIGNED, {}), body="", unsigned_body=DATA)


def chunked(payload: str, client: Client) -> Sent:
    headers = {"x-amz-decoded-content-length": str(len(DATA)), "content-encoding": "aws-chunked"}
    if payload != CHUNKS:
        headers["x-amz-trailer"] = CHECKSUM.partition(":")[0]
    signed = client.sign("PUT", PATH, payload, headers, "store")
    if payload == UNSIGNED_TRAILER:
        return Sent(headers=signed.headers, unsigned_body=f"{len(DATA):x}\r\n{DATA}\r\n0\r\n{CHECKSUM}\r\n\r\n")
    first = signed.chunk(signed.seed, DATA.encode())
    last = signed.chunk(first, b"")
    body = f"{len(DATA):x};chunk-signature={first}\r\n{DATA}\r\n0;chunk-signature={last}\r\n"
    if payload == CHUNKS_TRAILER:
        body += f"{CHECKSUM}\r\nx-amz-trailer-signature:{signed.trailer(last, CHECKSUM + '\n')}\r\n"
    return Sent(headers=signed.headers, body=body + "\r\n")


def presigned(client: Client) -> Sent:
    return Sent(
        target=client.presign("PUT", PATH, expires_s=3000, host="store"), headers={"host": "store"}, unsigned_body=DATA
    )


def token_of(client: Client) -> dict[str, str]:
    return {"x-amz-security-token": client.token} if client.token else {}


def signature_v2(client: Client, md5: str, date: str) -> str:
    token = "".join(f"{name}:{value}\n" for name, value in token_of(client).items())
    text = f"PUT\n{md5}\n\n{date}\n{token}{PATH}"
    return base64.b64encode(hmac.digest(client.secret.encode(), text.encode(), "sha1")).decode()


def header_v2(client: Client) -> Sent:
    md5, date = base64.b64encode(hashlib.md5(DATA.encode()).digest()).decode(), formatdate(usegmt=True)
    authorization = f"AWS {client.access}:{signature_v2(client, md5, date)}"
    return Sent(
        headers={"content-md5": md5, "date": date, "authorization": authorization, **token_of(client)}, body=DATA
    )


def presigned_v2(client: Client) -> Sent:
    expires = str(int(time.time()) + 3000)
    query = {"AWSAccessKeyId": client.access, "Expires": expires, "Signature": signature_v2(client, "", expires)}
    return Sent(target=f"{PATH}?{urlencode(query | token_of(client))}", unsigned_body=DATA)


def form(client: Client) -> Sent:
    fields = {"key": "key", **token_of(client)}
    fields = browser_forms.signed("default", fields, access_key=client.access, secret_key=client.secret)
    return Sent("POST", "/default", unsigned_body=DATA, fields=fields)


def form_v2(_root: Client) -> Sent:
    return Sent("POST", "/default", unsigned_body=DATA, fields=browser_forms.signed_v2("default", {"key": "key"}))


def sts(client: Client) -> Sent:
    body, headers = "Action=GetCallerIdentity&Version=2011-06-15", {"content-type": "application/x-www-form-urlencoded"}
    signer = Client(client.cluster, client.access, client.secret, service="sts")
    signed = signer.sign("POST", "/", hashlib.sha256(body.encode()).hexdigest(), headers, "store").headers
    del signed["x-amz-content-sha256"]  # IAM and STS hash the body themselves
    return Sent("POST", "/", signed, body)


def with_key(headers: dict[str, str], _root: Client) -> Sent:
    return Sent(target="/objects/key", headers=headers, unsigned_body=DATA, signed=False)


FORMS: dict[str, Callable[[Client], Sent]] = {
    "header": header,
    "unsigned payload": unsigned_payload,
    "chunks": partial(chunked, CHUNKS),
    "chunks and trailer": partial(chunked, CHUNKS_TRAILER),
    "unsigned chunks": partial(chunked, UNSIGNED_TRAILER),
    "presigned": presigned,
    "form": form,
    "V2 header": header_v2,
    "V2 presigned": presigned_v2,
    "V2 form": form_v2,
    "STS": sts,
    "header with token": header,
    "presigned with token": presigned,
    "form with token": form,
    "V2 header with token": header_v2,
    "V2 presigned with token": presigned_v2,
    "Bearer": partial(with_key, KEY),
    "Basic": partial(with_key, BASIC),
}


@pytest.mark.sample("header", "chunks and trailer", "presigned", "V2 form")
@pytest.mark.parametrize("name", FORMS)
@pytest.mark.slow
async def test_a_request_with_any_changed_byte_is_refused(name: str) -> None:
    async with running_cluster() as cluster:
        root = Client(cluster, ACCESS, SECRET)
        request = FORMS[name](await session(root) if name.endswith("token") else root)
        statuses = Counter[int]()
        for changed in request.changed():
            answer = await changed.to(cluster)
            assert answer.status in ((400, 403, 405) if request.signed else (401,)), (changed, answer.body)
            statuses[answer.status] += 1
        print(f"\n{name}: {dict(sorted(statuses.items()))}")  # noqa: T201 - the counts, with pytest -s
        assert (await cluster.get("/buckets/default/objects")).json["objects"] == []
        answer = await request.to(cluster)  # last: it also shows that none was refused for its age
        assert answer.status in (200, 201, 204), answer.body
