"""Signature Version 4: AWS's documented examples, and requests that are refused."""

import hashlib
from copy import replace
from itertools import product
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.protocols.s3.auth.canonical_request import canonical_paths, canonical_queries, canonical_requests
from api.protocols.s3.auth.claims import ClaimV4
from api.protocols.s3.auth.payload import ChunkedPayload, HashedPayload, UnsignedPayload
from api.protocols.s3.auth.signature import parse
from api.protocols.s3.auth.signing_key import Scope, SigningKeyCache, compute_signature, derive_signing_key
from api.runtime.http.messages import Request
from cluster.errors import Refused
from tests.api.protocols.s3.auth.signature_examples import (
    CHUNKED,
    EMPTY,
    EXAMPLES,
    GET_OBJECT,
    HOST,
    NOW,
    PRESIGNED,
    TRAILER,
    check,
    code,
    replaced,
    signed,
    with_headers,
)
from tests.api.protocols.s3.messages import ACCESS_KEY, SECRET, message


@pytest.mark.parametrize("name", EXAMPLES)
def test_documented_signatures_are_accepted(name: str) -> None:
    verified = check(EXAMPLES[name])
    assert verified.access_key == ACCESS_KEY
    assert (verified.chunk_key is not None) == name.startswith("chunked")


@pytest.mark.parametrize("name", EXAMPLES)
def test_the_error_for_a_wrong_secret_has_the_signed_text(name: str) -> None:
    with pytest.raises(Refused) as caught:
        check(EXAMPLES[name], secret=SECRET.lower())
    error = caught.value
    assert error.code == "SignatureDoesNotMatch"
    assert error.detail is not None
    assert error.detail["AWSAccessKeyId"] == ACCESS_KEY
    assert error.detail["StringToSign"].startswith(
        "AWS4-HMAC-SHA256\n20130524T000000Z\n20130524/us-east-1/s3/aws4_requ"
    )
    assert error.detail["CanonicalRequest"].startswith(EXAMPLES[name].method)
    scope = Scope("20130524", "us-east-1")
    right = compute_signature(derive_signing_key(SECRET.lower(), scope), error.detail["StringToSign"])
    assert right not in repr(error.detail) + error.message


def test_a_request_without_a_signature_is_anonymous() -> None:
    assert parse(message("GET", "/b/k?versionId=1&Expires=5&X-Amz-Date=now", HOST)) is None
    assert parse(message("GET", "/b/k", {**HOST, "authorization": ""})) is None


@pytest.mark.parametrize(
    ("request_", "payload"),
    [
        (GET_OBJECT, HashedPayload(hashlib.sha256().digest())),
        (PRESIGNED, UnsignedPayload()),
        (CHUNKED, ChunkedPayload(signed=True, trailer=False)),
        (TRAILER, ChunkedPayload(signed=True, trailer=True)),
        (
            signed(
                message("PUT", "/b/k", HOST),
                "host;x-amz-content-sha256;x-amz-date",
                "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
            ),
            ChunkedPayload(signed=False, trailer=True),
        ),
    ],
)
def test_the_signature_covers_the_payload_type(request_: Request, payload: object) -> None:
    assert check(request_).payload == payload


@pytest.mark.parametrize("request_", [CHUNKED, TRAILER])
def test_the_first_chunk_signature_covers_that_of_the_headers(request_: Request) -> None:
    key = check(request_).chunk_key
    assert key is not None
    assert request_.headers["authorization"].endswith(key.seed)
    assert (key.timestamp, key.scope) == ("20130524T000000Z", "20130524/us-east-1/s3/aws4_request")
    assert key.key == derive_signing_key(SECRET, Scope("20130524", "us-east-1"))


@pytest.mark.parametrize("request_", [GET_OBJECT, PRESIGNED], ids=["header", "query"])
@pytest.mark.parametrize("path", [b"/test.txt/", b"/Test.txt", b"//test.txt", b"/./test.txt", b"/", b"/a/../test.txt"])
def test_a_signature_is_valid_for_one_key_only(request_: Request, path: bytes) -> None:
    assert code(replace(request_, path=path)) == "SignatureDoesNotMatch"


