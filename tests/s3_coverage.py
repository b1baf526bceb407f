"""Checks that the tests cover the table of S3 operations: `python -m tests.s3_coverage`.

It runs the tests of the S3 API and records each request: operation, parameters, headers and response. Requests of
failing tests do not count, and those of hostile tests only show that there is one. It fails if the table has an
operation, parameter, header or error that no test covers.
"""

import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import pytest

from api.protocols.s3.dialect import S3Dialect
from api.protocols.s3.protocol.address import resolve_bucket_and_key
from api.protocols.s3.protocol.operation import Operation, Target
from api.protocols.s3.protocol.operations import OPERATIONS
from api.protocols.s3.protocol.routing import route
from api.runtime.http.messages import Request, Response, parse_query
from cluster.errors import TrilithError

TESTS = (
    "tests/api/protocols/s3",
    "tests/api/core/classes/test_s3.py",
    "tests/api/cli/objects/test_lost_content.py",
    "tests/api/core/encryption/test_defaults.py",
    "tests/api/core/encryption/test_matrix.py",
    "tests/api/core/encryption/test_requests.py",
    "tests/api/core/events/notifications/test_buckets.py",
    "tests/api/core/kms/test_permissions.py",
    "tests/api/core/kms/test_service.py",
    "tests/api/steward/replication/test_rules.py",
    "tests/api/steward/replication/test_sending.py",
    "tests/security",
)
MARKERS = "not long and not probe and not clients"
HOSTILE = "tests/api/protocols/s3/test_hostile.py"


class Sent(NamedTuple):
    """One request of a test and its response; `headers` has those of the table, by the table's names."""

    operation: str
    parameters: frozenset[str]
    headers: frozenset[str]
    status: int
    code: str


class Recorder:
    """A pytest plugin that records requests by test."""

    def __init__(self) -> None:
        self.sent: dict[str, list[Sent]] = defaultdict(list)
        self.failed: set[str] = set()
        self._test = ""

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        """Remember the test that starts."""
        self._test = nodeid

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Remember a test that failed."""
        if report.failed:
            self.failed.add(report.nodeid)

    def note(self, request: Request, response: Response, domains: tuple[str, ...]) -> None:
        """Record one request and its response."""
        address = resolve_bucket_and_key(request.headers.get("host", ""), request.path, domains)
        target: Target = "service" if address.bucket is None else "bucket" if address.key is None else "object"
        try:
            query = parse_query(request.query)
        except TrilithError:
            return
        is_form = request.headers.get("content-type", "").startswith("multipart/form-data")
        operation = route(target, request.method, query, {} if is_form else request.headers)
        if operation is not None:
            parameters = frozenset(query.keys() & {*parameters_of(operation)})
            words = {operation.matching_header_pattern(name) for name in request.headers}
            headers = frozenset(word for word in words if word is not None)
            self.sent[self._test].append(
                Sent(operation.name, parameters, headers, response.status, response.error_code)
            )

    def passed(self) -> Iterator[tuple[str, Sent]]:
        """The requests of passing tests, each with the test's file."""
        for test, requests in self.sent.items():
            if test not in self.failed:
                yield from ((test.partition("::")[0], request) for request in requests)


def record() -> tuple[Recorder, int]:
    """Run the tests and record their requests; also returns pytest's exit code."""
    recorder = Recorder()
    handle = S3Dialect.handle

    async def noted(self: S3Dialect, request: Request) -> Response:
        response = await handle(self, request)
        recorder.note(request, response, self._components.domains)
        return response

    S3Dialect.handle = noted  # type: ignore[method-assign]
    try:
        code = pytest.main([*TESTS, "-m", MARKERS], plugins=[recorder])
    finally:
        S3Dialect.handle = handle  # type: ignore[method-assign]
    return recorder, int(code)


class Coverage:
    """What passing tests cover of one operation."""

    def __init__(self, operation: Operation, seen: Iterable[tuple[str, Sent]]) -> None:
        self.operation = operation
        sent = [(file, request) for file, request in seen if request.operation == operation.name]
        regular = [(file, request) for file, request in sent if file != HOSTILE]
        successful = [request for _, request in regular if request.status < 400]
        codes = {request.code for _, request in regular}
        self.has_hostile = len(sent) > len(regular)
        self.is_done = bool(successful) or operation.none in codes
        self.is_refused = "NotImplemented" in codes
        self.parameters = _in_order(parameters_of(operation), (name for each in successful for name in each.parameters))
        self.headers = _in_order(operation.understood, (name for each in successful for name in each.headers))
        self.errors = _in_order(operation.errors, codes)

    def missing(self) -> Iterator[str]:
        """What the table has and no test covers."""
        if not self.has_hostile:
            yield "hostile input"
        if self.operation.support == "not implemented":
            if not self.is_refused:
                yield "NotImplemented"
            return
        if not self.is_done:
            yield "success"
        yield from (code for code in self.operation.errors if code not in self.errors)
        if self.operation.support == "full":
            yield from (name for name in parameters_of(self.operation) if name not in self.parameters)
            yield from (name for name in self.operation.understood if name not in self.headers)


def parameters_of(operation: Operation) -> tuple[str, ...]:
    """All query parameters of an operation."""
    return (*operation.query, *dict(operation.values), *operation.parameters)


def _in_order(known: Iterable[str], seen: Iterable[str]) -> list[str]:
    found = {*seen}
    return [name for name in known if name in found]


def gaps(seen: Iterable[tuple[str, Sent]]) -> list[str]:
    """For each operation that the tests do not cover completely: what is missing."""
    requests = list(seen)
    missing = {operation.name: list(Coverage(operation, requests).missing()) for operation in OPERATIONS}
    return [f"{name}: no test has {', '.join(words)}" for name, words in missing.items() if words]


def main() -> int:
    """Run the tests; pytest's exit code, or 1 if they do not cover the whole table."""
    recorder, code = record()
    found = gaps(recorder.passed())
    sys.stderr.writelines(f"{gap}\n" for gap in found)
    return code or int(bool(found))


if __name__ == "__main__":
    sys.exit(main())
