"""Bucket configurations that cannot be created yet: the responses are those of S3 without one."""

import pytest

from api.protocols.s3.protocol.errors import STATUS
from api.protocols.s3.protocol.operations import OPERATIONS, Operation
from tests.api.protocols.s3.dialect_client import MemoryDialect

NONE = [one for one in OPERATIONS if one.support == "none configured" and one.target == "bucket"]
REFUSED = [operation for operation in OPERATIONS if operation.support == "not implemented"]


def target(operation: Operation, bucket: str = "bucket") -> str:
    path = f"/{bucket}/key" if operation.target == "object" else f"/{bucket}"
    return f"{path}?{'&'.join(f'{name}=x' for name in operation.query)}"


def for_each(operations: list[Operation]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("operation", operations, ids=lambda operation: operation.name)


@for_each(NONE)
async def test_an_operation_without_a_configuration_returns_what_s3_does(operation: Operation) -> None:
    s3 = MemoryDialect()
    s3.bucket()
    found = await s3.call(operation.method, target(operation))
    if operation.method == "DELETE":
        assert (found.status, found.body) == (204, b"")
    elif operation.none in STATUS:
        assert (found.status, found.code) == (404, operation.none)
        assert found.tree.value("BucketName") == "bucket"
    else:
        assert (found.status, found.tree.name) == (200, operation.none)


@for_each(NONE)
async def test_a_missing_bucket_is_reported(operation: Operation) -> None:
    assert (await MemoryDialect().call(operation.method, target(operation))).code == "NoSuchBucket"


@for_each(REFUSED)
async def test_an_operation_that_is_not_implemented_is_refused_by_name(operation: Operation) -> None:
    s3 = MemoryDialect()
    s3.bucket()
    refused = await s3.call(operation.method, target(operation), "<x/>" if operation.method != "GET" else "")
    assert (refused.status, refused.code) == (501, "NotImplemented")
    assert operation.name in (refused.tree.value("Message") or "")


@pytest.mark.parametrize("query", ["analytics", "metrics", "intelligent-tiering"])
async def test_without_an_id_an_empty_list_is_returned(query: str) -> None:
    s3 = MemoryDialect()
    s3.bucket()
    found = await s3.call("GET", f"/bucket?{query}&continuation-token=x")
    assert (found.status, found.tree.value("IsTruncated")) == (200, "false")
    assert (await s3.call("GET", f"/bucket?{query}&id=1")).code == "NoSuchConfiguration"


@pytest.mark.parametrize(
    ("query", "document"),
    [
        ("logging", b"<BucketLoggingStatus xmlns="),
        ("accelerate", b"<AccelerateConfiguration xmlns="),
    ],
)
async def test_some_missing_configurations_are_empty_documents(query: str, document: bytes) -> None:
    s3 = MemoryDialect()
    s3.bucket()
    assert document in (await s3.call("GET", f"/bucket?{query}")).body
