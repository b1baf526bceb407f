"""Any input gets a response (S24), and none makes the server buffer or unpack without a limit (S25).

`tests.api.protocols.s3.test_hostile` has the parameters, headers and bodies of each operation. Here are those that are
read before the operation is known: of the connection and of the signature.
"""

import gzip
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from api.protocols.s3.protocol import xml
from cluster.limits import MIB
from tests.api.protocols.s3 import browser_forms
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.signed_client import CHUNKS, UNSIGNED_TRAILER, TwoUsers, code, two_users
from tests.security.anns_bucket import anns_form
from tests.security.raw_client import raw_client

# ---- S24

STATES = (None, b"", b"1", b"x" * 8192, b"\0", b"\xff\xfe")
"""Values of a header; None leaves it out."""

HEADERS = (
    "authorization",
    "content-encoding",
    "content-length",
    "content-md5",
    "content-type",
    "date",
    "expect",
    "host",
    "origin",
    "range",
    "te",
    "transfer-encoding",
    "upgrade",
    "user-agent",
    "x-amz-content-sha256",
    "x-amz-date",
    "x-amz-decoded-content-length",
    "x-amz-security-token",
    "x-amz-trailer",
    "x-forwarded-for",
    "x-forwarded-proto",
)
PARAMETERS = (
    "X-Amz-Algorithm",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-SignedHeaders",
    "X-Amz-Signature",
    "X-Amz-Security-Token",
    "X-Amz-Content-Sha256",
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "Action",
    "Version",
)


def check(answer: bytes, *context: object) -> int:
    """Check a response from the server; returns its status."""
    head, _, body = answer.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 "), context
    status = int(head[9:12])
    assert status < 500 or status == 501, (context, answer)
    if status >= 400:
        assert xml.parse(body, "Error").value("Code"), context
    return status


@pytest.mark.slow
async def test_s24_headers_of_connection_and_signature_may_have_any_value() -> None:
    async with raw_client() as client:
        body, found = b"1\r\nx\r\n0\r\n\r\n", set()
        length = {"x-amz-decoded-content-length": "1"}
        for payload in (CHUNKS, UNSIGNED_TRAILER):
            signed = client.on.ann.sign("PUT", "/anns/new", payload, length, "test").headers
            good = {name.encode(): value.encode() for name, value in signed.items()}
            good[b"content-length"] = b"%d" % len(body)
            for name in HEADERS:
                for state in STATES:
                    headers = {key: value for key, value in good.items() if key != name.encode()}
                    if state is not None:
                        headers[name.encode()] = state
                    sent = b"x" if name == "content-length" else body
                    found.add(check(await client.send(b"/anns/new", headers, sent), name, state and state[:9]))
        assert {200, 400, 403} <= found
        assert check(await client.send(b"/minio/health/live", {b"host": b"test"}, method=b"GET")) == 200


@pytest.mark.slow
async def test_s24_parameters_of_a_signature_may_have_any_value() -> None:
    async with raw_client() as client:
        url = client.on.ann.presign("GET", "/anns/k")
        path, _, query = url.partition("?")
        items = [item for item in query.split("&") if item]
        found = {check(await client.send(url.encode(), {b"host": b"test"}, method=b"GET"))}
        for name in PARAMETERS:
            others = [item for item in items if item.partition("=")[0] != name]
            for state in (None, "", "1", "x" * 8192, "%00", "%ff%fe"):
                written = "&".join(others if state is None else [*others, f"{name}={state}"])
                answer = await client.send(f"{path}?{written}".encode(), {b"host": b"test"}, method=b"GET")
                found.add(check(answer, name, state and state[:9]))
        assert {200, 400, 403} <= found


# ---- S25

UNPACKING = re.compile(
    r"^\s*(lazy )?(from|import) (gzip|bz2|lzma|compression|brotli|tarfile|zipfile)\b|\bzlib\.(?!crc32)|zlib import",
    re.MULTILINE,
)


UNPACKING_NOTHING_OF_CLIENTS = [
    "api/operator/console/files.py",
    "api/operator/console/zips/writer.py",
    "api/steward/report_steps.py",
    "chaos/combined/reported_objects.py",
    "api/migration/importing/hidden_keys.py",  # reads only the names in an archive from the source of an import
    "api/migration/minio/users/export.py",
    "api/host/backup/destination.py",
    "metaraft/snapshot/file_order.py",  # reads its own temporary file
    "api/cli/objects/folders.py",  # reads a listing that it has packed in memory
    "api/cli/output.py",  # reads results that it has packed in memory
    "api/core/data/frames.py",
]
"""Files of the product itself, two writers that only pack, a fault run that reads its own inventories, files that the
operator names, and frames that the server has compressed. The last two are decompressed up to a limit."""

UNPACKING_WITHIN_LIMITS = "api/protocols/s3/minio/archives.py"
"""Reads snowball uploads, only with `s3.like_minio`. `tests/api/protocols/s3/minio/test_archives.py` checks its
limits."""


@pytest.mark.slow
def test_s25_only_the_reader_of_archives_decompresses_what_clients_send() -> None:
    """Elsewhere, of zlib only the checksum is used."""
    root = Path(__file__).parents[2]
    packages = {path.parent for path in root.glob("*/__init__.py")} - {root / "tests"}
    sources = [path for package in packages for path in package.rglob("*.py")]
    found = [str(path.relative_to(root)) for path in sources if UNPACKING.search(path.read_text(encoding="utf-8"))]
    assert sorted(found) == sorted([*UNPACKING_NOTHING_OF_CLIENTS, UNPACKING_WITHIN_LIMITS])


