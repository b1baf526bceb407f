"""A limit on the work that code does, which the load of the machine does not affect."""

import gc
import time
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def cpu_limit(seconds: float, label: object = "") -> Iterator[None]:
    """Fail if the context uses this much CPU time of this thread. Python's garbage collector is off meanwhile, because
    one collection of the objects of all tests can take longer than the limit."""
    gc.disable()
    began = time.thread_time()
    try:
        yield
        assert time.thread_time() - began < seconds, label
    finally:
        gc.enable()
