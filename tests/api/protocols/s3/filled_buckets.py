"""Buckets with objects, and the expected listings."""

from collections.abc import Iterable
from urllib.parse import quote

from hypothesis import strategies as st

from metaraft.protocol.commands.buckets import SetVersioning
from metaraft.protocol.commands.objects import DeleteObject
from tests.api.local_metadata import FakeMetadata
from tests.api.protocols.s3.dialect_client import ROOT, MemoryDialect
from tests.http_response import HttpResponse
from tests.metaraft.metadata import put

KEY = st.text("ab/é\U0001f600", min_size=1, max_size=5)
PREFIX, DELIMITER, LIMIT = st.text("ab/", max_size=2), st.text("a/", max_size=2), st.integers(1, 4)
NAMES, GONE = st.sets(KEY, max_size=12), st.sets(KEY, max_size=8)


def filled(*keys: str, versioned: bool = False, hurried: bool = False) -> MemoryDialect:
    """A bucket with these keys. `hurried`: the time for a page is over after one query, and a query reads three
    rows."""
    s3 = (
        MemoryDialect(meta=FakeMetadata(rows_max=3), clock=iter(range(0, 1 << 30, 10)).__next__)
        if hurried
        else MemoryDialect()
    )
    s3.bucket()
    if versioned:
        s3.do(SetVersioning("bucket", "enabled"))
    for key in keys:
        s3.do(put(key, bucket="bucket", owner=ROOT.name))
    return s3


def keys(answer: HttpResponse) -> list[str]:
    assert answer.status == 200, answer.body
    return answer.texts("Contents")


def prefixes(answer: HttpResponse) -> list[str]:
    return answer.texts("CommonPrefixes", "Prefix")


def truncated(answer: HttpResponse) -> bool:
    return answer.tree.value("IsTruncated") == "true"


def query(**parameters: object) -> str:
    return "&".join(f"{name.replace('_', '-')}={quote(str(value), safe='')}" for name, value in parameters.items())


def delete(s3: MemoryDialect, names: Iterable[str]) -> None:
    for name in names:
        s3.do(DeleteObject("bucket", name))


def expected(names: Iterable[str], prefix: str, delimiter: str) -> list[str]:
    """The expected entries of a listing, in order."""
    found: set[str] = set()
    for name in names:
        if name.startswith(prefix):
            cut = name.find(delimiter, len(prefix)) if delimiter else -1
            found.add(name if cut < 0 else name[: cut + len(delimiter)])
    return sorted(found, key=str.encode)
