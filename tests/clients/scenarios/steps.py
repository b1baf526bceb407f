"""Shared by all scenarios: names, content, checks of errors, and a report of the steps.

It runs in the clients' environments, with Python 3.11 or later, so it uses only the standard library:

    python -m tests.clients.scenarios.NAME http://127.0.0.1:9000

with the keys in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A step is a function that fails by an assertion.
"""

import re
import sys
import time
import uuid
from collections.abc import Callable, Iterable
from random import Random

KIB, MIB = 1024, 1024 * 1024

KEYS = ("plain", "a/b/c", "a b+c&d=e?f#g%20", "ключ/鍵/🔑 – é", "dots/./../x", "double//slash", "'quote\"<xml>&amp;")
"""Keys that clients often encode incorrectly, or that look like paths of a file system."""


def content(size: int, seed: int = 0) -> bytes:
    """Random bytes, which cannot be compressed; the same for the same seed."""
    return Random(seed).randbytes(size)


def new_name(purpose: str) -> str:
    """A unique name for a bucket."""
    return f"{purpose}-{uuid.uuid4().hex[:12]}"


def refused(code: str, call: Callable[[], object], *, kinds: type[Exception] | tuple[type[Exception], ...]) -> None:
    """Check that a request fails with an exception of the client that has an S3 error code (of HEAD, a status)."""
    try:
        answer = call()
    except kinds as error:
        assert re.search(rf"\b{code}\b", f"{error!r} {error}"), error  # noqa: PT017 - no pytest in this environment
        return
    raise AssertionError(f"not refused with {code}: {answer!r}")


def run(steps: Iterable[Callable[[], object]]) -> None:
    """Run the steps in order, and print the duration of each."""
    for step in steps:
        began = time.monotonic()
        step()
        print(f"{getattr(step, '__name__', step)}: {time.monotonic() - began:.1f} s")  # noqa: T201 - its report
        sys.stdout.flush()
