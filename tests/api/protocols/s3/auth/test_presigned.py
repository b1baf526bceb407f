"""Presigned URLs: parsing, lifetime, and the headers that their holder may add."""

from collections.abc import Callable
from copy import replace

import pytest

from api.protocols.s3.auth.presigned import headers_in_presigned_query
from cluster.errors import Refused
from tests.api.protocols.s3.auth.signature_examples import (
    EMPTY,
    GET_OBJECT,
    HOST,
    NOW,
    PRESIGNED,
    PRESIGNED_QUERY,
    check,
    code,
    with_headers,
)
from tests.api.protocols.s3.messages import message


def test_content_md5_must_be_signed_in_a_presigned_url_and_content_type_need_not() -> None:
    assert code(with_headers(PRESIGNED, {"content-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="})) == "AccessDenied"
    check(with_headers(PRESIGNED, {"content-type": "text/plain", "range": "bytes=0-1", "if-match": "*"}))


def test_a_presigned_url_accepts_only_the_signed_payload_hash() -> None:
    check(with_headers(PRESIGNED, {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}))
    assert code(with_headers(PRESIGNED, {"x-amz-content-sha256": EMPTY})) == "SignatureDoesNotMatch"


@pytest.mark.parametrize(
    "form",
    [
        "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
        "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
    ],
)
def test_a_presigned_url_refuses_a_body_in_chunks(form: str) -> None:
    assert code(with_headers(PRESIGNED, {"x-amz-content-sha256": form})) == "AccessDenied"
    query = PRESIGNED.query + b"&X-Amz-Content-Sha256=" + form.encode()
    assert code(replace(PRESIGNED, query=query)) == "AccessDenied"


def test_a_presigned_url_is_valid_from_its_date_until_it_expires() -> None:
    check(PRESIGNED, now=NOW + 86400)
    check(PRESIGNED, now=NOW - 900)
    with pytest.raises(Refused) as caught:
        check(PRESIGNED, now=NOW + 86401)
    assert (caught.value.code, caught.value.message) == ("AccessDenied", "Request has expired")
    assert caught.value.detail == {
        "X-Amz-Expires": "86400",
        "Expires": "2013-05-25T00:00:00Z",
        "ServerTime": "2013-05-25T00:00:01Z",
    }
    assert code(PRESIGNED, now=NOW - 901) == "AccessDenied"


@pytest.mark.parametrize(
    ("value", "message_"),
    [
        ("-1", "non-negative"),
        ("604801", "less than a week"),
        ("99999999999999999999", "should be a number"),
        ("1e3", "should be a number"),
        ("٣", "should be a number"),
    ],
)
def test_a_lifetime_is_one_second_to_seven_days(value: str, message_: str) -> None:
    query = PRESIGNED.query.replace(b"86400", value.encode())
    with pytest.raises(Refused, match=message_) as caught:
        check(replace(PRESIGNED, query=query))
    assert caught.value.code == "AuthorizationQueryParametersError"


@pytest.mark.parametrize(
    "name",
    ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Date", "X-Amz-Expires", "X-Amz-SignedHeaders", "X-Amz-Signature"],
)
@pytest.mark.parametrize(
    "change",
    [lambda name: b"a=", lambda name: name + b"=", lambda name: name.lower() + b"="],
    ids=["", "empty", "lower"],
)
def test_a_part_of_a_signature_is_refused(name: str, change: Callable[[bytes], bytes]) -> None:
    query = b"&".join(
        change(name.encode()) if item.startswith(name.encode()) else item for item in PRESIGNED.query.split(b"&")
    )
    assert code(replace(PRESIGNED, query=query)) == "AuthorizationQueryParametersError"


