"""The table of operations: the documented requests are routed to their operation, and no others."""

import pytest

from api.protocols.s3.protocol.errors import STATUS
from api.protocols.s3.protocol.operations import BY_NAME, OPERATIONS, Operation
from api.protocols.s3.protocol.routing import route


def named(operation: Operation) -> str:
    return operation.name


@pytest.mark.parametrize("operation", OPERATIONS, ids=named)
def test_a_request_with_the_required_parts_is_routed_to_its_operation(operation: Operation) -> None:
    if operation.name == "PostObject":
        return  # selected by its content type, before the table is used
    query = dict.fromkeys(operation.query, "x") | dict(operation.values)
    headers = dict.fromkeys(operation.headers, "x")
    assert route(operation.target, operation.method, query, headers) is operation
    known = query | dict.fromkeys(operation.parameters, "x")
    assert route(operation.target, operation.method, known, headers) is operation
    assert route(operation.target, operation.method, query | {"x-id": operation.name}, headers) is operation


@pytest.mark.parametrize("operation", OPERATIONS, ids=named)
def test_documented_errors_have_a_status(operation: Operation) -> None:
    assert [code for code in operation.errors if code not in STATUS] == []
    assert (operation.none in STATUS) == (operation.none in operation.errors)


def test_names_are_unique() -> None:
    assert len(BY_NAME) == len(OPERATIONS)


@pytest.mark.parametrize(
    ("method", "query", "name"),
    [
        ("GET", {"list-type": "2"}, "ListObjectsV2"),
        ("GET", {"list-type": "1"}, "ListObjects"),
        ("GET", {"analytics": ""}, "ListBucketAnalyticsConfigurations"),
        ("GET", {"analytics": "", "id": "1"}, "GetBucketAnalyticsConfiguration"),
        ("DELETE", {"analytics": "", "id": "1"}, "DeleteBucketAnalyticsConfiguration"),
        ("GET", {"id": "1"}, "ListObjects"),
        ("GET", {"lifecycle": ""}, "GetBucketLifecycleConfiguration"),
        ("DELETE", {"lifecycle": ""}, "DeleteBucketLifecycle"),
        ("GET", {"metadataTable": ""}, "GetBucketMetadataTableConfiguration"),
    ],
)
def test_the_query_selects_the_operation_on_a_bucket(method: str, query: dict[str, str], name: str) -> None:
    found = route("bucket", method, query, {})
    assert found is not None
    assert found.name == name


@pytest.mark.parametrize(
    ("method", "query"),
    [("GET", {"acl": "", "tagging": ""}), ("POST", {}), ("DELETE", {"acl": ""}), ("PUT", {"uploads": ""})],
)
def test_an_unrelated_subresource_selects_no_operation(method: str, query: dict[str, str]) -> None:
    found = route("bucket", method, query, {})
    assert found is None or found.name == "PostObject"
