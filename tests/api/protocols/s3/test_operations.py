"""Each operation of the table succeeds, and behaviour that many of them share: errors, headers, versions.

Errors of operations on objects and uploads are in `tests.api.protocols.s3.objects.test_errors`, those of single
operations on buckets in `tests.api.protocols.s3.buckets`.
"""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from api.protocols.s3.formats.headers import OVERRIDES
from api.protocols.s3.protocol.checksums import ALGORITHMS, HEADERS
from api.protocols.s3.protocol.operations import Operation
from tests.api.local_operations import digest
from tests.api.protocols.s3.browser_forms import body, signed
from tests.api.protocols.s3.composed_dialect import Composed, composed
from tests.api.protocols.s3.example_requests import EXAMPLES, Example
from tests.api.protocols.s3.local_dialect import b64, md5
from tests.api.protocols.s3.supported import FULL, success
from tests.http_response import HttpResponse

PAST, FUTURE = "Thu, 01 Jan 1970 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"


@pytest.fixture
async def s3(tmp_path: Path) -> AsyncIterator[Composed]:
    async with composed(tmp_path) as dialect:
        yield dialect


def operations_with(**what: str) -> list[str]:
    """Names of the operations that use a `header`, have a `parameter`, or document an `error`."""
    header, parameter, error = what.get("header", ""), what.get("parameter", ""), what.get("error", "")
    return [
        operation.name
        for operation in FULL
        if operation.uses_header(header) or parameter in operation.parameters or error in operation.errors
    ]


async def send(s3: Composed, name: str, **headers: str) -> HttpResponse:
    """Send the example request with additional headers, whose names have underscores for hyphens."""
    said = {header.replace("_", "-"): value for header, value in headers.items()}
    ask = EXAMPLES[name]
    return await s3.ask(replace(ask, headers={**ask.headers, **said}))


@pytest.mark.parametrize("operation", FULL, ids=lambda operation: operation.name)
@pytest.mark.exhaustive
async def test_the_example_request_of_each_operation_succeeds(s3: Composed, operation: Operation) -> None:
    answer = await s3.ask(EXAMPLES[operation.name])
    assert answer.status in success(operation.name), answer.body


async def test_each_operation_reports_a_missing_bucket(s3: Composed) -> None:
    form = body(signed("missing", {"key": "new"}), b"x").decode()
    for name in operations_with(error="NoSuchBucket"):
        ask = EXAMPLES[name]
        target = ask.target.replace("/bucket", "/missing").replace("/spare", "/missing")
        answer = await s3.ask(replace(ask, target=target, body=form if name == "PostObject" else ask.body))
        assert (answer.status, answer.code) == (404, "NoSuchBucket"), name


async def test_missing_invalid_and_damaged_documents_are_refused(s3: Composed) -> None:
    for name in operations_with(error="MissingRequestBodyError"):
        ask = EXAMPLES[name]

        async def code(data: str, said: str | None = None, ask: Example = ask, length: int = -1) -> str:
            headers = {**ask.headers, "content-md5": md5(data.encode()) if said is None else said}
            return (await s3.ask(replace(ask, body=data, headers=headers, length=length))).code

        assert await code("") == "MissingRequestBodyError", name
        assert await code("<x>") == "MalformedXML", name
        assert await code(ask.body, md5(b"other")) == "BadDigest", name
        assert await code(ask.body, "x") == "InvalidDigest", name
        assert await code("", length=1 << 30) == "MaxMessageLengthExceeded", name


async def test_a_refused_configuration_leaves_the_previous_one(s3: Composed) -> None:
    timed = "<ReplicationTime><Status>Enabled</Status></ReplicationTime></Destination>"
    for name, right, wrong, code in (
        ("PutBucketWebsite", "index.html", "a/index.html", "InvalidArgument"),
        ("PutBucketReplication", "arn:aws:s3:::", "http://", "InvalidArgument"),
        ("PutBucketReplication", "</Destination>", timed, "NotImplemented"),
    ):
        ask = EXAMPLES[name]
        previous = await s3.call("GET", ask.target)
        assert (await s3.ask(replace(ask, body=ask.body.replace(right, wrong)))).code == code, wrong
        assert (previous.status, previous.body) == (200, (await s3.call("GET", ask.target)).body)


@pytest.mark.parametrize("name", operations_with(header="x-amz-sdk-checksum-algorithm"))
@pytest.mark.exhaustive
async def test_each_stated_digest_of_a_body_is_checked(s3: Composed, name: str) -> None:
    data = EXAMPLES[name].body.encode()
    assert (await send(s3, name, content_md5=md5(data))).code == ""
    assert (await send(s3, name, content_md5=md5(b"other"))).code == "BadDigest"
    for algorithm in ALGORITHMS:
        header = HEADERS[algorithm]
        right, wrong = (b64(digest(algorithm, said)) for said in (data, b"other"))
        named = {"x-amz-sdk-checksum-algorithm": algorithm}
        assert (await send(s3, name, **named, **{header: wrong})).code == "BadDigest"
        assert (await send(s3, name, **named, **{header: right})).code == ""


