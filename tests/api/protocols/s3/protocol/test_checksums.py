"""Checksums in the headers and trailers of requests, and in responses."""

import base64
import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.protocols.s3.protocol.checksums import (
    ALGORITHMS,
    DEFAULT,
    HEADERS,
    checksum_elements,
    checksum_headers,
    expected_digests,
    has_body_checksum,
    parse_checksum_algorithm,
    parse_completion_checksum,
    primary_checksum,
)
from api.runtime.http.digests import DIGESTS, ExpectedDigests
from api.runtime.http.messages import RequestBody
from cluster.errors import Refused
from metaraft.protocol.model import Checksum, ChecksumAlgorithm
from tests.api.local_operations import digest
from tests.api.protocols.s3.local_dialect import b64, crc32, md5, sha1, sha256
from tests.api.refusals import raises_code

CRC32 = crc32(b"content")


class Trailing:
    """A payload with trailers or a signed hash."""

    def __init__(self, *announced: str, trailers: dict[str, str] | None = None, sha256: bytes | None = None) -> None:
        self.size: int | None = 7
        self.sha256 = sha256
        self.announced = announced
        self._trailers = trailers or {}

    def body(self, *, digested: bool = False) -> RequestBody:
        raise AssertionError(f"the body must not be read ({digested})")

    def trailers(self) -> dict[str, str]:
        return self._trailers


def refused(headers: dict[str, str], payload: Trailing | None = None) -> tuple[str, str]:
    with pytest.raises(Refused) as caught:
        expected_digests(headers, payload, DEFAULT)
    return caught.value.code, caught.value.message


def test_a_request_without_a_checksum_gets_the_default_algorithm() -> None:
    assert expected_digests({}, Trailing(), DEFAULT) == ExpectedDigests(algorithms=("CRC64NVME",))
    assert expected_digests({}, None, ()) == ExpectedDigests(algorithms=())


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_checksum_header_gives_the_value_and_the_stored_algorithm(algorithm: ChecksumAlgorithm) -> None:
    value = digest(algorithm, b"x")
    found = expected_digests({HEADERS[algorithm]: b64(value), "content-md5": md5(b"x")}, Trailing(), DEFAULT)
    assert found.algorithms == (algorithm,)
    assert found.values == {algorithm: value, "MD5": hashlib.md5(b"x").digest()}
    assert found.late is None


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_a_trailer_is_computed_from_the_start_and_compared_at_the_end(algorithm: ChecksumAlgorithm) -> None:
    value = bytes(range(DIGESTS[algorithm].size))
    payload = Trailing("x-other", HEADERS[algorithm], trailers={HEADERS[algorithm]: b64(value)})
    found = expected_digests({"x-amz-sdk-checksum-algorithm": algorithm.lower()}, payload, DEFAULT)
    assert found.algorithms == (algorithm,)
    assert found.values == {}
    assert found.late is not None
    assert found.late().values == {algorithm: value}


def test_a_missing_announced_trailer_is_refused() -> None:
    found = expected_digests({}, Trailing("x-amz-checksum-crc32"), DEFAULT)
    assert found.late is not None
    with raises_code(Refused, "MalformedTrailerError"):
        found.late()


def test_an_invalid_checksum_in_a_trailer_is_refused() -> None:
    payload = Trailing("x-amz-checksum-crc32", trailers={"x-amz-checksum-crc32": "AAA"})
    found = expected_digests({}, payload, DEFAULT)
    assert found.late is not None
    with pytest.raises(Refused) as caught:
        found.late()
    assert caught.value.message == "Value for x-amz-checksum-crc32 trailing header is invalid."


def test_a_signed_hash_has_its_own_error_code() -> None:
    signed = hashlib.sha256(b"content").digest()
    found = expected_digests({}, Trailing(sha256=signed), DEFAULT)
    assert (found.values, found.sha256_code) == ({"SHA256": signed}, "XAmzContentSHA256Mismatch")
    both = expected_digests({"x-amz-checksum-sha256": sha256(b"content")}, Trailing(sha256=signed), DEFAULT)
    assert (both.values, both.algorithms) == ({"SHA256": signed}, ("SHA256",))


