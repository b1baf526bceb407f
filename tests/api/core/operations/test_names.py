"""Paths, keys, bucket names, cursors and headers: names are preserved exactly, or refused."""

import contextlib
from urllib.parse import quote, unquote_to_bytes

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.operations.names import check_bucket_name, decode_key, is_possible_bucket_name
from api.protocols.rest.cursors import Cursors
from api.protocols.rest.digests import expected_digests
from api.protocols.rest.headers import (
    COPY_SOURCE,
    STORED_HEADERS,
    parse_copy_source_header,
    parse_object_metadata,
    parse_page_limit,
)
from api.protocols.s3.protocol.operations import OPERATIONS
from api.runtime.http.messages import parse_headers, parse_query
from cluster.errors import Refused
from cluster.limits import Limits
from tests.api.protocols.rest.routing import route_of
from tests.api.protocols.s3.supported import COMMON_HEADERS
from tests.api.refusals import raises_code

KEYS = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), min_size=1, max_size=200)
LIMITS = Limits()


@given(KEYS)
def test_paths_preserve_every_key(key: str) -> None:
    for safe in ("/", ""):
        for prefix, bucket in (("/objects/", "default"), ("/buckets/some/objects/", "some")):
            *route, raw_key = route_of((prefix + quote(key, safe=safe)).encode())
            assert (*route, decode_key(unquote_to_bytes(raw_key))) == ("get_object", bucket, key)


@pytest.mark.parametrize(
    ("raw", "key"),
    [
        (b"a", "a"),
        (b"a/", "a/"),
        (b"a//b", "a//b"),
        (b"../x", "../x"),
        (b"./.", "./."),
        (b"/", "/"),
        (b"%2e%2e%2F", "../"),
        (b"%", "%"),
        (b"100%", "100%"),
        (b"%zz", "%zz"),
        (b"%25", "%"),
        (b"%2541", "%41"),
        (b"a+b", "a+b"),
        (b"a%20b", "a b"),
        ("é😀".encode(), "é😀"),
        (b"%F0%9F%98%80", "😀"),
        (b"objects/objects", "objects/objects"),
    ],
)
def test_special_characters_in_paths_are_part_of_the_key(raw: bytes, key: str) -> None:
    assert decode_key(unquote_to_bytes(route_of(b"/objects/" + raw)[2].encode("latin-1"))) == key


@pytest.mark.parametrize(
    ("raw", "code"),
    [
        (b"", "InvalidKey"),
        (b"a\0b", "InvalidKey"),
        (b"\xff\xfe", "InvalidKey"),
        (b"\xed\xa0\x80", "InvalidKey"),
        (b"a" * 1025, "KeyTooLong"),
    ],
)
def test_an_invalid_key_is_refused(raw: bytes, code: str) -> None:
    with raises_code(Refused, code):
        decode_key(raw)


def test_a_key_may_have_1024_bytes() -> None:
    assert len(decode_key(b"a" * 1024)) == 1024
    assert len(decode_key("😀".encode() * 256)) == 256


@pytest.mark.parametrize(
    ("path", "route"),
    [
        (b"/objects", ("list_objects", "default")),
        (b"/buckets", ("list_buckets",)),
        (b"/buckets/b", ("get_bucket", "b")),
        (b"/buckets/b/objects", ("list_objects", "b")),
        (b"/buckets/b/objects/", ("get_object", "b", "")),
        (b"/buckets/b/objects//", ("get_object", "b", "/")),
        (b"/buckets/b/versions", ("list_versions", "b")),
        (b"/buckets/b/versioning", ("get_versioning", "b")),
        (b"/buckets/b/uploads", ("list_uploads", "b")),
        (b"/buckets/b/uploads/", ("get_upload", "b", "")),
        (b"/buckets/b/uploads/1", ("get_upload", "b", "1")),
        (b"/buckets/b/uploads/1%2F2", ("get_upload", "b", "1/2")),
        (b"/buckets/b/uploads/1/parts/2", ("put_part", "b", "1", "2")),
        (b"/buckets/b/objects/uploads/1", ("get_object", "b", "uploads/1")),
        (b"/objects/uploads", ("get_object", "default", "uploads")),
        (b"/uploads", None),
        (b"/buckets/b/uploads/1/", None),
        (b"/buckets/b/uploads/1/parts", None),
        (b"/buckets/b/uploads/1/parts/2/", None),
        (b"/buckets/b/versions/", None),
        (b"/buckets/b/object", None),
        (b"/buckets/b/", None),
        (b"/", None),
        (b"/objectsx", None),
        (b"/bucketsx", None),
        (b"//objects/a", None),
        (b"/OBJECTS/a", None),
    ],
)
def test_paths_are_not_normalised(path: bytes, route: tuple[str, ...] | None) -> None:
    assert route_of(path, "PUT" if b"/parts/" in path else "GET") == route


