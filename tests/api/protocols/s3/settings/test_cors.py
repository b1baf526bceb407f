"""CORS: parsing and writing configurations, matching of rules, and response headers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from api.core.access.principal import ANONYMOUS
from api.core.operations.settings.cors import CorsRule
from api.protocols.s3.cross_origin import (
    REQUESTED_HEADERS_MAX,
    CorsRequest,
    cors_headers,
    matches_wildcard,
    parse_requested_headers,
)
from api.protocols.s3.protocol import xml
from api.protocols.s3.settings.cors import CONFIGURATION_BYTES_MAX, RULES_MAX, parse_configuration, write_configuration
from cluster.errors import Refused
from tests.api.protocols.s3.dialect_client import ALICE, ROOT, MemoryDialect

RULES = (
    CorsRule(("GET",), ("*suffix",)),
    CorsRule(("GET",), ("start*end",)),
    CorsRule(("GET",), ("prefix*",)),
    CorsRule(("PUT",), ("*.put",)),
)
"""The rules in ceph's s3-tests."""


def parsed(document: str | bytes) -> tuple[CorsRule, ...]:
    raw = document.encode() if isinstance(document, str) else document
    return parse_configuration(xml.parse(raw, "CORSConfiguration"))


def rule(inner: str) -> str:
    return f"<CORSConfiguration><CORSRule>{inner}</CORSRule></CORSConfiguration>"


GET = "<AllowedMethod>GET</AllowedMethod>"
ANY = "<AllowedOrigin>*</AllowedOrigin>"
PUBLIC = rule(GET + ANY)


def rules(count: int) -> str:
    return f"<CORSConfiguration>{f'<CORSRule>{GET}{ANY}</CORSRule>' * count}</CORSConfiguration>"


# ---- documents


def test_all_elements_of_a_configuration_are_parsed() -> None:
    found = parsed(
        rule(
            "<ID>one</ID><AllowedMethod>GET</AllowedMethod><AllowedMethod>PUT</AllowedMethod>"
            "<AllowedOrigin>https://*.example.com</AllowedOrigin><AllowedHeader>x-amz-*</AllowedHeader>"
            "<ExposeHeader>ETag</ExposeHeader><MaxAgeSeconds>3000</MaxAgeSeconds>"
        )
    )
    assert found == (CorsRule(("GET", "PUT"), ("https://*.example.com",), ("x-amz-*",), ("ETag",), 3000, "one"),)


TOKEN = st.text(st.sampled_from("abcXYZ019-_."), min_size=1, max_size=20)
ORIGIN = st.text(st.characters(codec="utf-8", exclude_categories=["C"], exclude_characters="*"), min_size=1)
WRITTEN = st.builds(
    CorsRule,
    methods=st.lists(st.sampled_from(("GET", "PUT", "POST", "DELETE", "HEAD")), min_size=1, max_size=5).map(tuple),
    origins=st.lists(ORIGIN, min_size=1, max_size=3).map(tuple),
    headers=st.lists(TOKEN, max_size=3).map(tuple),
    exposed=st.lists(TOKEN, max_size=3).map(tuple),
    max_age_s=st.none() | st.integers(0, 999_999_999),
    id=st.none() | st.text(st.characters(codec="utf-8", exclude_categories=["C"]), max_size=20),
)


@given(st.lists(WRITTEN, min_size=1, max_size=4))
def test_a_written_configuration_parses_to_the_same_rules(written: list[CorsRule]) -> None:
    assert parsed(write_configuration(tuple(written))) == tuple(written)


