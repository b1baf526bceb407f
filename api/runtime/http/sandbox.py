"""Sandboxes stored HTML pages in a unique origin, so that their scripts cannot access the cookies, storage or pages of
their host."""

import re
from collections.abc import Iterable

from api.runtime.http.messages import Headers

_SANDBOX = (("content-security-policy", "sandbox allow-downloads allow-forms allow-modals allow-popups allow-scripts"),)

_UNSANDBOXED_TYPES = re.compile(r"application/pdf|(audio|video)/[a-z0-9.-]+")
"""Matches the content types that are served without a sandbox. Browsers open them in built-in viewers, which may fail
in a sandbox."""


def sandbox_headers(headers: Iterable[tuple[str, str]]) -> Headers:
    """Return the Content-Security-Policy header that sandboxes a response with these headers, or nothing for PDF, audio
    and video."""
    return () if _UNSANDBOXED_TYPES.fullmatch(dict(headers).get("content-type", "")) else _SANDBOX
