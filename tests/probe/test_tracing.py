"""Traces of requests, from all processes that took part, at a collector."""

from pathlib import Path

import pytest

from chaos.harness.local_cluster import LocalCluster
from cluster.tracing.spans import VARIABLES
from tests.cluster.tracing.collector import attributes, collecting
from tests.driver import Http
from tests.long_timeouts import init_cluster

pytestmark = pytest.mark.probe

TRACE, PARENT = "5c" * 16, "7e" * 8


def test_a_trace_has_the_parts_of_all_processes(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with collecting() as collector:
        monkeypatch.setenv(VARIABLES[0], collector.url)
        with LocalCluster(init_cluster(folder)) as cluster:
            http = Http(cluster.access())
            stored = http("PUT", "/objects/traced", b"x" * 100_000)
            missing = http("GET", "/objects/missing")
            http("PUT", "/objects/joined", b"x" * 500_000, traceparent=f"00-{TRACE}-{PARENT}-01")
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
    assert attributes(failed)["trilith.error_code"] == "NoSuchKey"
    assert not any(span.status.code for _, span in collector.spans if span.trace_id == failed.trace_id)
    joined = {span.name: span.parent_span_id.hex() for _, span in collector.spans if span.trace_id.hex() == TRACE}
    assert joined["rest:PUT object"] == PARENT
    assert {"chunkd PUT_SHARED", "metaraft COMMIT"} < joined.keys()