@pytest.mark.parametrize(
    ("document", "code"),
    [
        ("<CORSConfiguration/>", "MalformedXML"),
        ("<CORSConfiguration><Rule/></CORSConfiguration>", "MalformedXML"),
        (rule(""), "MalformedXML"),
        (rule(GET), "MalformedXML"),
        (rule(ANY), "MalformedXML"),
        (rule(GET + ANY + "<Other/>"), "MalformedXML"),
        (rule(GET + ANY + "<MaxAgeSeconds>soon</MaxAgeSeconds>"), "MalformedXML"),
        (rule(GET + ANY + "<MaxAgeSeconds>-1</MaxAgeSeconds>"), "MalformedXML"),
        (rule(GET + ANY + "<MaxAgeSeconds>1</MaxAgeSeconds><MaxAgeSeconds>1</MaxAgeSeconds>"), "MalformedXML"),
        (rule(GET + ANY + f"<ID>{'x' * 256}</ID>"), "MalformedXML"),
        (rule("<AllowedMethod>OPTIONS</AllowedMethod>" + ANY), "InvalidRequest"),
        (rule("<AllowedMethod>get</AllowedMethod>" + ANY), "InvalidRequest"),
        (rule("<AllowedMethod/>" + ANY), "InvalidRequest"),
        (rule(GET + "<AllowedOrigin/>"), "InvalidRequest"),
        (rule(GET + "<AllowedOrigin>http*://*.example.com</AllowedOrigin>"), "InvalidRequest"),
        (rule(GET + ANY + "<AllowedHeader>x-*-*</AllowedHeader>"), "InvalidRequest"),
        (rule(GET + ANY + "<AllowedHeader>a b</AllowedHeader>"), "InvalidRequest"),
        (rule(GET + ANY + "<ExposeHeader>*</ExposeHeader>"), "InvalidRequest"),
        (rule(GET + ANY + "<ExposeHeader>a&#13;&#10;set-cookie: b</ExposeHeader>"), "InvalidRequest"),
        (rules(RULES_MAX + 1), "MalformedXML"),
    ],
)
def test_an_invalid_configuration_is_refused(document: str, code: str) -> None:
    with pytest.raises(Refused) as caught:
        parsed(document)
    assert caught.value.code == code


def test_a_configuration_can_have_100_rules() -> None:
    assert len(parsed(rules(RULES_MAX))) == RULES_MAX


# ---- matching


@pytest.mark.parametrize(
    ("origin", "method", "methods"),
    [
        ("foo.suffix", "GET", "GET"),
        ("foo.bar", "GET", None),
        ("foo.suffix.get", "GET", None),
        ("startend", "GET", "GET"),
        ("start1end", "GET", "GET"),
        ("start12end", "GET", "GET"),
        ("0start12end", "GET", None),
        ("prefix", "GET", "GET"),
        ("prefix.suffix", "GET", "GET"),
        ("bla.prefix", "GET", None),
        ("foo.put", "GET", None),
        ("foo.put", "PUT", "PUT"),
        ("foo.suffix", "PUT", None),
        ("foo.suffix", "DELETE", None),
        ("FOO.SUFFIX", "GET", None),
        ("staend", "GET", None),
    ],
)
def test_the_first_rule_with_origin_and_method_applies(origin: str, method: str, methods: str | None) -> None:
    found = cors_headers(RULES, CorsRequest(origin, method))
    if methods is None:
        assert found is None
    else:
        assert found is not None
        assert dict(found)["access-control-allow-origin"] == origin
        assert dict(found)["access-control-allow-methods"] == methods


def test_a_rule_must_allow_all_announced_headers() -> None:
    some = [CorsRule(("PUT",), ("*",), ("Content-Type", "x-amz-*"))]
    assert cors_headers(some, CorsRequest("o", "PUT", ("content-type", "x-amz-date"))) is not None
    assert cors_headers(some, CorsRequest("o", "PUT", ("content-type", "authorization"))) is None
    assert cors_headers([CorsRule(("PUT",), ("*",))], CorsRequest("o", "PUT", ("content-type",))) is None
    assert cors_headers([CorsRule(("PUT",), ("*",), ("*",))], CorsRequest("o", "PUT", ("a", "b"))) is not None
    later = [CorsRule(("PUT",), ("*",)), CorsRule(("PUT", "GET"), ("*",), ("*",))]
    found = cors_headers(later, CorsRequest("o", "PUT", ("a",)))
    assert found is not None
    assert dict(found)["access-control-allow-methods"] == "PUT, GET"


def test_only_origins_that_a_rule_names_can_send_credentials() -> None:
    by_name = cors_headers([CorsRule(("GET",), ("https://a.example",))], CorsRequest("https://a.example", "GET"))
    by_wildcard = cors_headers([CorsRule(("GET",), ("*",))], CorsRequest("https://a.example", "GET"))
    assert by_name is not None
    assert by_wildcard is not None
    assert dict(by_name)["access-control-allow-credentials"] == "true"
    assert "access-control-allow-credentials" not in dict(by_wildcard)
    assert dict(by_wildcard)["access-control-allow-origin"] == "*"