@pytest.mark.parametrize(
    "name",
    [
        *("abc", "a1b", "a.b-c", "0" * 63, "1.2.3", "a--b", "objects", "buckets", "minio"),
        *("a-an-b", "sthree", "x-111122223333-us-west-2-an", "a.b-012345678910-us-gov-west-1-an"),
    ],
)
def test_valid_bucket_names(name: str) -> None:
    assert check_bucket_name(name) == name
    assert is_possible_bucket_name(name)


@pytest.mark.parametrize(
    "name",
    [
        *("", "ab", "a" * 64, "Abc", "a_b", "-ab", "ab-", ".ab", "ab.", "a..b", "192.168.1.1", "a b", "é" * 3),
        *("xn--abc", "sthree-abc", "amzn-s3-demo-a", "abc-s3alias", "abc--ol-s3", "abc.mrap", "abc--x-s3"),
        *("abc--table-s3", "abc\n", "../abc"),
    ],
)
def test_invalid_bucket_names(name: str) -> None:
    with raises_code(Refused, "InvalidBucketName"):
        check_bucket_name(name)


@given(KEYS, KEYS, st.text(st.characters(exclude_categories=["Cs"]), max_size=20))
def test_a_cursor_is_valid_only_for_its_listing(marker: str, prefix: str, other: str) -> None:
    cursors = Cursors(b"secret")
    cursor = cursors.seal(("objects", "b", prefix), marker)
    assert cursors.open(("objects", "b", prefix), cursor) == marker
    assert marker not in cursor or len(marker) < 4
    for wrong_scope in (("objects", "c", prefix), ("objects", "b", prefix + "x"), ("buckets",)):
        with pytest.raises(Refused, match="cursor"):
            cursors.open(wrong_scope, cursor)
    for wrong in (cursor[:-1] + ("A" if cursor[-1] != "A" else "B") + "A", other, cursor[1:], ""):
        if wrong.rstrip("=") != cursor:
            with pytest.raises(Refused, match="cursor"):
                cursors.open(("objects", "b", prefix), wrong)
    with pytest.raises(Refused, match="cursor"):
        Cursors(b"other").open(("objects", "b", prefix), cursor)


@given(st.dictionaries(KEYS, KEYS, max_size=5))
def test_an_encoded_query_is_parsed_back(parameters: dict[str, str]) -> None:
    raw = "&".join(f"{quote(name, safe='')}={quote(value, safe='')}" for name, value in parameters.items())
    assert parse_query(raw.encode()) == parameters


@given(st.binary(max_size=80))
def test_the_query_parser_accepts_any_bytes(raw: bytes) -> None:
    with contextlib.suppress(Refused):
        parse_query(raw)


def test_a_plus_in_a_query_is_a_space_and_a_name_alone_is_empty() -> None:
    assert parse_query(b"prefix=a+b%2B&metadata&&") == {"prefix": "a b+", "metadata": ""}


def test_a_repeated_list_header_is_joined_and_a_repeated_single_one_refused() -> None:
    assert parse_headers([(b"if-match", b'"a"'), (b"if-match", b'"b"'), (b"if-match", b"*")]) == {
        "if-match": '"a","b",*'
    }
    with pytest.raises(Refused, match="range"):
        parse_headers([(b"range", b"bytes=0-1"), (b"range", b"bytes=2-3")])
    with pytest.raises(Refused, match="UTF-8"):
        parse_headers([(b"x-amz-tagging", b"\xff")])


