"""Carries the OpenTelemetry trace id of a sampled request to the nodes that it calls.

A frame's header has room for the request id, but not for a trace id, which a client may have chosen. So a one-way
message with the trace id precedes each call of a sampled request, if the peer's HELLO says that it accepts one.
"""

from cluster.rpc.frames import Kind, encode

METHOD = 0xFFFF
"""Of the one-way message, in every service."""

SAMPLED: dict[bytes, bytes] = {}
"""The trace ids of the sampled requests that this process is serving, by the request id in their frames."""


def with_context(request: bytes, trace: bytes) -> bytes:
    """The frame of a request, after its message if it needs one. `trace` is the request id in that frame."""
    context = SAMPLED.get(trace)
    return request if context is None else encode(Kind.ONE_WAY, METHOD, body=context) + request
