"""The idempotency key of a request is the same in every release, because a retry may reach an API of another release.

The code of bb3c8c7 computed the vectors. They must never change; a new header gets a new vector.
"""

import hashlib
from pathlib import Path

import msgspec
import pytest

from api.protocols.rest.app import RestDialect
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.request import RestServices
from metaraft.protocol.commands.uploads import CreateUpload
from tests.api.local_metadata import access_over
from tests.api.protocols.s3.dialect_client import ROOT
from tests.api.protocols.s3.local_dialect import completion, running_dialect

type Vector = tuple[str, str, dict[str, str], str, str]
"""Method, target, headers, body, and the key of the request's command."""

CONTENT = {"content-type": "text/plain", "cache-control": "no-store"}
DESCRIBED = CONTENT | {"x-amz-meta-colour": "blue", "x-amz-tagging": "team=a&stage=b"}
ACL = {"x-amz-acl": "authenticated-read"}
REDIRECT = {"x-amz-website-redirect-location": "/elsewhere"}
COPY = {"x-amz-copy-source": "bucket/a"}
OWN_METADATA = {"x-amz-metadata-directive": "REPLACE"}
OWN_TAGS = {"x-amz-tagging-directive": "REPLACE"}
CHECKSUM = {"x-amz-checksum-algorithm": "SHA256"}
PARTS = completion((1, hashlib.md5(b"part").hexdigest()))
TAGS = "<Tagging><TagSet><Tag><Key>team</Key><Value>a</Value></Tag></TagSet></Tagging>"
PAYER = "<RequestPaymentConfiguration><Payer>Requester</Payer></RequestPaymentConfiguration>"
CORS = (
    "<CORSConfiguration><CORSRule><ID>one</ID><AllowedMethod>GET</AllowedMethod><AllowedOrigin>*</AllowedOrigin>"
    "<AllowedHeader>a</AllowedHeader><ExposeHeader>b</ExposeHeader><MaxAgeSeconds>9</MaxAgeSeconds></CORSRule>"
    "</CORSConfiguration>"
)
OWNERSHIP = "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"

S3: list[Vector] = [
    ("PUT", "/bucket?ownershipControls", {}, OWNERSHIP, "c2d9e7d2f429543fedd8811d2e4800a3"),
    ("DELETE", "/bucket?publicAccessBlock", {}, "", "1ef8792d603837804ac151ada763d531"),
    ("PUT", "/bucket/a", {}, "data", "d135271c6137ce517a7e8737760bc834"),
    ("PUT", "/bucket/a", DESCRIBED, "data", "21a0348b94d59fb254b9accf7318850e"),
    ("PUT", "/bucket/a", DESCRIBED | ACL, "data", "73b8732f88fc5d515e7d2aa5b74e45a4"),
    ("PUT", "/bucket/new", {"if-none-match": "*"}, "data", "a0b438f4aa51c66f1a0f85e1b8075039"),
    ("PUT", "/bucket/b", COPY, "", "085e919d10a65e6c753ec139a5ca2a47"),
    ("PUT", "/bucket/b", COPY | ACL | REDIRECT, "", "f45102709eac802b4d22ffa20838ea1c"),
    ("PUT", "/bucket/b", COPY | DESCRIBED | OWN_METADATA | REDIRECT, "", "f8928daf4ca66641de0171ef2df178d4"),
    ("PUT", "/bucket/b", COPY | DESCRIBED | OWN_TAGS, "", "723bbfe1cf337d2469f85580c17373e6"),
    ("PUT", "/bucket/b", COPY | DESCRIBED | OWN_METADATA | OWN_TAGS | ACL, "", "8f4366d3d1dbe541726da5fa13b67288"),
    (
        "PUT",
        "/bucket/b",
        COPY | CHECKSUM | {"x-amz-copy-source-if-none-match": '"0"'},
        "",
        "2cbc931dbd0660f70ed7f1181348640b",
    ),
    ("POST", "/bucket/c?uploads", DESCRIBED | CHECKSUM, "", "aad5784f55392d90a4ec745811e3f36c"),
    ("POST", "/bucket/c?uploads", DESCRIBED | ACL, "", "424442eba200e16b3fd2e23d3abb78e8"),
    ("POST", "/bucket/c?uploads", {}, "", "f03004dd4b0affdc5dfd37e4f3fa7341"),
    ("PUT", "/bucket/c?uploadId={upload}&partNumber=1", {}, "part", "91ba0a193fe88c4bc5d1fb16ab2422d9"),
    ("POST", "/bucket/c?uploadId={upload}", {}, PARTS, "415cdf324f014ac84e6372d071e3f736"),
    # The keys of settings cover the stored name and the stored bytes.
    ("PUT", "/bucket?tagging", {}, TAGS, "d4da650959c4fcdfd0097d43dd428b96"),
    ("PUT", "/bucket?requestPayment", {}, PAYER, "21cbf1401c6a281f6a289010f9c68458"),
    ("PUT", "/bucket?cors", {}, CORS, "626293772c52d629d4d474452f5a44c1"),
    ("DELETE", "/bucket?cors", {}, "", "c6ee8815c614b6461882f33339f0d31a"),
]

REST: list[Vector] = [
    ("PUT", "/buckets/bucket/objects/a", {}, "data", "a1cec9294dda2645b237d28b68046f41"),
    (
        "PUT",
        "/buckets/bucket/objects/a",
        CONTENT | {"x-amz-meta-colour": "blue"},
        "data",
        "86fbea642079755f25801570bb29beee",
    ),
    ("PUT", "/buckets/bucket/objects/b", {"x-copy-source": "bucket/a"}, "", "927f75e4a8efda8a219344fc1252b970"),
    (
        "PUT",
        "/buckets/bucket/objects/b",
        CONTENT | {"x-copy-source": "bucket/a", "x-metadata-directive": "replace"},
        "",
        "4b0b797ed85c520a7b845b0c6f285c7d",
    ),
    ("POST", "/buckets/bucket/uploads?key=c", CONTENT, "", "ac556842680bb6f35d2ac5117901ef60"),
]


class AlwaysRoot:
    """Authentication for the REST dialect."""

    async def authenticate_request(self, request):
        return ROOT, request, None


@pytest.mark.parametrize("vectors", [S3, REST], ids=["s3", "rest"])
async def test_requests_have_the_keys_of_earlier_releases(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, vectors: list[Vector]
) -> None:
    async with running_dialect(tmp_path) as client:
        meta, operations = client.do.meta, client.do.do
        if vectors is REST:
            access = access_over(meta, operations.buckets)
            used = client.do.disks.config, operations, access, access.authorizer, AlwaysRoot()
            client.dialect = RestDialect(RestServices(*used, None, Cursors(bytes(32)), None, None, None))
        keys, upload, apply = [], "", meta.apply

        def recording(command, key, **more):
            nonlocal upload
            if key is not None:
                keys.append(key.hex())
            if not isinstance(command, CreateUpload):
                return apply(command, key, **more)
            done = apply(msgspec.structs.replace(command, nonce=bytes(8)), key, **more)  # keys cover the upload's id
            upload = done.upload.upload_id.hex()
            return done

        monkeypatch.setattr(meta, "apply", recording)
        for method, target, headers, body, _ in vectors:
            retried = {"amz-sdk-invocation-id": "call-1", "idempotency-key": "call-1"}
            response = await client.call(method, target.format(upload=upload), body, headers | retried)
            assert response.status < 300, (target, response.body)
        assert keys == [vector[-1] for vector in vectors]