@pytest.mark.parametrize("path", [b"/test.txt", b"/%74est.txt", b"/test%2Etxt", b"/test%2etxt"])
def test_a_path_may_be_percent_encoded_in_other_ways(path: bytes) -> None:
    check(replace(GET_OBJECT, path=path))


@pytest.mark.parametrize("path", ["/a+b", "/a b'(x)!*", "/a%2fb", "/%7E~", "/100%", "/é"])
def test_a_path_may_be_signed_as_it_is_sent(path: str) -> None:
    path = path.replace(" ", "%20").replace("é", "%c3%a9")
    request = signed(message("GET", path, HOST), "host;x-amz-content-sha256;x-amz-date")
    check(request)
    assert code(replace(request, path=request.path + b"x")) == "SignatureDoesNotMatch"


@pytest.mark.parametrize("query", ["a=b+c", "a=%2f", "prefix=a/b", "acl=", "a=b=c", "marker=é%20"])
def test_a_query_may_be_signed_as_it_is_sent(query: str) -> None:
    request = message("GET", f"/b?{query.replace('é', '%C3%A9')}", HOST)
    check(signed(request, "host;x-amz-content-sha256;x-amz-date"))


def test_a_plus_in_a_query_is_signed_as_a_space() -> None:
    request = signed(message("GET", "/b?prefix=a%2Bb", HOST), "host;x-amz-content-sha256;x-amz-date")
    check(request)
    assert code(replace(request, query=b"prefix=a+b")) == "SignatureDoesNotMatch"
    spaced = signed(message("GET", "/b?prefix=a%20b", HOST), "host;x-amz-content-sha256;x-amz-date")
    check(replace(spaced, query=b"prefix=a+b"))


def test_spaces_in_a_header_are_folded() -> None:
    sent = message("GET", "/b/k", {**HOST, "x-amz-meta-a": "one two"})
    request = signed(sent, "host;x-amz-content-sha256;x-amz-date;x-amz-meta-a")
    check(with_headers(request, {"x-amz-meta-a": "one \t  two"}))
    assert code(with_headers(request, {"x-amz-meta-a": "onetwo"})) == "SignatureDoesNotMatch"


def test_repeated_headers_are_signed_as_one() -> None:
    twice = message("GET", "/b/k", [("host", "h"), ("x-amz-meta-a", "one"), ("X-Amz-Meta-A", "two")])
    assert twice.headers["x-amz-meta-a"] == "one,two"
    check(signed(twice, "host;x-amz-content-sha256;x-amz-date;x-amz-meta-a"))


def test_the_date_header_counts_without_x_amz_date() -> None:
    plain = signed(message("GET", "/b/k", HOST), "host;x-amz-content-sha256")
    check(with_headers(plain, {"x-amz-date": None, "date": "Fri, 24 May 2013 00:00:00 GMT"}))
    check(with_headers(plain, {"x-amz-date": None, "date": "Fri, 24 May 2013 00:00:00 +0000"}))


# ---- unsigned headers


@pytest.mark.parametrize(
    "name",
    ["x-amz-copy-source", "x-amz-acl", "x-amz-meta-a", "x-amz-tagging", "x-amz-date", "x-amz-decoded-content-length"],
)
@pytest.mark.parametrize("request_", [GET_OBJECT, PRESIGNED], ids=["header", "query"])
def test_an_unsigned_header_that_changes_the_request_is_refused(request_: Request, name: str) -> None:
    if name in request_.headers:
        request_ = replaced(request_, "authorization", ";x-amz-date,", ",")
    changed = with_headers(request_, {name: request_.headers.get(name, "1")})
    with pytest.raises(Refused) as caught:
        check(changed)
    assert caught.value.code == "AccessDenied"
    assert caught.value.message == "There were headers present in the request which were not signed"
    assert caught.value.detail == {"HeadersNotSigned": name}


def test_an_unsigned_host_is_refused() -> None:
    assert code(replaced(GET_OBJECT, "authorization", "host;", "")) == "AccessDenied"
    assert code(replace(PRESIGNED, query=PRESIGNED.query.replace(b"=host", b"=range"))) == "AccessDenied"


