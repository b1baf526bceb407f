"""Fuzzes the object port and the operator port with HTTP requests for all APIs.

A valid request is mutated before it is signed, so that most requests pass authentication. Some requests are also
mutated after signing. Several requests are pipelined on one connection.
"""

import hashlib
import re
import time
import zlib
from base64 import b64encode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from random import Random
from urllib.parse import quote_from_bytes, urlsplit

import trio

from api.protocols.s3.auth.signing_key import format_error_time
from api.runtime.http.messages import parse_headers
from chaos.fuzz.examples import (
    ExampleRequest,
    encode_form_policy,
    random_form_fields,
    random_request,
    random_xml_request,
)
from chaos.fuzz.mutations import mutate_bytes, shorter_variants, split_bytes_randomly
from chaos.fuzz.run import CASES_PER_CONNECTION, RESPONSE_TIMEOUT_S, BatchOutcome
from chaos.fuzz.signing import CHUNKED, CHUNKED_WITH_TRAILER, UNSIGNED_CHUNKED, RequestSigner
from chaos.harness.http_client import Connection
from cluster.errors import Refused
from trilith._client.settings import ConnectionSettings

EXPECTED_SERVER_ERRORS = frozenset({("501", "NotImplemented"), ("501", ""), ("503", "SlowDown")})
"""The 5xx responses that are expected and do not count as failures, as pairs of status and error code. A response to
HEAD has no error code."""

