"""Requests for operations that only S3 has, or may have in the future, are refused and change nothing."""

import pytest

from tests.api.protocols.s3.dialect_client import MemoryDialect

OBJECT_QUERIES = ["annotation", "annotation&annotationName=note", "newConfiguration", "metadataTable", "new=1", "acl2="]
BUCKET_QUERIES = ["metadataAnnotationTable", "annotation", "newConfiguration", "new=1", "prefix=a", "versionId=null"]
IGNORED = ["", "x-id=Any", "X-Client=app", "x-amz-object-annotation-directive=COPY"]


def with_bucket() -> MemoryDialect:
    s3 = MemoryDialect()
    s3.bucket()
    return s3


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("query", BUCKET_QUERIES)
async def test_unknown_operations_neither_create_nor_delete_buckets(method: str, query: str) -> None:
    s3 = with_bucket()
    for bucket in ("bucket", "new-bucket"):
        answer = await s3.call(method, f"/{bucket}?{query}")
        assert (answer.status, answer.code) == (501, "NotImplemented")
        assert (await s3.call("HEAD", f"/{bucket}")).status == (200 if bucket == "bucket" else 404)


@pytest.mark.parametrize("method", ["PUT", "DELETE", "POST"])
@pytest.mark.parametrize("query", OBJECT_QUERIES)
async def test_unknown_operations_on_objects_are_refused(method: str, query: str) -> None:
    answer = await with_bucket().call(method, f"/bucket/key?{query}")  # it has no handlers for objects
    assert (answer.status, answer.code) == (501, "NotImplemented")


@pytest.mark.parametrize("query", IGNORED)
async def test_parameters_that_s3_ignores_are_ignored(query: str) -> None:
    s3 = with_bucket()
    assert (await s3.call("PUT", f"/another?{query}")).status == 200
    assert (await s3.call("GET", f"/another?{query}")).tree.name == "ListBucketResult"
    assert (await s3.call("DELETE", f"/another?{query}")).status == 204


@pytest.mark.parametrize(
    ("query", "status"),
    [
        ("metadataInventoryTable", 501),
        ("v=1", 200),
        ("1712345678", 200),
        ("fetch-owner", 200),
        ("new", 501),
        ("replication-metrics=2", 501),
        ("acl&cors", 405),
    ],
)
async def test_a_request_for_an_unknown_configuration_is_not_a_listing(query: str, status: int) -> None:
    assert (await with_bucket().call("GET", f"/bucket?{query}")).status == status


async def test_a_method_that_s3_does_not_support_is_not_allowed() -> None:
    answer = await with_bucket().call("DELETE", "/bucket?acl")
    assert (answer.status, answer.code) == (405, "MethodNotAllowed")


@pytest.mark.parametrize(
    ("header", "value", "status"),
    [
        ("x-amz-bucket-namespace", "global", 200),
        ("x-amz-bucket-namespace", "account-regional", 501),
        ("x-amz-bucket-object-lock-enabled", "False", 200),
        ("x-amz-bypass-governance-retention", "false", 200),
        ("x-amz-object-lock-event-hold", "ON", 501),
        ("x-amz-server-side-encryption-bucket-key-enabled", "false", 200),
        ("x-amz-server-side-encryption-bucket-key-enabled", "true", 400),
        ("x-amz-object-lock-legal-hold", "OFF", 200),
        ("x-amz-if-new", "1", 501),
        ("x-amz-request-payer", "requester", 200),
    ],
)
async def test_only_headers_without_an_effect_are_ignored(header: str, value: str, status: int) -> None:
    s3 = with_bucket()
    answer = await s3.send("PUT", b"/another", b"", [(header.encode(), value.encode())])
    assert answer.status == status
    assert (await s3.call("HEAD", "/another")).status == (200 if status == 200 else 404)


async def test_a_put_with_a_content_range_is_refused() -> None:
    answer = await with_bucket().call("PUT", "/bucket/key", "cd", content_range="bytes 2-3/10")
    assert (answer.status, answer.code) == (400, "InvalidRequest")
