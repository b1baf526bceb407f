"""Metadata of objects in the headers of requests and responses."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.access.principal import ANONYMOUS, Principal
from api.core.operations.values import ObjectDescription
from api.protocols.s3.formats.headers import (
    REDIRECT,
    apply_response_overrides,
    object_headers,
    parse_object_metadata,
    refuse_version_id,
)
from api.protocols.s3.protocol.lookup import requested_version
from cluster.errors import Refused
from cluster.limits import Limits
from metaraft.protocol.model import Inline, Version, VersionSelector
from tests.api.refusals import raises_code

LIMITS = Limits()
ROOT = Principal("root", "root")


def described(**headers: str) -> ObjectDescription:
    return parse_object_metadata({name.replace("_", "-"): value for name, value in headers.items()}, LIMITS)


def code_of(headers: dict[str, str]) -> str:
    with pytest.raises(Refused) as caught:
        parse_object_metadata(headers, LIMITS)
    return caught.value.code


def version(found: ObjectDescription, tags: dict[str, str] | None = None) -> Version:
    return Version(1, 0, 0, "e", found.content_type, Inline(b""), found.headers, found.user_metadata, tags=tags or {})


def test_the_default_content_type_is_that_of_s3() -> None:
    assert parse_object_metadata({}, LIMITS) == ObjectDescription("binary/octet-stream", {}, {})
    assert described(content_type="").content_type == "binary/octet-stream"


def test_only_content_headers_and_metadata_are_stored() -> None:
    headers = {
        "content-type": "text/plain",
        "cache-control": "no-cache",
        "content-disposition": 'attachment; filename="x"',
        "content-encoding": "gzip",
        "content-language": "de",
        "expires": "Thu, 01 Jan 2026 00:00:00 GMT",
        "x-amz-meta-one": "1",
        REDIRECT: "/other",
        "x-amz-storage-class": "STANDARD",
        "content-length": "5",
        "authorization": "secret",
    }
    found = parse_object_metadata(headers, LIMITS)
    assert found.content_type == "text/plain"
    assert set(found.headers) == {
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "expires",
        REDIRECT,
    }
    assert found.user_metadata == {"one": "1"}
    shown = dict(object_headers(version(found)))
    assert shown == {name: headers[name] for name in (*found.headers, "content-type", "x-amz-meta-one")}


@pytest.mark.parametrize(
    ("sent", "kept"),
    [
        ("aws-chunked", None),
        ("AWS-Chunked", None),
        ("aws-chunked,gzip", "gzip"),
        ("gzip, aws-chunked", "gzip"),
        ("gzip, br", "gzip,br"),
        ("", None),
    ],
)
def test_aws_chunked_is_removed_from_the_content_encoding(sent: str, kept: str | None) -> None:
    assert described(content_encoding=sent).headers.get("content-encoding") == kept


def test_metadata_that_is_not_ascii_is_returned_as_an_encoded_word() -> None:
    found = described(x_amz_meta_name="Grüße 😀")
    assert found.user_metadata == {"name": "Grüße 😀"}
    shown = dict(object_headers(version(found)))["x-amz-meta-name"]
    assert shown == "=?UTF-8?B?" + base64.b64encode("Grüße 😀".encode()).decode() + "?="


def test_encoded_metadata_is_returned_unchanged() -> None:
    word = "=?UTF-8?Q?Gr=C3=BC=C3=9Fe?="
    assert dict(object_headers(version(described(x_amz_meta_name=word))))["x-amz-meta-name"] == word


def test_metadata_is_limited_to_2_kib_of_names_and_values() -> None:
    described(x_amz_meta_a="x" * 2047)
    parse_object_metadata({"x-amz-meta-aa": "x" * 1000, "x-amz-meta-bb": "é" * 522}, LIMITS)
    assert code_of({"x-amz-meta-a": "x" * 2048}) == "MetadataTooLarge"
    assert code_of({"x-amz-meta-aa": "x" * 1000, "x-amz-meta-bb": "é" * 523}) == "MetadataTooLarge"


@pytest.mark.parametrize(
    "headers",
    [
        {"x-amz-meta-": "x"},
        {"x-amz-meta-a b": "x"},
        {"x-amz-meta-a\r\nset-cookie": "x"},
        {"x-amz-meta-é": "x"},
        {"x-amz-meta-a": "x\r\nSet-Cookie: y"},
        {"x-amz-meta-a": "\0"},
        {"content-type": "text/plain\n"},
        {"cache-control": "a\rb"},
        {"content-encoding": "gzip\x7f"},
        {REDIRECT: "/a\r\nb"},
    ],
)
def test_invalid_header_names_and_values_are_refused(headers: dict[str, str]) -> None:
    assert code_of(headers) == "InvalidArgument"


@pytest.mark.parametrize("location", ["", "other", "ftp://x", "//" * 1025, "https:/x"])
def test_an_invalid_redirect_location_is_refused(location: str) -> None:
    assert code_of({REDIRECT: location}) == "InvalidRedirectLocation"


def test_the_number_of_tags_is_returned_if_there_are_any() -> None:
    assert ("x-amz-tagging-count", "2") in object_headers(version(described(), {"a": "b", "c": ""}))
    assert "x-amz-tagging-count" not in dict(object_headers(version(described())))


@given(st.dictionaries(st.from_regex(r"[a-z0-9-]{1,8}", fullmatch=True), st.text(max_size=40), max_size=4))
def test_all_stored_metadata_is_valid_in_headers(metadata: dict[str, str]) -> None:
    try:
        found = parse_object_metadata({"x-amz-meta-" + name: value for name, value in metadata.items()}, LIMITS)
    except Refused:
        return
    for name, value in object_headers(version(found)):
        assert name.isascii()
        assert value.isascii()
        assert "\r" not in value
        assert "\n" not in value


# ---- overrides


def test_a_query_can_override_response_headers() -> None:
    shown = [("content-type", "a/b"), ("cache-control", "x"), ("x-amz-meta-a", "1")]
    query = {"response-content-type": "text/html", "response-expires": "never", "response-nothing": "x"}
    assert apply_response_overrides(shown, query, ROOT) == [
        ("cache-control", "x"),
        ("x-amz-meta-a", "1"),
        ("content-type", "text/html"),
        ("expires", "never"),
    ]
    assert apply_response_overrides(shown, {}, ANONYMOUS) == shown


def test_anonymous_requests_cannot_override_response_headers() -> None:
    with raises_code(Refused, "InvalidRequest"):
        apply_response_overrides([], {"response-content-type": "text/html"}, ANONYMOUS)


def test_an_override_cannot_inject_a_header() -> None:
    with raises_code(Refused, "InvalidArgument"):
        apply_response_overrides([], {"response-content-type": "text/html\r\nSet-Cookie: x"}, ROOT)


# ---- versions


def test_a_version_is_selected_by_its_id() -> None:
    assert requested_version({}) is None
    assert requested_version({"versionId": "null"}) == VersionSelector(None)
    assert requested_version({"versionId": "00000000000000ff"}) == VersionSelector(255, "00000000000000ff")


@pytest.mark.parametrize("text", ["", "1", "x" * 8192, "00000000000000<>", "\0", "é"])
def test_an_invalid_version_id_is_refused(text: str) -> None:
    with raises_code(Refused, "InvalidArgument"):
        requested_version({"versionId": text})


def test_a_request_that_creates_a_version_cannot_have_a_version_id() -> None:
    refuse_version_id({"x-id": "PutObject"})
    with raises_code(Refused, "InvalidArgument"):
        refuse_version_id({"versionId": "null"})
