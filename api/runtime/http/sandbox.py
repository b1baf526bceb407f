"""Gives a stored page an origin of its own, in which its scripts reach no cookie, storage or page of its host."""

import re
from collections.abc import Iterable

from api.runtime.http.messages import Headers

_SANDBOX = (("content-security-policy", "sandbox allow-downloads allow-forms allow-modals allow-popups allow-scripts"),)

_PASSIVE = re.compile(r"application/pdf|(audio|video)/[a-z0-9.-]+")
"""Browsers show these types in viewers of their own, which may fail in a sandbox."""


def sandbox_for(headers: Iterable[tuple[str, str]]) -> Headers:
    """The additional headers of a response that has these headers."""
    return () if _PASSIVE.fullmatch(dict(headers).get("content-type", "")) else _SANDBOX
