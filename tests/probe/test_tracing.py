"""Traces of requests, from all processes that took part, at a collector."""

import gzip
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from chaos.harness.local_cluster import LocalCluster
from cluster.tracing.spans import VARIABLES
from tests.probe.conftest import Http

pytestmark = pytest.mark.probe


class Collector(ThreadingHTTPServer):
    """Keeps the spans that it gets, with the name of their process."""

    def __init__(self) -> None:
        self.spans: list[tuple[str, Span]] = []
        super().__init__(("127.0.0.1", 0), Receiver)


class Receiver(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        assert self.path == "/v1/traces"
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
            names = {one.key: one.value.string_value for one in resource.resource.attributes}
            for scope in resource.scope_spans:
                self.server.spans += [(names["service.instance.id"], span) for span in scope.spans]
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_arguments: object) -> None:
        pass


@contextmanager
def collecting() -> Iterator[Collector]:
    with Collector() as collector:
        thread = threading.Thread(target=collector.serve_forever)
        thread.start()
        try:
            yield collector
        finally:
            collector.shutdown()
            thread.join()


def test_a_trace_has_the_parts_of_all_processes(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with collecting() as collector:
        monkeypatch.setenv(VARIABLES[0], f"http://127.0.0.1:{collector.server_port}")
        with LocalCluster(folder) as cluster:
            http = Http(cluster.access())
            stored = http("PUT", "/objects/traced", b"x" * 100_000)
            missing = http("GET", "/objects/missing")
        # a process sends the rest of its spans when it ends
    request = stored.headers["x-request-id"]
    found = {
        (node.rstrip("-0123456789"), span.name): span
        for node, span in collector.spans
        if request in span.trace_id.hex()
    }
    root = found["api", "rest:PUT object"]
    assert (root.trace_id.hex(), root.span_id.hex(), root.parent_span_id) == (request * 2, request, b"")
    assert {("chunk", "chunkd PUT_SMALL"), ("meta", "metaraft COMMIT")} < found.keys()
    for (node, _), span in found.items():
        assert node == "api" or span.parent_span_id == root.span_id
        assert root.start_time_unix_nano <= span.start_time_unix_nano <= span.end_time_unix_nano
    [failed] = [span for _, span in collector.spans if span.span_id.hex() == missing.headers["x-request-id"]]
    assert {one.key: one.value.string_value for one in failed.attributes}["error.type"] == "NoSuchKey"