@pytest.mark.parametrize(
    ("old", "new", "refused"),
    [
        ("AWS4-HMAC-SHA256", "AWS4-HMAC-SHA1", "AuthorizationQueryParametersError"),
        ("%2Fs3%2F", "%2Fiam%2F", "AuthorizationQueryParametersError"),
        ("20130524%2F", "20130523%2F", "AuthorizationQueryParametersError"),
        ("T000000Z", "", "AuthorizationQueryParametersError"),
        ("SignedHeaders=host", "SignedHeaders=host%0Arange", "AuthorizationQueryParametersError"),
        ("us-east-1", "us-east-2", "SignatureDoesNotMatch"),
        ("SignedHeaders=host", "SignedHeaders=host%3Brange", "SignatureDoesNotMatch"),
        ("86400", "86399", "SignatureDoesNotMatch"),
        ("T000000Z", "T000001Z", "SignatureDoesNotMatch"),
        ("aeee", "aeef", "SignatureDoesNotMatch"),
        ("X-Amz-Signature=", "acl&X-Amz-Signature=", "SignatureDoesNotMatch"),
        ("X-Amz-Signature=", "X-Amz-Signature=a&X-Amz-Signature=", "InvalidArgument"),
        ("X-Amz-Signature=", "versionId=1&X-Amz-Signature=", "SignatureDoesNotMatch"),
    ],
)
def test_a_changed_presigned_url_is_refused(old: str, new: str, refused: str) -> None:
    assert old.encode() in PRESIGNED.query
    assert code(replace(PRESIGNED, query=PRESIGNED.query.replace(old.encode(), new.encode()))) == refused


def test_headers_in_the_query_of_a_presigned_url_are_found() -> None:
    query = f"{PRESIGNED_QUERY}&x-amz-meta-A=b%20c&X-Amz-Acl=private&x-amz-content-sha256=UNSIGNED-PAYLOAD&prefix=x"
    assert headers_in_presigned_query(message("PUT", f"/k?{query}", HOST)) == {
        "x-amz-meta-a": "b c",
        "x-amz-acl": "private",
        "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
    }
    assert headers_in_presigned_query(message("PUT", "/k?x-amz-acl=private", HOST)) == {}
    assert headers_in_presigned_query(GET_OBJECT) == {}


def test_headers_in_the_query_are_found_however_the_signature_is_encoded() -> None:
    query = f"{PRESIGNED_QUERY}&x-amz-copy-source=b%2Fk".replace("X-Amz-Signature", "X-Amz-Signatur%65")
    assert "%65" in query
    assert headers_in_presigned_query(message("PUT", f"/k?{query}", HOST)) == {"x-amz-copy-source": "b/k"}


@pytest.mark.parametrize(
    "checksum",
    [
        "x-amz-checksum-crc32=AAAAAA%3D%3D",
        "x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32",
        "X-Amz-Checksum-Sha1=2jmj7l5rSw0yVb%2FvlWAYkK%2FYBwk%3D&X-Amz-Sdk-Checksum-Algorithm=SHA1",
    ],
)
def test_a_checksum_that_the_sdk_computed_without_the_body_of_a_put_is_ignored(checksum: str) -> None:
    query = f"{PRESIGNED_QUERY}&{checksum}&x-amz-meta-a=b"
    assert headers_in_presigned_query(message("PUT", f"/key?{query}", HOST)) == {"x-amz-meta-a": "b"}


def test_a_checksum_in_the_query_of_another_operation_counts() -> None:
    said = {"x-amz-checksum-crc32": "AAAAAA==", "x-amz-checksum-type": "FULL_OBJECT"}
    query = f"{PRESIGNED_QUERY}&uploadId=1&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-checksum-type=FULL_OBJECT"
    assert headers_in_presigned_query(message("POST", f"/key?{query}", HOST)) == said
    algorithm = "x-amz-checksum-algorithm=CRC32"
    begun = headers_in_presigned_query(message("PUT", f"/key?{PRESIGNED_QUERY}&{algorithm}", HOST))
    assert begun == {"x-amz-checksum-algorithm": "CRC32"}
