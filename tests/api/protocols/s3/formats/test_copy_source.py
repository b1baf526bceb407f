"""The source of a copy in its headers."""

import pytest

from api.core.operations.values import ObjectToCopy
from api.protocols.s3.formats.copy_source import parse_copy_range, parse_copy_source
from api.runtime.http.ranges import Span
from cluster.errors import Refused
from metaraft.protocol.model import VersionSelector
from tests.api.refusals import raises_code


@pytest.mark.parametrize(
    ("value", "source"),
    [
        ("bucket/key", ObjectToCopy("bucket", "key")),
        ("/bucket/key", ObjectToCopy("bucket", "key")),
        ("bucket/a/b//c", ObjectToCopy("bucket", "a/b//c")),
        ("bucket//key", ObjectToCopy("bucket", "/key")),
        ("bucket/%2Fkey", ObjectToCopy("bucket", "/key")),
        ("bucket%2Fkey%2Fother", ObjectToCopy("bucket", "key/other")),
        ("%2Fbucket%2Fkey?versionId=null", ObjectToCopy("bucket", "key", VersionSelector(None))),
        ("bucket/a%20b", ObjectToCopy("bucket", "a b")),
        ("bucket/a+b", ObjectToCopy("bucket", "a b")),
        ("bucket/a%2Bb", ObjectToCopy("bucket", "a+b")),
        ("bucket/a b", ObjectToCopy("bucket", "a b")),
        ("bucket/%2541", ObjectToCopy("bucket", "%41")),
        ("bucket/%C3%A9", ObjectToCopy("bucket", "é")),
        ("bucket/é", ObjectToCopy("bucket", "é")),
        ("bucket/100%", ObjectToCopy("bucket", "100%")),
        ("bucket/key?versionId=null", ObjectToCopy("bucket", "key", VersionSelector(None))),
        (
            "bucket/key?versionId=00000000000000ff",
            ObjectToCopy("bucket", "key", VersionSelector(255, "00000000000000ff")),
        ),
        ("bucket/key%3FversionId=null", ObjectToCopy("bucket", "key?versionId=null")),
        ("bucket/%3FversionId", ObjectToCopy("bucket", "?versionId")),
        ("bucket/a?b", ObjectToCopy("bucket", "a?b")),
    ],
)
def test_a_copy_source_is_decoded_once(value: str, source: ObjectToCopy) -> None:
    assert parse_copy_source(value) == source


@pytest.mark.parametrize(
    ("value", "code"),
    [
        ("", "InvalidArgument"),
        ("/", "InvalidArgument"),
        ("bucket", "InvalidArgument"),
        ("bucket/", "InvalidArgument"),
        ("/bucket/", "InvalidArgument"),
        ("//key", "InvalidArgument"),
        ("?versionId=null", "InvalidArgument"),
        ("%ff/key", "InvalidArgument"),
        ("bucket/%ff", "InvalidKey"),
        ("bucket/%00", "InvalidKey"),
        ("bucket/" + "x" * 1025, "KeyTooLong"),
        ("bucket/key?versionId=", "InvalidArgument"),
        ("bucket/key?versionId=%ff", "InvalidArgument"),
        ("bucket/key?versionId=null&x=y", "InvalidArgument"),
    ],
)
def test_an_invalid_copy_source_is_refused(value: str, code: str) -> None:
    with raises_code(Refused, code):
        parse_copy_source(value)


def test_a_copy_range_has_both_ends() -> None:
    assert parse_copy_range(None, 10, bytes_max=100) == Span(0, 10)
    assert parse_copy_range("bytes=0-0", 10, bytes_max=100) == Span(0, 1)
    assert parse_copy_range("bytes=3-9", 10, bytes_max=100) == Span(3, 10)


@pytest.mark.parametrize(
    "header",
    ["", "0-2", "bytes=0", "bytes=hello-world", "bytes=0-bar", "bytes=hello-", "bytes=0-2,3-5", "bytes=-5", "bytes=5-",
     "bytes = 0-2", "bytes=0-2 ", "Bytes=0-2", "bytes=" + "0" * 8000 + "-1", "bytes=\u0660-\u0661"],
)  # fmt: skip
def test_other_forms_of_copy_ranges_are_invalid_arguments(header: str) -> None:
    with raises_code(Refused, "InvalidArgument"):
        parse_copy_range(header, 10, bytes_max=100)


@pytest.mark.parametrize("header", ["bytes=0-10", "bytes=10-10", "bytes=5-4", "bytes=0-999999999999999999"])
def test_a_copy_range_outside_the_source_is_refused(header: str) -> None:
    with raises_code(Refused, "InvalidRange"):
        parse_copy_range(header, 10, bytes_max=100)


def test_a_copy_range_over_the_size_limit_is_refused() -> None:
    assert parse_copy_range("bytes=0-99", 1000, bytes_max=100) == Span(0, 100)
    for header in ("bytes=0-100", None):
        with raises_code(Refused, "InvalidRequest"):
            parse_copy_range(header, 1000, bytes_max=100)