@pytest.mark.parametrize(
    "request_",
    [
        with_headers(PRESIGNED, {"authorization": GET_OBJECT.headers["authorization"]}),
        with_headers(PRESIGNED, {"authorization": "AWS AKIAIOSFODNN7EXAMPLE:abc="}),
        replace(GET_OBJECT, query=b"Signature=a"),
        replace(GET_OBJECT, query=b"X-Amz-Credential=a"),
        replace(GET_OBJECT, query=b"x-amz-algorithm="),
        replace(PRESIGNED, query=PRESIGNED.query + b"&AWSAccessKeyId=a&Signature=b&Expires=5"),
    ],
)
def test_two_signatures_in_one_request_are_refused(request_: Request) -> None:
    with pytest.raises(Refused) as caught:
        parse(request_, v2=True)
    assert caught.value.code == "InvalidArgument"
    assert caught.value.message.startswith("Only one auth mechanism allowed")


@pytest.mark.parametrize("request_", [GET_OBJECT, PRESIGNED], ids=["header", "query"])
@pytest.mark.parametrize("where", ["header", "query"])
def test_a_session_token_stands_where_the_signature_does(request_: Request, where: str) -> None:
    if where == "header":
        changed = with_headers(request_, {"x-amz-security-token": "t"})
    else:
        changed = replace(request_, query=request_.query + b"&X-Amz-Security-Token=t")
    is_right = (request_ is GET_OBJECT) is (where == "header")
    assert code(changed) == (
        "AccessDenied" if is_right and where == "header" else "SignatureDoesNotMatch" if is_right else "InvalidToken"
    )


# ---- times


def test_clocks_may_differ_by_15_minutes() -> None:
    check(GET_OBJECT, now=NOW + 900)
    check(GET_OBJECT, now=NOW - 900)
    with pytest.raises(Refused) as caught:
        check(GET_OBJECT, now=NOW + 901)
    assert caught.value.code == "RequestTimeTooSkewed"
    assert caught.value.detail == {
        "RequestTime": "20130524T000000Z",
        "ServerTime": "2013-05-24T00:15:01Z",
        "MaxAllowedSkewMilliseconds": "900000",
    }
    assert code(GET_OBJECT, now=NOW - 901) == "RequestTimeTooSkewed"


# ---- malformed


@pytest.mark.parametrize(
    ("old", "new", "refused"),
    [
        ("Credential=", "Credentials=", "AuthorizationHeaderMalformed"),
        (",Signature", " Signature", "AuthorizationHeaderMalformed"),
        (",SignedHeaders", ",SignedHeaders=host,SignedHeaders", "AuthorizationHeaderMalformed"),
        ("host;range", "Host;range", "AuthorizationHeaderMalformed"),
        ("host;range", "", "AuthorizationHeaderMalformed"),
        ("AKIAIOSFODNN7EXAMPLE/", "", "AuthorizationHeaderMalformed"),
        ("AKIAIOSFODNN7EXAMPLE", "", "AuthorizationHeaderMalformed"),
        ("20130524/", "20130523/", "AuthorizationHeaderMalformed"),
        ("20130524/", "2013052/", "AuthorizationHeaderMalformed"),
        ("us-east-1", "", "AuthorizationHeaderMalformed"),
        ("/s3/", "/iam/", "AuthorizationHeaderMalformed"),
        ("aws4_request", "aws5_request", "AuthorizationHeaderMalformed"),
        ("AWS4-HMAC-SHA256", "AWS4-ECDSA-P256-SHA256", "InvalidRequest"),
        ("AWS4-HMAC-SHA256", "aws4-hmac-sha256", "InvalidArgument"),
        ("AWS4-HMAC-SHA256 Credential=", "Bearer ", "InvalidArgument"),
        ("AWS4-HMAC-SHA256 Credential=", "AWS ", "InvalidRequest"),
        ("us-east-1", "us-east-2", "SignatureDoesNotMatch"),
        ("f0e8", "F0E8", "SignatureDoesNotMatch"),
        ("f0e8bdb87", "", "SignatureDoesNotMatch"),
        ("f0e8bdb87", "é", "SignatureDoesNotMatch"),
    ],
)
def test_an_invalid_authorization_header_is_refused(old: str, new: str, refused: str) -> None:
    assert code(replaced(GET_OBJECT, "authorization", old, new)) == refused