def test_different_values_for_one_algorithm_are_refused() -> None:
    assert refused({"x-amz-checksum-sha256": sha256(b"other")}, Trailing(sha256=bytes(32)))[0] == "BadDigest"
    assert refused({"x-amz-checksum-md5": md5(b"other"), "content-md5": md5(b"one")})[0] == "BadDigest"


MULTIPLE = "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed."


@pytest.mark.parametrize(
    ("headers", "announced", "message"),
    [
        ({"x-amz-checksum-crc32": CRC32, "x-amz-checksum-sha1": sha1(b"content")}, (), MULTIPLE),
        ({"x-amz-checksum-crc32": CRC32}, ("x-amz-checksum-crc32",), MULTIPLE),
        ({}, ("x-amz-checksum-crc32", "x-amz-checksum-sha1"), MULTIPLE),
        ({"x-amz-checksum-crc32": ""}, (), "Value for x-amz-checksum-crc32 header is invalid."),
        ({"x-amz-checksum-crc32": CRC32[:-1]}, (), "Value for x-amz-checksum-crc32 header is invalid."),
        ({"x-amz-checksum-crc32": CRC32 + "\n"}, (), "Value for x-amz-checksum-crc32 header is invalid."),
        ({"x-amz-checksum-crc32": "é"}, (), "Value for x-amz-checksum-crc32 header is invalid."),
        ({"x-amz-checksum-crc32": sha1(b"")}, (), "Value for x-amz-checksum-crc32 header is invalid."),
        ({"x-amz-checksum-md4": "AA=="}, (), "The algorithm type you specified in x-amz-checksum- header is invalid."),
        (
            {"x-amz-sdk-checksum-algorithm": "CRC32"},
            (),
            "x-amz-sdk-checksum-algorithm specified, but no corresponding x-amz-checksum-* or x-amz-trailer headers"
            " were found.",
        ),
        (
            {"x-amz-sdk-checksum-algorithm": "SHA1", "x-amz-checksum-crc32": CRC32},
            (),
            "Value for x-amz-sdk-checksum-algorithm header is invalid.",
        ),
    ],
)
def test_contradictory_headers_are_refused(headers: dict[str, str], announced: tuple[str, ...], message: str) -> None:
    assert refused(headers, Trailing(*announced)) == ("InvalidRequest", message)


@pytest.mark.parametrize("text", ["", "x", "AAAA", md5(b"x") + "=", sha1(b"x"), "é" * 22 + "=="])
def test_an_invalid_content_md5_is_refused(text: str) -> None:
    assert refused({"content-md5": text})[0] == "InvalidDigest"


def test_headers_that_select_checksums_are_not_checksums() -> None:
    headers = {"x-amz-checksum-mode": "ENABLED", "x-amz-checksum-algorithm": "SHA1", "x-amz-checksum-type": "COMPOSITE"}
    assert expected_digests(headers, None, DEFAULT).values == {}


def test_a_body_is_checked_if_the_request_states_any_digest() -> None:
    assert not has_body_checksum({}, Trailing(sha256=bytes(32)))
    assert has_body_checksum({"content-md5": "x"}, Trailing())
    assert has_body_checksum({"x-amz-checksum-sha1": "x"}, Trailing())
    assert has_body_checksum({}, Trailing("x-amz-checksum-crc32"))


def test_algorithm_names_are_case_insensitive() -> None:
    assert parse_checksum_algorithm("crc64nvme") == "CRC64NVME"
    for name in ("", "MD4", "BLAKE3", "CRC64", "é"):
        with raises_code(Refused, "InvalidRequest"):
            parse_checksum_algorithm(name)


# ---- uploads


