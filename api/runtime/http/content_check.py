"""The headers by which a client learns, without a download, that the cluster cannot read an object. Other stores and
earlier releases ignore the request's header."""

from collections.abc import Mapping

_CHECK = "trilith-check-content"

CHECK_CONTENT = {_CHECK: "true"}
"""The header of the request."""

UNREADABLE = "trilith-unreadable"
"""The header in the response to HeadObject."""


def checks_content(headers: Mapping[str, str]) -> bool:
    """Whether a request asks for the check."""
    return headers.get(_CHECK) == "true"