def test_the_signature_may_come_first_but_needs_its_name() -> None:
    others, _, value = GET_OBJECT.headers["authorization"].partition(" ")[2].partition(",Signature=")
    first = replaced(GET_OBJECT, "authorization", f"{others},Signature={value}", f"Signature={value},{others}")
    assert parse(first) == parse(GET_OBJECT)
    assert code(replaced(first, "authorization", "Signature=", "")) == "AuthorizationHeaderMalformed"


def test_errors_do_not_repeat_credentials_of_another_scheme() -> None:
    with pytest.raises(Refused) as caught:
        parse(message("GET", "/b/k", {**HOST, "authorization": "Bearer hunter2:hunter3"}))
    assert "hunter" not in repr((caught.value.message, caught.value.detail))


@pytest.mark.parametrize(
    ("changes", "refused"),
    [
        ({"x-amz-date": None}, "AccessDenied"),
        ({"x-amz-date": "Fri, 24 May 2013 00:00:00 GMT"}, "AccessDenied"),
        ({"x-amz-date": "20130524T000000Z, 20130524T000000Z"}, "AccessDenied"),
        ({"x-amz-date": "20130532T000000Z"}, "AccessDenied"),
        ({"x-amz-date": None, "date": "yesterday"}, "AccessDenied"),
        ({"x-amz-content-sha256": None}, "InvalidRequest"),
        ({"x-amz-content-sha256": ""}, "InvalidArgument"),
        ({"x-amz-content-sha256": "unsigned-payload"}, "InvalidArgument"),
        ({"x-amz-content-sha256": EMPTY[:-1]}, "InvalidArgument"),
        ({"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}, "SignatureDoesNotMatch"),
        ({"range": None}, "SignatureDoesNotMatch"),
        ({"range": "bytes=0-8"}, "SignatureDoesNotMatch"),
        ({"host": "other.s3.amazonaws.com"}, "SignatureDoesNotMatch"),
        ({"host": None}, "SignatureDoesNotMatch"),
    ],
)
def test_invalid_or_missing_signature_headers_are_refused(changes: dict[str, str | None], refused: str) -> None:
    assert code(with_headers(GET_OBJECT, changes)) == refused


# ---- keys


def test_an_access_key_may_contain_slashes() -> None:
    claim = parse(replaced(GET_OBJECT, "authorization", f"{ACCESS_KEY}/", "a/b/"))
    assert isinstance(claim, ClaimV4)
    assert (claim.access_key, claim.scope) == ("a/b", Scope("20130524", "us-east-1"))


def test_the_cache_evicts_the_oldest_key() -> None:
    keys = SigningKeyCache(2)
    scopes = [Scope("20130524", region) for region in "abc"]
    for scope in scopes[:2]:
        keys.store(SECRET, scope, derive_signing_key(SECRET, scope))
    keys.store(SECRET, scopes[1], b"known")
    keys.store(SECRET, scopes[2], b"new")
    assert len(keys) == 2
    assert keys.cached(SECRET, scopes[1]) == b"known"
    assert keys.cached(SECRET, scopes[0]) is None
    assert keys.cached("other", scopes[1]) is None


QUERY_PIECES = st.sampled_from([b"a", b"b", b"-", b"=", b"&", b"+", b"%", b"X-Amz-Signature", b"%2f"]) | st.builds(
    b"%%%02X".__mod__, st.integers(0, 255)
)


@given(st.lists(QUERY_PIECES, min_size=1, max_size=8).map(b"".join))
def test_a_query_that_needs_no_encoding_has_the_canonical_forms_of_any_other(query: bytes) -> None:
    assert canonical_queries(query) == canonical_queries(query + b"&")  # an empty item is ignored, but is not canonical


def test_only_the_escapes_of_reserved_bytes_stay_in_a_canonical_query() -> None:
    for byte in range(256):
        assert canonical_queries(b"a=%%%02X" % byte)[0] == f"a={quote(bytes([byte]), safe='')}"


def test_a_path_has_the_same_canonical_forms_whether_or_not_it_needs_encoding() -> None:
    for byte, form in product(range(256), (b"/a%%%02X", b"/%%%02x/b", b"/a%c")):
        forms = canonical_requests(replace(GET_OBJECT, path=form % byte, query=b""), ["host"], "")
        assert tuple(one.split("\n")[1] for one in forms) == canonical_paths(form % byte)
