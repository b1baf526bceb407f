"""Every operation with invalid values of every parameter, header, field and body.

Any input gets a response: success or a refusal (4xx, or 501 for what is not implemented), with valid XML and headers,
and never an error other than the four kinds. The operations and their parameters and headers come from the table.
"""

import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import pytest

from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.operations import OPERATIONS, Operation
from tests.api.protocols.s3.browser_forms import BOUNDARY, CONTENT_TYPE, Condition, body, part, signed
from tests.api.protocols.s3.composed_dialect import Composed, composed
from tests.api.protocols.s3.example_requests import EXAMPLES, Example
from tests.api.protocols.s3.local_dialect import md5
from tests.api.protocols.s3.supported import COMMON_HEADERS
from tests.api.whole_cluster import running_cluster

LONG = "x" * 8192
STATES = ("", "1", LONG, "\0")
"""Values of a header. Headers that are not UTF-8 are refused before the dialect."""

MORE_STATES = ("-1", "*", '"', "=", ",", "%00", "%ff", "0" * 30, "é\ufffd", "\u202e\U0001f600", "]]>&<\"'%", "true")

QUERY_STATES = ("", "1", LONG, "%00", "%ff%fe")
MORE_QUERY_STATES = ("%", "-1", "é", "%0D%0A", "0" * 30, "%F0%9F%98%80", "]]>&<\"'%", "\0", "a=b")

REFUSED = (
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-mfa",
    "x-amz-object-lock-event-hold",
    "x-amz-rename-source",
    "x-amz-server-side-encryption",
    "x-amz-storage-class",
    "x-amz-write-offset-bytes",
)
"""Headers that request an unsupported feature, on any operation."""

UNKNOWN = ("x-amz-checksum-unknown", "x-amz-request-payer", "x-amz-unknown")

FIELDS = (
    "acl",
    "cache-control",
    "content-type",
    "key",
    "redirect",
    "success_action_redirect",
    "success_action_status",
    "tagging",
    "x-amz-checksum-sha256",
    "x-amz-meta-a",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
    "x-ignore-a",
)
"""Fields of a form, without those of the signature."""

SIGNED_BY = ("policy", "x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature")
END = f"--{BOUNDARY}--\r\n".encode()

EFFECTIVE = {
    "if-modified-since": "Fri, 01 Jan 2100 00:00:00 GMT",
    "if-none-match": "*",
    "if-unmodified-since": "Thu, 01 Jan 1970 00:00:00 GMT",
    "range": "bytes=900-",
}
"""Values that change the response if the header is used. For all other headers a control character does."""

UNDERSTOOD = tuple(dict.fromkeys(name.replace("*", "a") for operation in OPERATIONS for name in operation.understood))

BODIES = (
    b"",
    b"\x00",
    b"\xff\xfe",
    b"1",
    b"x" * 8192,
    b"<a>" * 10_000,
    b"<a/>",
    b"<!DOCTYPE a [<!ENTITY x 'y'>]><a>&x;</a>",
    b"<?xml version='1.0' encoding='utf-16'?><a/>",
    b"<a xmlns='b' c='d'>\xc3</a>",
)

TEXTS = (b"", b"1", b"x" * 8192, b"\x00", b"&#0;", b"\xff\xfe", b"-1", b"<a/>")
"""Texts of an element."""

FULL = [operation for operation in OPERATIONS if operation.support == "full"]
LESS = [operation for operation in OPERATIONS if operation.support != "full"]

each_operation = pytest.mark.parametrize("operation", FULL, ids=lambda operation: operation.name)


async def answered(s3: Composed, ask: Example, data: bytes | None = None) -> int:
    """Send a request, check the response, and return its status."""
    answer = await s3.call(ask.method, ask.target, ask.body if data is None else data, ask.headers)
    headers = {name: value[:40] for name, value in ask.headers.items()}
    context = (ask.method, ask.target[:200], headers, data and data[:80])
    assert answer.status < 500 or (answer.status, answer.code) == (501, "NotImplemented"), (context, answer.body)
    if answer.body and answer.headers.get("content-type") == "application/xml":
        tree = answer._replace(body=_REFERENCE.sub(b"?", answer.body)).tree
        assert answer.status < 400 or tree.value("Code"), context
    for name, value in answer.headers.items():
        assert name.isascii(), context
        assert not set(value) & {"\r", "\n", "\0"}, context
    return answer.status


_REFERENCE = re.compile(rb"&#x[0-9A-F]+;")
"""A character that XML does not allow. S3 writes it like this in keys and markers."""