def test_the_checksum_of_an_upload_may_end_in_its_number_of_parts() -> None:
    value = hashlib.sha1(b"x").digest()
    text = b64(value)
    assert parse_completion_checksum({}, 3) == (None, None)
    assert parse_completion_checksum({"x-amz-checksum-sha1": text}, 3) == (("SHA1", value), None)
    assert parse_completion_checksum({"x-amz-checksum-sha1": f"{text}-3"}, 3) == (("SHA1", value), "COMPOSITE")
    both = {"x-amz-checksum-crc32": CRC32, "x-amz-checksum-type": "full_object"}
    assert parse_completion_checksum(both, 3)[1] == "FULL_OBJECT"


@pytest.mark.parametrize(
    "headers",
    [
        {"x-amz-checksum-sha1": f"{sha1(b'x')}-2"},
        {"x-amz-checksum-sha1": f"{sha1(b'x')}-"},
        {"x-amz-checksum-sha1": f"{sha1(b'x')}-3", "x-amz-checksum-type": "FULL_OBJECT"},
        {"x-amz-checksum-sha1": "-3"},
        {"x-amz-checksum-sha1": sha1(b"x"), "x-amz-checksum-crc32": CRC32},
        {"x-amz-checksum-type": "HALF_OBJECT"},
        {"x-amz-checksum-type": ""},
    ],
)
def test_an_invalid_checksum_of_an_upload_is_refused(headers: dict[str, str]) -> None:
    with raises_code(Refused, "InvalidRequest"):
        parse_completion_checksum(headers, 3)


# ---- responses


def test_the_first_checksum_that_s3_knows_is_shown() -> None:
    checksums: dict[ChecksumAlgorithm, Checksum] = {
        "BLAKE3": Checksum(bytes(32)),
        "CRC32": Checksum(b"\1\2\3\4"),
        "SHA256": Checksum(bytes(32)),
    }
    assert primary_checksum(checksums) == ("CRC32", Checksum(b"\1\2\3\4"))
    assert checksum_headers(checksums) == [("x-amz-checksum-crc32", "AQIDBA=="), ("x-amz-checksum-type", "FULL_OBJECT")]
    assert checksum_headers(checksums, with_type=False) == [("x-amz-checksum-crc32", "AQIDBA==")]
    element = "<ChecksumCRC32>AQIDBA==</ChecksumCRC32>"
    assert checksum_elements(checksums) == element + "<ChecksumType>FULL_OBJECT</ChecksumType>"
    assert checksum_elements(checksums, with_type=False) == element
    assert (primary_checksum({}), checksum_headers({}), checksum_elements({})) == (None, [], "")


def test_a_composite_checksum_ends_in_its_number_of_parts() -> None:
    checksums: dict[ChecksumAlgorithm, Checksum] = {"SHA1": Checksum(bytes(20), "COMPOSITE")}
    assert checksum_headers(checksums, 12) == [
        ("x-amz-checksum-sha1", b64(bytes(20)) + "-12"),
        ("x-amz-checksum-type", "COMPOSITE"),
    ]
    assert f"{b64(bytes(20))}-12<" in checksum_elements(checksums, 12)


@given(st.sampled_from(ALGORITHMS), st.data())
def test_a_checksum_in_a_response_is_accepted_in_a_request(algorithm: ChecksumAlgorithm, data: st.DataObject) -> None:
    size = DIGESTS[algorithm].size
    value = data.draw(st.binary(min_size=size, max_size=size))
    header = dict(checksum_headers({algorithm: Checksum(value)}, with_type=False))
    assert expected_digests(header, None, ()).values == {algorithm: value}


@given(st.text(max_size=60))
def test_any_text_is_a_valid_checksum_or_refused(text: str) -> None:
    for headers in ({"content-md5": text}, {"x-amz-checksum-sha256": text}):
        try:
            found = expected_digests(headers, None, DEFAULT)
        except Refused:
            continue
        assert [base64.b64encode(value).decode() for value in found.values.values()] == [text]