@pytest.mark.parametrize("pattern", ["https://*", "h*", "*.example", "https://*.example", "https://a.example*", "null"])
def test_no_pattern_allows_credentials(pattern: str) -> None:
    origin = "null" if pattern == "null" else "https://a.example"
    found = dict(cors_headers([CorsRule(("GET",), (pattern,))], CorsRequest(origin, "GET")) or ())
    assert found["access-control-allow-origin"] == origin
    assert "access-control-allow-credentials" not in found


def test_a_response_lists_exposed_headers_and_the_maximum_age() -> None:
    exposing = [CorsRule(("GET",), ("*",), ("*",), ("ETag", "x-amz-request-id"), 600)]
    found = cors_headers(exposing, CorsRequest("o", "GET", ("range", "x-a")))
    assert found == (
        ("access-control-allow-origin", "*"),
        ("access-control-allow-methods", "GET"),
        ("access-control-allow-headers", "range, x-a"),
        ("access-control-expose-headers", "ETag, x-amz-request-id"),
        ("access-control-max-age", "600"),
        ("vary", "Origin, Access-Control-Request-Headers, Access-Control-Request-Method"),
    )


@given(st.text("ab*", max_size=6).filter(lambda pattern: pattern.count("*") <= 1), st.text("ab", max_size=6))
def test_a_wildcard_matches_any_characters(pattern: str, text: str) -> None:
    before, star, after = pattern.partition("*")
    expanded = {before + middle + after for middle in _texts()} if star else {pattern}
    assert matches_wildcard(pattern, text) == (text in expanded)


def _texts() -> list[str]:
    found = [""]
    for text in found:
        if len(text) < 6:
            found += [text + "a", text + "b"]
    return found


def test_requested_headers_are_distinct_lower_case_names() -> None:
    assert parse_requested_headers(None) == ()
    assert parse_requested_headers(" Content-Type,x-amz-date ,, CONTENT-TYPE") == ("content-type", "x-amz-date")


def test_too_many_requested_headers_are_not_allowed() -> None:
    names = tuple(f"h{number}" for number in range(REQUESTED_HEADERS_MAX + 1))
    all_headers = [CorsRule(("GET",), ("*",), ("*",))]
    assert cors_headers(all_headers, CorsRequest("o", "GET", names[:-1])) is not None
    assert cors_headers(all_headers, CorsRequest("o", "GET", names)) is None


@pytest.mark.parametrize("name", ["a b", "ä", "a\x7f", "a:b"])
def test_an_invalid_header_name_is_never_echoed(name: str) -> None:
    assert cors_headers([CorsRule(("GET",), ("*",), ("*",))], CorsRequest("o", "GET", (name,))) is None


# ---- requests


@pytest.fixture
def s3() -> MemoryDialect:
    """The dialect with root's empty bucket `bucket`."""
    dialect = MemoryDialect()
    dialect.bucket()
    return dialect


async def test_a_configuration_can_be_set_read_and_deleted(s3: MemoryDialect) -> None:
    assert (await s3.call("GET", "/bucket?cors")).code == "NoSuchCORSConfiguration"
    assert (await s3.call("PUT", "/bucket?cors", PUBLIC)).status == 200
    assert PUBLIC.removeprefix("<CORSConfiguration>").encode() in (await s3.call("GET", "/bucket?cors")).body
    assert (await s3.call("PUT", "/bucket?cors", "<CORSConfiguration/>")).code == "MalformedXML"
    assert (await s3.call("PUT", "/bucket?cors", rule(GET + "<AllowedOrigin/>"))).code == "InvalidRequest"
    assert (await s3.call("GET", "/bucket?cors")).status == 200
    assert (await s3.call("DELETE", "/bucket?cors")).status == 204
    assert (await s3.call("GET", "/bucket?cors")).code == "NoSuchCORSConfiguration"
    assert (await s3.call("DELETE", "/bucket?cors")).status == 204


