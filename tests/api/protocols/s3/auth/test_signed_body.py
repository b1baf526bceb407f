"""Signed bodies: what is verified, and when."""

import hashlib
from collections.abc import AsyncIterator, Iterable, Mapping

import pytest

from api.protocols.s3.auth.payload import HashedPayload, Payload, UnsignedPayload, parse_payload_header
from api.protocols.s3.auth.signed_body import Body, open_body
from api.runtime.http.messages import Request
from cluster.errors import Refused
from tests.api.protocols.s3.auth.chunked_bodies import FORMS, SIGNED, UNSIGNED_TRAILER, chunk_key, frame, key_of
from tests.api.protocols.s3.messages import message
from tests.api.refusals import raises_code

SHA256 = hashlib.sha256(b"abcdef").digest()
CRC = "x-amz-checksum-crc32"


def put(pieces: Iterable[bytes], headers: Mapping[str, str] | None = None, length: int | None = 6) -> Request:
    return message("PUT", "/b/k", {"host": "h", **(headers or {})}, pieces, length)


def chunked(body: bytes, size: str = "6", headers: Mapping[str, str] | None = None) -> Request:
    cut = len(body) // 2
    return put([body[:cut], body[cut:]], {"x-amz-decoded-content-length": size, **(headers or {})}, len(body))


async def read(body: Body) -> bytes:
    return b"".join([piece async for piece in body])


def refused(request: Request, payload: Payload) -> str:
    with pytest.raises(Refused) as caught:
        open_body(request, payload, None)
    return caught.value.code


async def test_an_unsigned_body_is_returned_as_it_is() -> None:
    body = open_body(put([b"abc", b"def"]), UnsignedPayload(), None)
    assert (body.size, body.sha256, body.announced) == (6, None, ())
    assert await read(body) == b"abcdef"
    assert body.trailers() == {}


@pytest.mark.parametrize("is_skipped", [True, False])
async def test_a_body_with_the_signed_hash_is_accepted(is_skipped: bool) -> None:
    body = open_body(put([b"abc", b"def"]), HashedPayload(SHA256), None)
    if is_skipped:
        body.body(digested=True)
    assert (body.size, body.sha256) == (6, SHA256)
    assert await read(body) == b"abcdef"


async def test_a_body_with_another_hash_is_refused_at_its_end() -> None:
    body = open_body(put([b"abc", b"deg"]), HashedPayload(SHA256), None)
    assert [await anext(body), await anext(body)] == [b"abc", b"deg"]
    with pytest.raises(Refused) as caught:
        await anext(body)
    assert caught.value.code == "XAmzContentSHA256Mismatch"
    assert caught.value.detail == {
        "ClientComputedContentSHA256": SHA256.hex(),
        "S3ComputedContentSHA256": hashlib.sha256(b"abcdeg").hexdigest(),
    }


async def test_a_skipped_hash_is_not_checked() -> None:
    body = open_body(put([b"abcdeg"]), HashedPayload(SHA256), None)
    body.body(digested=True)
    assert await read(body) == b"abcdeg"
    assert body.sha256 == SHA256


@pytest.mark.parametrize("name", FORMS)
async def test_framing_is_removed(name: str) -> None:
    form = FORMS[name]
    trailers = {CRC: "AAAAAA=="} if form.trailer else {}
    headers = {"x-amz-trailer": CRC.upper()} if form.trailer else {}
    request = chunked(frame(form, [b"abcd", b"ef"], trailers), headers=headers)
    body = open_body(request, form, key_of(form))
    assert (body.size, body.announced) == (6, tuple(trailers))
    assert body.trailers() == {}
    assert await read(body) == b"abcdef"
    assert body.trailers() == trailers
    assert await read(body) == b""


async def test_trailers_are_not_available_before_the_end() -> None:
    whole = frame(UNSIGNED_TRAILER, [b"abcdef"], {CRC: "AAAAAA=="})
    headers = {"x-amz-decoded-content-length": "6", "x-amz-trailer": CRC}
    body = open_body(put([whole], headers), UNSIGNED_TRAILER, None)
    assert await anext(body) == b"abcdef"
    assert body.trailers() == {}
    with pytest.raises(StopAsyncIteration):
        await anext(body)
    assert body.trailers() == {CRC: "AAAAAA=="}


async def test_a_wrong_chunk_signature_is_refused() -> None:
    request = chunked(frame(SIGNED, [b"abcd", b"ef"], key=chunk_key("6" * 64)))
    with raises_code(Refused, "SignatureDoesNotMatch"):
        await read(open_body(request, SIGNED, chunk_key()))


async def test_errors_of_the_connection_are_raised() -> None:
    class Broken:
        async def __aiter__(self) -> AsyncIterator[bytes]:
            yield b"6\r\nabc"
            raise Refused("RequestTimeout", "too slow")

    request = Request("PUT", b"/b/k", b"", {"x-amz-decoded-content-length": "6"}, Broken(), 20, "", "", 0.0)
    with raises_code(Refused, "RequestTimeout"):
        await read(open_body(request, UNSIGNED_TRAILER, None))


def test_signed_chunks_need_a_signed_request() -> None:
    assert refused(chunked(frame(SIGNED, [b"abcdef"])), SIGNED) == "AccessDenied"


@pytest.mark.parametrize(
    ("size", "code"),
    [(None, "MissingContentLength"), ("", "InvalidArgument"), ("-1", "InvalidArgument"), ("٣", "InvalidArgument")],
)
def test_a_body_in_chunks_needs_a_valid_decoded_length(size: str | None, code: str) -> None:
    headers = {} if size is None else {"x-amz-decoded-content-length": size}
    assert refused(put([], headers), UNSIGNED_TRAILER) == code


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("foo", "InvalidRequest"),
        ("content-md5", "InvalidRequest"),
        ("x-amz-content-sha256", "InvalidRequest"),
        ("x-amz-checksum-bad", "InvalidRequest"),
        (f", {CRC}", "InvalidRequest"),
        (f"{CRC}, x-amz-checksum-sha256", "InvalidRequest"),
        (f"{CRC}, {CRC}", "InvalidRequest"),
    ],
)
def test_only_one_known_checksum_may_be_announced(text: str, code: str) -> None:
    assert refused(chunked(b"", headers={"x-amz-trailer": text}), UNSIGNED_TRAILER) == code


@pytest.mark.parametrize("text", ["", ",", CRC, f"{CRC},", f" {CRC} , ", CRC.upper()])
def test_a_list_of_trailers_may_end_in_commas(text: str) -> None:
    body = open_body(chunked(b"", headers={"x-amz-trailer": text}), UNSIGNED_TRAILER, None)
    assert body.announced == ((CRC,) if text.strip(", ") else ())


@pytest.mark.parametrize("payload", [UnsignedPayload(), HashedPayload(SHA256), SIGNED])
def test_a_trailer_may_be_announced_only_for_a_payload_with_one(payload: Payload) -> None:
    assert refused(put([], {"x-amz-trailer": CRC}), payload) == "MalformedTrailerError"


@pytest.mark.parametrize(
    ("headers", "payload"),
    [
        ({}, UnsignedPayload()),
        ({"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}, UnsignedPayload()),
        ({"x-amz-content-sha256": SHA256.hex().upper()}, HashedPayload(SHA256)),
        ({"x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER"}, UNSIGNED_TRAILER),
    ],
)
def test_the_payload_of_an_anonymous_request_is_parsed(headers: dict[str, str], payload: Payload) -> None:
    assert parse_payload_header(headers) == payload
