"""Defines the headers with which a client can check, without a download, whether the cluster can read an object's data.

Other object stores ignore the request header.

With `trilith-check-content: true`, a listing or a `?metadata` request of the REST API marks each object whose chunks
are missing or out of reach as `"unreadable": true`. In the S3 API, HeadObject returns the header `trilith-unreadable`,
and ListObjectVersions the element `Unreadable`. The chunks are not read.
"""

from collections.abc import Mapping

_CHECK = "trilith-check-content"

CHECK_CONTENT = {_CHECK: "true"}
"""The request header that asks the server to check whether an object's data is readable."""

UNREADABLE = "trilith-unreadable"
"""The header in a HeadObject response that marks the object's data as unreadable."""


def requests_content_check(headers: Mapping[str, str]) -> bool:
    """Return whether a request asks the server to check that the object's data is readable."""
    return headers.get(_CHECK, "false").lower() not in ("false", "0", "no")