_TOKENS = (
    *(b"\r\n", b"\n", b"\0", b"%00", b"%", b"%ff%fe", b"\xff", b"\xc3", b" ", b"/", b"//", b"/../", b"?", b"&", b"="),
    *(b"+", b"-1", b"0", b"9" * 30, b"1e999", b"*", b",", b";", b":", b'"', b"'", b"\\u0000", b"\\ud800", b"x" * 3000),
    *(b"<", b">", b"</", b"/>", b"&#0;", b"&#xD800;", b"&x;", b"<!DOCTYPE a [<!ENTITY x 'y'>]>", b"<![CDATA["),
    *(b"<!--", b"{", b"}", b"[" * 200, b"null", b"true", b"chunked", b"versionId=null", b"policy", b"HTTP/1.0"),
    *(b"Transfer-Encoding: chunked\r\n", b"Content-Length: 3\r\n", b"Expect: 100-continue\r\n"),
    *(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
)
_RACE_MESSAGE = b"has just been"
"""A text in the message of a 503 that results from a concurrent change or deletion of the same resource. Such a 503
does not count as a failure."""

_VISIBLE = bytes(range(0x21, 0x7F))
_LINE_ENDS = re.compile(rb"[\0-\x08\n-\x1f\x7f]")
_STATUS = re.compile(rb"HTTP/1\.1 ([2-5][0-9][0-9]) [A-Za-z -]*\r\n")
_LEAF = re.compile(rb"<(\w+)>([^<]*)</\1>")
_OWNER = re.compile(rb"<ID>([^<]+)")
_UPLOAD = re.compile(rb"<UploadId>([^<]+)")
_CODE = re.compile(rb"<Code>(\w+)|\"code\": ?\"(\w+)")
_SIGNED = re.compile("host$|x-amz-|content-(type|md5)$")
_BOUNDARY = "fuzz"
_STREAMED = (CHUNKED, CHUNKED_WITH_TRAILER, UNSIGNED_CHUNKED)


@dataclass(frozen=True, slots=True)
class RequestCase:
    """One fuzz input: an HTTP request that is signed when it is sent.

    * `payload` is the value of x-amz-content-sha256, or empty to use the body's hash.
    * `chunk_bytes` is the chunk size for chunked transfer encoding, or 0 to send a Content-Length.
    * `post_signing_seed` is the seed for mutating the request after signing, or None to skip that step.
    """

    example: ExampleRequest
    is_operator: bool
    payload: str = ""
    chunk_bytes: int = 0
    post_signing_seed: int | None = None


class RequestFuzzer:
    """Generates HTTP requests, and sends them to both ports of an API process.

    With `documents`, it generates only S3 requests with XML bodies.
    """

    def __init__(
        self, ports: ConnectionSettings, operator: ConnectionSettings, seed: int, *, documents: bool = False
    ) -> None:
        self._ports = {False: ports, True: operator}
        self._seed = seed
        self._documents = documents
        self._placeholders: dict[str, str] = {}

    async def prepare(self, number: int) -> None:
        """Create a new bucket with an object and a multipart upload, so that the next cases have resources that no
        earlier case changed."""
        bucket = f"fuzz-{self._seed}-{number}"
        client = Connection(self._ports[False], s3=True)
        await client.request("PUT", f"/{bucket}")
        etag = (await client.request("PUT", f"/{bucket}/key", body=b"content")).headers["etag"]
        created = _UPLOAD.search((await client.request("POST", f"/{bucket}/key?uploads=")).body)
        assert created is not None, "the response to CreateMultipartUpload has no UploadId"
        upload = created[1].decode()
        await client.request("PUT", f"/{bucket}/key?partNumber=1&uploadId={upload}", body=b"content")
        owner = _OWNER.search((await client.request("GET", "/")).body)
        assert owner is not None, "the response to ListBuckets has no owner ID"
        client.close_nowait()
        self._placeholders = {"BUCKET": bucket, "KEY": "key", "UPLOAD": upload, "ETAG": etag.replace('"', "")}
        self._placeholders["OWNER"] = owner[1].decode()

    def generate_case(self, number: int) -> RequestCase:
        """Generate the request with this case number.

        The requests of one connection go to the same port, and only the last two may close the connection.
        """
        connection, random = (
            Random(self._seed << 40 | number // CASES_PER_CONNECTION),
            Random(self._seed << 40 | 1 << 39 | number),
        )
        if self._documents:
            example = random_xml_request(random).with_placeholders_filled(self._placeholders)
            return RequestCase(replace(example, body=_mutate_document(random, example.body)), is_operator=False)
        is_operator = connection.random() < 0.08
        if not is_operator and random.random() < 0.04:
            example = self._generate_upload_form(random)
        else:
            example = random_request(random, is_operator=is_operator).with_placeholders_filled(self._placeholders)
            if random.random() < 0.7:
                example = _mutate_request(random, example)
        streamed = example.login == "s3" and example.method == "PUT" and random.random() < 0.2
        return RequestCase(
            example,
            is_operator,
            payload=random.choice(_STREAMED) if streamed else random.choice(("", "", "", "UNSIGNED-PAYLOAD")),
            chunk_bytes=random.choice((0, 0, 0, 0, 1, 100, 9000)) if len(example.body) < 1000 else 0,
            post_signing_seed=random.getrandbits(32)
            if number % CASES_PER_CONNECTION >= CASES_PER_CONNECTION - 2
            else None,
        )

    def _generate_upload_form(self, random: Random) -> ExampleRequest:
        """Generate a browser upload form (S3 POST Object) whose fields are mutated before the policy is signed."""
        fields = random_form_fields(random)
        name = random.choice(list(fields))
        if random.random() < 0.5:
            fields[name] = mutate_bytes(random, fields[name].encode(), _TOKENS).decode("utf-8", "replace")
        signing = RequestSigner(self._ports[False], "s3")
        fields |= {
            "x-amz-algorithm": "AWS4-HMAC-SHA256",
            "x-amz-credential": signing.credential,
            "x-amz-date": signing.timestamp,
        }
        policy = encode_form_policy(self._placeholders["BUCKET"], fields, format_error_time(time.time() + 600))
        fields |= {"policy": policy, "x-amz-signature": signing.sign_text(policy)}
        parts = [f'name="{name}"\r\n\r\n{value}' for name, value in fields.items()]
        parts.append('name="file"; filename="a.txt"\r\n\r\ncontent')
        body = "".join(f"--{_BOUNDARY}\r\nContent-Disposition: form-data; {part}\r\n" for part in parts)
        data = f"{body}--{_BOUNDARY}--\r\n".encode()
        if random.random() < 0.5:
            data = mutate_bytes(random, data, (*_TOKENS, f"\r\n--{_BOUNDARY}".encode(), b"--", b'filename="'))
        headers = (("content-type", f"multipart/form-data; boundary={_BOUNDARY}"),)
        return ExampleRequest("POST", f"/{self._placeholders['BUCKET']}", "", headers, data, "none")

    async def send(self, cases: Sequence[RequestCase]) -> BatchOutcome:
        """Pipeline all cases on one connection, and read the responses.

        If the server closes the connection early, the remaining cases are sent on a new connection.
        """
        sent, left = BatchOutcome(), list(cases)
        while left and not sent.fault:
            served = await self._send_on_one_connection(left, sent)
            if not served:
                sent.responses["none"] += 1
            del left[: max(1, served)]
        return sent

    async def _send_on_one_connection(self, cases: list[RequestCase], sent: BatchOutcome) -> int:
        """Send the cases on one new connection, record the responses in `sent`, and return the number of responses."""
        access = self._ports[cases[0].is_operator]
        url = urlsplit(access.endpoint)
        random = Random(len(cases))
        data = b"".join(self.encode_request(case) for case in cases)
        received = bytearray()
        may_end = any(case.post_signing_seed is not None for case in cases)
        try:
            with trio.fail_after(RESPONSE_TIMEOUT_S):
                stream = await trio.open_tcp_stream(url.hostname or "", url.port or 80)
                async with stream, trio.open_nursery() as nursery:
                    answered = trio.Event()
                    nursery.start_soon(_receive_responses, stream, received, len(cases), answered)
                    for piece in split_bytes_randomly(random, data):
                        await stream.send_all(piece)
                    if not may_end:
                        await answered.wait()
                    await stream.send_eof()
        except* OSError, trio.BrokenResourceError, trio.ClosedResourceError:
            pass  # the server closed the connection before all requests were sent
        except* trio.TooSlowError:
            sent.fault = (
                f"no response within {RESPONSE_TIMEOUT_S:g} s; the last bytes received were {bytes(received[-300:])!r}"
            )
        found = [(match.start(), match[1].decode()) for match in _STATUS.finditer(received)]
        for index, (start, status) in enumerate(found):
            stop = found[index + 1][0] if index + 1 < len(found) else len(received)
            code = _CODE.search(received, start, stop)
            name = (code[1] or code[2]).decode() if code else ""
            sent.responses[status] += 1
            if (
                status >= "500"
                and (status, name) not in EXPECTED_SERVER_ERRORS
                and received.find(_RACE_MESSAGE, start, stop) < 0
            ):
                sent.fault = (
                    f"response {index + 1} is an unexpected server error: {bytes(received[start:stop])[:1000]!r}"
                )
        return len(found)

    def encode_request(self, case: RequestCase) -> bytes:
        """Sign the request with the current time, and return the bytes to send."""
        example, access = case.example, self._ports[case.is_operator]
        target = _to_bytes(example.path) + (b"?" + _to_bytes(example.query) if example.query else b"")
        path, _, query = target.partition(b"?")
        host = access.endpoint.partition("//")[2].encode()
        headers, body = (
            [(b"Host", host), *((name.encode(), _to_bytes(value)) for name, value in example.headers)],
            example.body,
        )
        if example.login == "bearer":
            headers.append((b"Authorization", f"Bearer {access.access_key}:{access.secret_key}".encode()))
        elif example.login != "none":
            signing = RequestSigner(access, example.login)
            payload = case.payload or hashlib.sha256(body).hexdigest()
            headers.append((b"x-amz-date", signing.timestamp.encode()))
            if example.login == "s3":
                headers.append((b"x-amz-content-sha256", payload.encode()))
            if case.payload in _STREAMED:
                headers.append((b"x-amz-decoded-content-length", b"%d" % len(body)))
            if case.payload in _STREAMED[1:]:
                headers.append((b"x-amz-trailer", b"x-amz-checksum-crc32"))
            signed = {name: value for name, value in _parse_headers_as_server(headers).items() if _SIGNED.match(name)}
            authorization = signing.authorization_header(example.method, path, query, signed, payload)
            headers.append((b"Authorization", authorization.encode()))
            if case.payload in _STREAMED:
                crc = b64encode(zlib.crc32(body).to_bytes(4)).decode()
                body = signing.encode_aws_chunked(body, payload, 8192, f"x-amz-checksum-crc32:{crc}")
        if case.chunk_bytes:
            headers.append((b"Transfer-Encoding", b"chunked"))
            parts = [body[start : start + case.chunk_bytes] for start in range(0, len(body), case.chunk_bytes)]
            body = b"".join(b"%x\r\n%b\r\n" % (len(part), part) for part in (*parts, b""))
        else:
            headers.append((b"Content-Length", b"%d" % len(body)))
        lines = b"".join(b"%b: %b\r\n" % header for header in headers)
        data = b"%b %b HTTP/1.1\r\n%b\r\n%b" % (example.method.encode(), target, lines, body)
        return data if case.post_signing_seed is None else mutate_bytes(Random(case.post_signing_seed), data, _TOKENS)

    def simpler_variants(self, case: RequestCase) -> Iterator[RequestCase]:
        """Yield simpler variants of the case, each without a part of its body, headers, query or chunked encoding."""
        example = case.example
        for body in shorter_variants(example.body):
            yield replace(case, example=replace(example, body=body))
        for left_out in example.headers:
            headers = tuple(header for header in example.headers if header is not left_out)
            yield replace(case, example=replace(example, headers=headers))
        for query in shorter_variants(_to_bytes(example.query)):
            yield replace(case, example=replace(example, query=_to_text(query)))
        if case.payload or case.chunk_bytes:
            yield replace(case, payload="", chunk_bytes=0)

    def describe_case(self, case: RequestCase) -> str:
        """Describe a case by its target port and the bytes of the request."""
        return f"to the {'operator' if case.is_operator else 'object'} port: {self.encode_request(case)!r}"


async def _receive_responses(stream: trio.SocketStream, received: bytearray, count: int, answered: trio.Event) -> None:
    """Receive into `received` until the server closes the connection. Set `answered` after `count` responses."""
    try:
        async for data in stream:
            received += data
            if not answered.is_set() and len(_STATUS.findall(received)) >= count:
                answered.set()
    finally:
        answered.set()


def _mutate_request(random: Random, example: ExampleRequest) -> ExampleRequest:
    """Return a copy of the request with one or two parts mutated. The result is usually still valid HTTP."""

    def mutate_text(text: str) -> bytes:
        return mutate_bytes(random, _to_bytes(text), _TOKENS)

    for _ in range(random.choice((1, 1, 2))):
        match random.randrange(7):
            case 0:
                path = "/" + quote_from_bytes(mutate_text(example.path[1:]), safe=_VISIBLE)
                example = replace(example, path=path)
            case 1 | 2 if example.query:
                example = replace(example, query=quote_from_bytes(mutate_text(example.query), safe=_VISIBLE))
            case 3 if example.headers:
                index = random.randrange(len(example.headers))
                name, value = example.headers[index]
                header = (name, _to_text(_LINE_ENDS.sub(b"", mutate_text(value))))
                example = replace(example, headers=(*example.headers[:index], header, *example.headers[index + 1 :]))
            case 4:
                example = replace(
                    example, method=random.choice(("GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "X"))
                )
            case _:
                example = replace(example, body=_mutate_document(random, example.body))
    return example


def _mutate_document(random: Random, body: bytes) -> bytes:
    """Mutate a request body. An XML body often stays well-formed, but gets different elements or text."""
    leaves = list(_LEAF.finditer(body))
    if not leaves or random.random() < 0.3:
        return mutate_bytes(random, body, _TOKENS)
    leaf = random.choice(leaves)
    name, text = leaf[1], leaf[2]
    match random.randrange(4):
        case 0:
            middle = leaf[0] * random.choice((0, 2, 1100))
        case 1:
            other = random.choice(leaves)
            middle = b"<%b>%b</%b>" % (other[1], text, other[1])
        case _:
            middle = b"<%b>%b</%b>" % (name, _LINE_ENDS.sub(b"", mutate_bytes(random, text, _TOKENS)), name)
    return body[: leaf.start()] + middle + body[leaf.end() :]


def _to_bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _to_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")


def _parse_headers_as_server(headers: Sequence[tuple[bytes, bytes]]) -> dict[str, str]:
    """Parse headers as the server does. Return an empty dict if the server would reject them."""
    try:
        return parse_headers((name.lower(), value.strip(b" \t")) for name, value in headers)
    except Refused:
        return {}