async def test_a_configuration_over_64_kib_is_refused(s3: MemoryDialect) -> None:
    origin = "a" * CONFIGURATION_BYTES_MAX
    refused = await s3.call("PUT", "/bucket?cors", rule(f"{GET}<AllowedOrigin>{origin}</AllowedOrigin>"))
    assert refused.code == "MaxMessageLengthExceeded"


async def test_the_largest_configuration_is_stored(s3: MemoryDialect) -> None:
    origin = "a" * (CONFIGURATION_BYTES_MAX - len(rule(f"{GET}<AllowedOrigin></AllowedOrigin>")))
    assert (await s3.call("PUT", "/bucket?cors", rule(f"{GET}<AllowedOrigin>{origin}</AllowedOrigin>"))).status == 200


async def test_a_preflight_request_needs_no_credentials() -> None:
    s3 = MemoryDialect()
    s3.bucket(owner=ALICE)
    await s3.call("PUT", "/bucket?cors", PUBLIC, by=ALICE)
    preflight = {"origin": "https://a.example", "access_control_request_method": "GET"}
    for path in ("/bucket", "/bucket/key"):
        found = await s3.call("OPTIONS", path, by=ANONYMOUS, **preflight)
        assert (found.status, found.body) == (200, b"")
        assert found.headers["access-control-allow-origin"] == "*"
        assert "x-amz-request-id" in found.headers


@pytest.mark.parametrize(
    ("headers", "message"),
    [
        ({}, "Insufficient information. Origin request header needed."),
        ({"origin": ""}, "Insufficient information. Origin request header needed."),
        ({"origin": "o"}, "Invalid Access-Control-Request-Method: null"),
        ({"origin": "o", "access_control_request_method": "TRACE"}, "Invalid Access-Control-Request-Method: TRACE"),
    ],
)
async def test_an_incomplete_preflight_request_is_a_bad_request(
    s3: MemoryDialect, headers: dict[str, str], message: str
) -> None:
    await s3.call("PUT", "/bucket?cors", PUBLIC)
    found = await s3.call("OPTIONS", "/bucket/key", by=ANONYMOUS, **headers)
    assert (found.status, found.code) == (400, "BadRequest")
    assert found.tree.value("Message") == message


async def test_a_preflight_request_without_a_matching_rule_is_forbidden(s3: MemoryDialect) -> None:
    await s3.call("PUT", "/bucket?cors", PUBLIC)
    found = await s3.call("OPTIONS", "/bucket/key", origin="o", access_control_request_method="PUT")
    assert (found.status, found.code) == (403, "AccessForbidden")
    assert not [name for name in found.headers if name.startswith("access-control")]


async def test_a_preflight_request_does_not_disclose_which_buckets_exist() -> None:
    s3 = MemoryDialect()
    s3.bucket("closed")
    answers = [
        await s3.call("OPTIONS", path, by=ANONYMOUS, origin="o", access_control_request_method="GET")
        for path in ("/closed", "/absent", "/NO", "/")
    ]
    assert {answer.status for answer in answers} == {403}
    assert len({answer.tree.value("Message") for answer in answers}) == 1


async def test_responses_and_errors_have_cors_headers(s3: MemoryDialect) -> None:
    await s3.call("PUT", "/bucket?cors", rule(GET + "<AllowedOrigin>https://a.example</AllowedOrigin>"))
    for target, by, status in (
        ("/bucket", ROOT, 200),
        ("/bucket?tagging", ROOT, 404),
        ("/bucket", ANONYMOUS, 403),
    ):
        found = await s3.call("GET", target, origin="https://a.example", by=by)
        assert found.status == status
        assert found.headers["access-control-allow-origin"] == "https://a.example"
        assert "Origin" in found.headers["vary"]
    other = await s3.call("GET", "/bucket", origin="https://b.example")
    assert not [name for name in other.headers if name.startswith("access-control")]
    assert "Origin" in other.headers["vary"]
    assert "vary" not in (await s3.call("GET", "/bucket")).headers


async def test_without_rules_responses_have_no_cors_headers(s3: MemoryDialect) -> None:
    for target in ("/bucket", "/absent", "/"):
        found = await s3.call("GET", target, origin="https://a.example")
        assert not [name for name in found.headers if name.startswith("access-control") or name == "vary"]
