"""Bytes that look random and are the same in every run of a test."""

import itertools
import os
from collections import defaultdict

from blake3 import blake3

_calls: defaultdict[str, itertools.count] = defaultdict(itertools.count)


def random_bytes(size: int) -> bytes:
    """Other bytes at each call. They depend on the name of the running test, and not on the tests before it."""
    test = os.environ.get("PYTEST_CURRENT_TEST", "")
    return blake3(f"{test} {next(_calls[test])}".encode(errors="replace")).digest(size)
