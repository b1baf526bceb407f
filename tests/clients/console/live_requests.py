"""The step with the live requests and the logs."""

from browser import Visitor


def trace_requests(visitor: Visitor) -> None:
    """A request that passes the filter appears, and the logs have it too."""
    visitor.go("requests")
    visitor.field("Status").fill("2xx")
    visitor.press("Start")
    visitor.see("Tracing api-1")
    visitor.call("PUT", f"rest/buckets/default/objects/traced-{'long' * 30}", "content")
    visitor.see("objects/traced-long")
    visitor.press("Stop")
    visitor.check_width()
    visitor.audit()
    visitor.go("logs")
    visitor.field("Text").fill("traced-long")
    visitor.press("Show")
    visitor.see("objects/traced-long")
    visitor.check_width()
    visitor.audit()