async def test_headers_that_describe_the_fixed_behaviour_are_accepted(s3: Composed) -> None:
    said = {
        "x-amz-acl": "bucket-owner-full-control",
        "x-amz-bucket-object-lock-enabled": "false",
        "x-amz-object-ownership": "BucketOwnerEnforced",
        "x-amz-storage-class": "STANDARD",
    }
    for header, value in said.items():
        for name in operations_with(header=header):
            assert (await send(s3, name, **{header: value})).status == 200, (name, header)


async def test_the_expected_owner_of_a_copy_source_is_checked(s3: Composed) -> None:
    for name in operations_with(header="x-amz-source-expected-bucket-owner"):
        for expected, code in ((s3.do.call().principal.name, ""), ("other", "AccessDenied")):
            assert (await send(s3, name, x_amz_source_expected_bucket_owner=expected)).code == code


async def test_an_operation_succeeds_if_its_conditions_hold(s3: Composed) -> None:
    etag = (await s3.put("new", b"x")).headers["etag"]
    for name in operations_with(header="if-match"):
        if "Bucket" in name:  # its ETag is that of a setting, as in settings/test_conditions.py
            continue
        on_key = EXAMPLES[name].target.startswith("/bucket/key")
        there = (await s3.head("key")).headers["etag"] if on_key else etag
        for said in (
            {"if_match": there},
            {"if_none_match": '"other"'},
            {"if_unmodified_since": FUTURE},
            {"if_modified_since": PAST},
        ):
            if name == "DeleteObject":
                await s3.put("new", b"x")
            assert (await send(s3, name, **said)).status in (200, 204), (name, said)


async def test_a_copy_succeeds_if_the_conditions_on_its_source_hold(s3: Composed) -> None:
    etag = (await s3.head("key")).headers["etag"]
    for name in operations_with(header="x-amz-copy-source"):
        for said, value in (
            ("if_match", etag),
            ("if_none_match", '"other"'),
            ("if_unmodified_since", FUTURE),
            ("if_modified_since", PAST),
        ):
            assert (await send(s3, name, **{f"x_amz_copy_source_{said}": value})).status == 200, (name, said)


async def test_the_headers_of_a_new_object_are_stored(s3: Composed) -> None:
    said = {
        "cache-control": "no-cache",
        "content-disposition": "inline",
        "content-encoding": "gzip",
        "content-language": "fr",
        "content-type": "text/x",
        "expires": FUTURE,
        "x-amz-meta-a": "b",
        "x-amz-website-redirect-location": "/other",
    }
    for name in operations_with(header="cache-control"):
        made = await send(s3, name, **said, x_amz_tagging="a=1&b=2")
        assert made.status == 200, name
        if name == "CreateMultipartUpload":
            upload = made.tree.value("UploadId") or ""
            etag = (await s3.put(f"new?partNumber=1&uploadId={upload}", b"x")).headers["etag"]
            assert (await s3.complete("new", upload, [(1, etag)])).status == 200
        shown = (await s3.head("new")).headers
        assert said.items() <= shown.items(), name
        assert shown["x-amz-tagging-count"] == "2"
        await s3.delete("new")


@pytest.mark.parametrize("name", operations_with(parameter="response-expires"))
async def test_a_read_can_override_response_headers(s3: Composed, name: str) -> None:
    wanted = {parameter: f"x-{parameter}" for parameter in OVERRIDES}
    ask = EXAMPLES[name]
    query = "&".join(f"{parameter}={value}" for parameter, value in wanted.items())
    answer = await s3.ask(replace(ask, target=f"{ask.target}?{query}"))
    assert {OVERRIDES[parameter]: value for parameter, value in wanted.items()}.items() <= answer.headers.items()


@pytest.mark.parametrize("name", operations_with(header="if-range"))
async def test_if_range_selects_the_range_or_the_whole_object(s3: Composed, name: str) -> None:
    etag = (await s3.head("key")).headers["etag"]
    for meant, status, length in ((etag, 206, "3"), ('"other"', 200, "7")):
        answer = await send(s3, name, range="bytes=2-4", if_range=meant)
        assert (answer.status, answer.headers["content-length"]) == (status, length)


async def test_each_operation_on_a_version_accepts_its_id(s3: Composed) -> None:
    for name in sorted(operations_with(parameter="versionId"), key=lambda name: name == "DeleteObject"):
        ask = EXAMPLES[name]
        version = (await s3.head("cold" if name == "RestoreObject" else "key")).headers["x-amz-version-id"]
        joint = "&" if "?" in ask.target else "?"
        target = f"{ask.target}{joint}versionId={version}".replace("/new", "/key")
        target = ask.target if "versionId=" in ask.target else target
        assert (await s3.ask(replace(ask, target=target))).status in success(name), name
    assert (await s3.get("key")).code == "NoSuchKey"
