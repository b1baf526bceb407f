"""What counts as a gap in the tests of an S3 operation."""

import pytest

from api.protocols.s3.protocol.operation import Operation
from api.protocols.s3.protocol.operations import OPERATIONS
from tests.s3_coverage import HOSTILE, Coverage, Sent, gaps

GET = Operation(
    "Get",
    "GET",
    "object",
    parameters=("versionId",),
    understood=("range", "x-amz-meta-*"),
    errors=("NoSuchKey",),
)
OF_GET = frozenset({"versionId"}), frozenset({"range", "x-amz-meta-*"})
EVERYTHING = [
    ("tests/api/protocols/s3/test_a.py", Sent("Get", *OF_GET, 200, "")),
    ("tests/api/protocols/s3/test_b.py", Sent("Get", frozenset(), frozenset(), 404, "NoSuchKey")),
    (HOSTILE, Sent("Get", frozenset(), frozenset(), 400, "InvalidArgument")),
]


def test_a_fully_covered_operation_has_no_gap() -> None:
    assert list(Coverage(GET, EVERYTHING).missing()) == []


@pytest.mark.parametrize(
    ("left_out", "missing"),
    [
        (0, ["success", "versionId", "range", "x-amz-meta-*"]),
        (1, ["NoSuchKey"]),
        (2, ["hostile input"]),
    ],
)
def test_what_no_test_covers_is_a_gap(left_out: int, missing: list[str]) -> None:
    shown = EVERYTHING[:left_out] + EVERYTHING[left_out + 1 :]
    assert list(Coverage(GET, shown).missing()) == missing


def test_refused_and_hostile_requests_do_not_cover_parameters_and_headers() -> None:
    refused = [
        ("tests/api/protocols/s3/test_a.py", Sent("Get", *OF_GET, 404, "NoSuchKey")),
        (HOSTILE, EVERYTHING[0][1]),
    ]
    assert list(Coverage(GET, refused).missing()) == ["success", "versionId", "range", "x-amz-meta-*"]


def test_without_tests_every_operation_has_a_gap() -> None:
    assert [gap.partition(":")[0] for gap in gaps([])] == [operation.name for operation in OPERATIONS]
