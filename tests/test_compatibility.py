"""The page on S3 compatibility contains the complete table of operations, and only what tests cover."""

import re

import pytest

from api.protocols.s3.protocol.operation import Operation
from api.protocols.s3.protocol.operations import OPERATIONS
from tests.compatibility import HOSTILE, PAGE, Coverage, Sent, gaps, page, parameters_of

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


def sections(text: str) -> dict[str, list[str]]:
    """The operations in each section of a page, in order."""
    return {
        section.partition("\n")[0]: re.findall(r"^(?:\| |- |### )([A-Z]\w+)(?: \||$)", section, re.MULTILINE)
        for section in text.split("\n## ")[1:]
    }


@pytest.mark.parametrize("text", [PAGE.read_text(encoding="utf-8"), page([])], ids=["committed", "without tests"])
def test_the_page_contains_exactly_the_operations_of_the_table(text: str) -> None:
    named = {support: [each.name for each in OPERATIONS if each.support == support] for support in SECTIONS}
    assert sections(text) == {SECTIONS[support]: names for support, names in named.items()}


SECTIONS = {
    "full": "Operations",
    "none configured": "Configurations that cannot be set",
    "not implemented": "Not implemented",
}


def test_the_committed_page_has_all_parameters_headers_and_errors_of_the_table() -> None:
    text = PAGE.read_text(encoding="utf-8")
    for group, names in re.findall(r"^\* (\*[\w-]+\*): (.+(?:\n  .+)*)", text, re.MULTILINE):
        text = text.replace(group, names)
    for operation in OPERATIONS:
        if operation.support == "full":
            section = text.partition(f"\n### {operation.name}\n")[2].partition("\n#")[0]
            shown = {item.partition(":")[0]: re.findall("`(.*?)`", item) for item in section.split("\n* ")[1:]}
            own = {"Parameters": parameters_of(operation), "Headers": operation.understood, "Errors": operation.errors}
            assert shown == {title: list(names) for title, names in own.items() if names}, operation.name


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