def test_only_headers_that_are_used_must_be_text() -> None:
    read = {name for operation in OPERATIONS for name in operation.understood} | set(COMMON_HEADERS)
    for name in (
        *read,
        *STORED_HEADERS,
        "digest",
        "repr-digest",
        "idempotency-key",
        COPY_SOURCE,
        "x-metadata-directive",
    ):
        header = name.replace("*", "a").encode(), b"\xe9"
        if name.startswith(("content-disposition", "content-type", "x-amz-meta-")):
            assert [*parse_headers([header]).values()] == ["é"]
            continue
        with pytest.raises(Refused, match="UTF-8"):
            parse_headers([header])
    for name in ("user-agent", "referer", "cookie", "x-forwarded-user"):
        assert parse_headers([(name.encode(), b"\xe9")]) == {name: "é"}


@pytest.mark.parametrize(
    ("headers", "md5", "sha256"),
    [
        ({}, None, None),
        ({"content-md5": "1B2M2Y8AsgTpgAmY7PhCfg=="}, "d41d8cd98f00b204e9800998ecf8427e", None),
        ({"digest": "md5=x, SHA-256=47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="}, None, "e3b0c442"),
        ({"repr-digest": "sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:"}, None, "e3b0c442"),
        (
            {"content-digest": "sha-512=:AA==:, sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:;a"},
            None,
            "e3b0c442",
        ),
    ],
)
def test_digests_are_read_from_all_their_headers(headers: dict[str, str], md5: str | None, sha256: str | None) -> None:
    expected = expected_digests(headers)
    said = {algorithm: value.hex() for algorithm, value in expected.values.items()}
    assert (said.get("MD5"), said.get("SHA256", "")[:8] or None) == (md5, sha256)


@pytest.mark.parametrize(
    "headers",
    [
        {"content-md5": ""},
        {"content-md5": "AAAA"},
        {"content-md5": "not base64"},
        {"digest": "sha-256"},
        {"repr-digest": "sha-512=:AA==:"},
        {"repr-digest": "unixsum=:AA==:"},
        {"digest": "sha-256=AAAA"},
        {"repr-digest": "sha-256=47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="},
        {"repr-digest": "sha-256=:AAAA:"},
        {
            "digest": "sha-256=47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=",
            "repr-digest": "sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFE=:",
        },
    ],
)
def test_invalid_digests_are_refused(headers: dict[str, str]) -> None:
    with raises_code(Refused, "InvalidDigest"):
        expected_digests(headers)


def test_user_metadata_has_no_prefix_and_is_limited_in_bytes() -> None:
    found = parse_object_metadata(
        {"x-amz-meta-a": "é", "content-type": "text/plain", "cache-control": "no-store", "x": "y"}, LIMITS
    )
    assert found.user_metadata == {"a": "é"}
    assert found.headers == {"cache-control": "no-store"}
    assert found.content_type == "text/plain"
    assert len(parse_object_metadata({"x-amz-meta-a": "x" * 2047}, LIMITS).user_metadata) == 1
    with pytest.raises(Refused) as refused:
        parse_object_metadata({"x-amz-meta-a": "é" * 1024}, LIMITS)
    assert refused.value.code == "MetadataTooLarge"
    assert refused.value.limit == {"user_metadata_bytes_max": 2048}


@pytest.mark.parametrize(
    ("value", "source"), [("b/k", ("b", "k")), ("/b/k/l", ("b", "k/l")), ("b/%2e%2e", ("b", ".."))]
)
def test_a_copy_source_is_bucket_and_key(value: str, source: tuple[str, str]) -> None:
    assert parse_copy_source_header(value) == source


@pytest.mark.parametrize("value", ["", "/", "b", "b/", "//k", "%ff/k", "b/%ff", "b/" + "a" * 1025])
def test_an_invalid_copy_source_is_refused(value: str) -> None:
    with pytest.raises(Refused):
        parse_copy_source_header(value)


@pytest.mark.parametrize("text", ["0", "1001", "-1", "+1", "1.0", "", "ten", "٣", "9" * 30])
def test_a_page_limit_out_of_bounds_is_refused(text: str) -> None:
    with pytest.raises(Refused, match="1 to 1000"):
        parse_page_limit({"limit": text}, 1000)