def with_parameter(target: str, name: str, value: str | None) -> str:
    """A target with a parameter replaced, or removed (None)."""
    path, _, query = target.partition("?")
    kept = [item for item in query.split("&") if item and item.partition("=")[0] != name]
    return f"{path}?{'&'.join([*kept, *([] if value is None else [f'{name}={value}'])])}"


def parameters_of(operation: Operation) -> list[str]:
    """The parameters of an operation, and some others."""
    known = (*operation.query, *operation.parameters, *dict(operation.values))
    return list(dict.fromkeys((*known, "versionId", "x-id", "unknown")))


async def each_parameter(s3: Composed, ask: Example, names: Iterable[str], states: Iterable[str]) -> None:
    for name in names:
        await answered(s3, replace(ask, target=with_parameter(ask.target, name, None)))
        await answered(s3, replace(ask, target=f"{with_parameter(ask.target, name, '1')}&{name}=2"))
        for state in states:
            await answered(s3, replace(ask, target=with_parameter(ask.target, name, state)))


async def each_header(s3: Composed, ask: Example, names: Iterable[str], states: Iterable[str]) -> None:
    for name in names:
        await answered(s3, replace(ask, headers={each: ask.headers[each] for each in ask.headers if each != name}))
        for state in states:
            if (name, state) != ("host", "\0"):  # the server refuses it earlier, and URLs in responses contain it
                await answered(s3, replace(ask, headers={**ask.headers, name: state}))


async def each_body(s3: Composed, ask: Example) -> None:
    """Invalid bodies, and the example body with each of its texts replaced."""
    raw = ask.body.encode()
    texts = re.finditer(rb"(?<=>)[^<>]+(?=</)", raw)
    damaged = [raw[: text.start()] + state + raw[text.end() :] for text in texts for state in TEXTS]
    for data in (*BODIES, *damaged):
        headers = ask.headers | ({"content-md5": md5(data)} if "content-md5" in ask.headers else {})
        await answered(s3, replace(ask, headers=headers), data)


@each_operation
@pytest.mark.exhaustive
async def test_s24_each_operation_responds_to_any_input(tmp_path: Path, operation: Operation) -> None:
    async with composed(tmp_path) as s3:
        ask = EXAMPLES[operation.name].filled(s3.words)
        await each_parameter(s3, ask, parameters_of(operation), QUERY_STATES)
        await each_header(s3, ask, understood(operation), STATES)
        await each_body(s3, ask)
        await each_parameter(s3, ask, parameters_of(operation), MORE_QUERY_STATES)
        await each_header(s3, ask, understood(operation), MORE_STATES)


@pytest.mark.exhaustive
async def test_s24_each_unimplemented_operation_responds_to_any_input(tmp_path: Path) -> None:
    async with composed(tmp_path) as s3:
        for operation in LESS:
            ask = EXAMPLES[operation.name]
            await each_parameter(s3, ask, parameters_of(operation), QUERY_STATES)
            await each_body(s3, ask)


def understood(operation: Operation) -> list[str]:
    """The headers that an operation uses."""
    return [name.replace("*", "a") for name in operation.understood]


@pytest.mark.sample("PutObject")
@pytest.mark.parametrize("name", ["ListBuckets", "PutBucketTagging", "PutObject", "GetObject", "GetBucketPolicy"])
async def test_s24_common_headers_may_have_any_value(tmp_path: Path, name: str) -> None:
    async with composed(tmp_path) as s3:
        await each_header(s3, EXAMPLES[name], (*COMMON_HEADERS, *REFUSED, *UNKNOWN), STATES)


@pytest.mark.parametrize("origin", [*STATES, "http://a"])
@pytest.mark.exhaustive
async def test_a_preflight_request_may_have_any_headers(tmp_path: Path, origin: str) -> None:
    names = ("access-control-request-method", "access-control-request-headers", "host")
    async with composed(tmp_path) as s3:
        for target in ("/", "/bucket", "/missing", "/bucket/key?%ff=%ff&&"):
            said = {"origin": origin, "access-control-request-method": "GET"}
            await each_header(s3, Example("OPTIONS", target, headers=said), names, STATES)


@each_operation
@pytest.mark.exhaustive
async def test_handlers_use_exactly_the_headers_in_the_table(tmp_path: Path, operation: Operation) -> None:
    async with composed(tmp_path) as s3:
        ask = EXAMPLES[operation.name].filled(s3.words)
        await acts_as_named(s3, operation, ask)


