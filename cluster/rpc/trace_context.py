"""Propagates the OpenTelemetry trace id of a sampled request to the nodes that the request calls.

A frame's header has a field for the request id, but none for a trace id, which a client may have chosen. So a one-way
message with the trace id precedes each call of a sampled request, if the peer's HELLO says that it accepts one.
"""

from cluster.rpc.frames import Kind, encode

METHOD = 0xFFFF
"""The method number of the one-way message that carries a trace id. It is the same in every service."""

SAMPLED: dict[bytes, bytes] = {}
"""The trace ids of the sampled requests that this process is serving, by the request id in their frames."""


def with_trace_context(request: bytes, trace: bytes) -> bytes:
    """Return a request frame, preceded by a trace id message if it is sampled. `trace` is the frame's request id."""
    context = SAMPLED.get(trace)
    return request if context is None else encode(Kind.ONE_WAY, METHOD, body=context) + request