async def test_s25_compressed_bodies_stay_compressed() -> None:
    """An object is stored as it was sent, and a document that is compressed is no document."""
    bomb = gzip.compress(bytes(8 * MIB))
    packed = gzip.compress(b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>")
    encoded = {"content-encoding": "gzip"}
    async with two_users() as on:
        assert (await on.ann("PUT", "/anns/bomb", bomb, encoded)).status == 200
        found = await on.ann("GET", "/anns/bomb", headers={"accept-encoding": "identity"})
        assert (found.body, found.headers["content-encoding"]) == (bomb, "gzip")
        answer = await on.ann("PUT", "/anns?tagging", packed, {**encoded, "content-md5": md5(packed)})
        assert (answer.status, code(answer)) == (400, "MalformedXML")
        answer = await on.ann("PUT", "/anns?policy", gzip.compress(b"{}"), encoded)
        assert (answer.status, code(answer)) == (400, "MalformedPolicy")


def endless(on: TwoUsers) -> Iterator[tuple[str, bytes, bytes]]:
    """Requests with a part that does not end: what it is, how the request begins, and what repeats."""
    put = b"PUT /anns/new HTTP/1.1\r\nHost: test\r\n"
    yield "target", b"GET /", b"a"
    yield "header", put + b"X: ", b"a"
    yield "headers", put, b"a: b\r\n"

    def signed(target: str, payload: str = "UNSIGNED-PAYLOAD", **more: str) -> bytes:
        named = {name.replace("_", "-"): value for name, value in more.items()}
        headers = on.ann.sign("PUT", target, payload, named, "test").headers
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return f"PUT {target} HTTP/1.1\r\n{lines}".encode()

    in_chunks = signed("/anns?policy") + b"Transfer-Encoding: chunked\r\n\r\n"
    yield "size of a chunk", in_chunks, b"0"
    yield "extension of a chunk", in_chunks + b"1;", b"a"
    yield "trailer", in_chunks + b"0\r\nX: ", b"a"
    yield "trailers", in_chunks + b"0\r\n", b"a: b\r\n"
    for payload in (CHUNKS, UNSIGNED_TRAILER):
        start = signed("/anns/new", payload, x_amz_decoded_content_length="1") + LONG
        yield f"size of a chunk in {payload}", start, b"0"
        yield f"extension of a chunk in {payload}", start + b"1;", b"a"
    announced = {"x_amz_decoded_content_length": "0", "x_amz_trailer": "x-amz-checksum-crc32"}
    yield (
        "signed trailer",
        signed("/anns/new", UNSIGNED_TRAILER, **announced) + LONG + b"0\r\nx-amz-checksum-crc32:",
        b"a",
    )
    yield "XML", signed("/anns?tagging", content_md5=md5(b"")) + UNKNOWN, b"<a>"
    yield "policy", signed("/anns?policy") + UNKNOWN, b" "
    post = b"POST %b HTTP/1.1\r\nHost: test\r\n"
    yield "IAM", post % b"/" + b"Content-Type: application/x-www-form-urlencoded\r\n" + UNKNOWN, b"a"
    native = f"Authorization: Bearer {on.ann.access}:{on.ann.secret}\r\n".encode()
    yield "JSON", b"PUT /buckets/new HTTP/1.1\r\nHost: test\r\n" + native + UNKNOWN, b" "
    form = post % b"/anns" + f"Content-Type: {browser_forms.CONTENT_TYPE}\r\n".encode() + LONG
    boundary = f"--{browser_forms.BOUNDARY}\r\n".encode()
    yield "before the first part of a form", form, b"a"
    yield "header of a part", form + boundary + b"Content-Disposition: ", b"a"
    yield "headers of a part", form + boundary, b"a: b\r\n"
    yield "field", form + boundary + b'Content-Disposition: form-data; name="key"\r\n\r\n', b"a"
    fields = b"".join(browser_forms.part(name, value.encode()) for name, value in anns_form({"key": "new"}).items())
    after = fields + browser_forms.part("file", b"x", "a") + boundary
    yield "after the file of a form", form + after + b'Content-Disposition: form-data; name="a"\r\n\r\n', b"a"


LONG = b"Content-Length: 10000000000\r\n\r\n"
UNKNOWN = b"Transfer-Encoding: chunked\r\n\r\n2540be400\r\n"
"""The same length in one chunk."""
SENT_MAX = 64 * MIB
BUFFERED_MAX = 8 * MIB
"""What the buffers of two sockets may have taken before the client sees the response."""


@pytest.mark.slow
async def test_s25_nothing_that_does_not_end_is_buffered() -> None:
    async with raw_client() as client:
        for what, start, filler in endless(client.on):
            sent, answer = await client.send_endless(start, filler, SENT_MAX)
            assert sent < BUFFERED_MAX, what
            assert re.search(rb"HTTP/1.1 4.* (too long|\d+ bytes)", answer, re.DOTALL), (what, answer)
        assert (await client.on.ann("GET", "/anns/new")).status == 404