async def acts_as_named(s3: Composed, operation: Operation, ask: Example) -> None:
    async def with_damaged(name: str) -> int:
        beside = {"range": "bytes=0-0"} if name == "if-range" else {}  # RFC 9110 13.1.5 ignores it without a range
        return await answered(s3, replace(ask, headers={**ask.headers, **beside, name: EFFECTIVE.get(name, "\x01")}))

    assert await answered(s3, ask) < 300, operation.name
    again = await answered(s3, ask)
    for name in UNDERSTOOD:
        if not operation.uses_header(name) and name not in (*REFUSED, "x-amz-copy-source"):
            writes = operation.method not in ("GET", "HEAD") and operation.name != "PostObject"  # has fields
            is_condition = writes and name.startswith("x-amz-if-")
            is_condition = is_condition or name.startswith("x-amz-rename-source-")
            is_lock = name.startswith("x-amz-object-lock-")  # a lock is never ignored
            is_origin = name == "x-trilith-replica" and operation.name != "PostObject"  # nor is a replica's origin
            is_minios = operation.method not in ("GET", "HEAD") and name.startswith("x-minio-")
            is_refused = is_condition or is_lock or is_minios
            expected = 501 if is_refused else 400 if is_origin or "side-encryption" in name else again
            assert await with_damaged(name) == expected, (operation.name, name)
    read = s3.read[operation.name]
    for name in understood(operation):
        # A handler that iterates over all headers reads none by name, but its response depends on their values.
        assert await with_damaged(name) != again or name in read, (operation.name, name)
    assert {name for name in read if not operation.uses_header(name)} <= {*COMMON_HEADERS}, operation.name


@pytest.mark.exhaustive
async def test_s24_a_form_may_have_any_fields(tmp_path: Path) -> None:
    states = (b"", b"1", LONG.encode(), b"\0", b"\xff\xfe", b"${filename}", b"<a/>", b"\r\n", b"http://[", b"/", b"201")
    form, found = Example("POST", "/bucket", headers={"content-type": CONTENT_TYPE}), set[int]()
    async with composed(tmp_path) as s3:
        for name in (*FIELDS, *SIGNED_BY):
            conditions: list[Condition] = [["starts-with", f"${each}", ""] for each in (*FIELDS, "bucket")]
            said = signed("bucket", {} if name == "key" else {"key": "new"}, conditions)
            for state in states:
                parts = [part(each, value.encode()) for each, value in said.items() if each != name]
                data = b"".join([part(name, state), *parts, part("file", state, "a"), END])
                found.add(await answered(s3, form, data))
        assert {201, 204, 400, 403} <= found, "some of them are valid"
        for filename in (*STATES, *MORE_STATES):
            fields = signed("bucket", {"key": "${filename}"}, [["starts-with", "$key", ""], {"bucket": "bucket"}])
            data = body(fields, b"x", filename=filename)
            await answered(s3, form, data)


async def test_s24_headers_that_are_not_utf_8_are_refused_before_the_dialect() -> None:
    async with running_cluster(members=1) as cluster:  # LMDB has limits that rows in memory do not have
        for name in (*UNDERSTOOD, *COMMON_HEADERS, *REFUSED):
            answer = await cluster.call("GET", "/default/key", None, {name: "\udcff\udcfe"}, key=None)
            may_be_latin_1 = name.startswith(("content-disposition", "content-type", "x-amz-meta-"))
            status, code = (403, "AccessDenied") if may_be_latin_1 else (400, "InvalidArgument")
            assert (answer.status, answer.headers["content-type"]) == (status, "application/xml"), name
            assert xml.parse(answer.body, "Error").value("Code") == code


PATHS = (
    "/",
    "/?",
    "//",
    "/%00",
    "/%ff",
    f"/{LONG}",
    "/bucket%2fkey",
    "/bucket/",
    f"/bucket/{LONG}",
    "/bucket/%00",
    "/bucket/%ff%fe",
    "/bucket/key?tagging&partNumber=1&uploadId=1",
    "/bucket?&&==&",
    "/bucket?%00=%00",
    "/bucket?%ff",
    "/bucket?acl&acl",
    "/bucket?acl&tagging",
)


async def test_each_method_responds_on_unusual_paths(tmp_path: Path) -> None:
    async with composed(tmp_path) as s3:
        for method in ("GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH", "TRACE", "X"):
            for path in PATHS:
                await answered(s3, Example(method, path))


@pytest.mark.long
@pytest.mark.sample("PutObject", "GetObject", every=40, rest="soak")
@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda operation: operation.name)
async def test_s24_each_operation_responds_to_all_headers_with_any_value(tmp_path: Path, operation: Operation) -> None:
    names = dict.fromkeys((*UNDERSTOOD, *COMMON_HEADERS, *REFUSED, *UNKNOWN))
    async with composed(tmp_path) as s3:
        ask = EXAMPLES[operation.name].filled(s3.words)
        await each_parameter(s3, ask, parameters_of(operation), MORE_QUERY_STATES)
        await each_header(s3, ask, names, (*STATES, *MORE_STATES))
