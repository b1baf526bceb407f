"""Limits how long a background transfer waits for disk time and network bandwidth.

A transfer gives up before its deadline, and fails with `Overloaded`. This lets the caller distinguish a busy disk from
a disk that hangs.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from cluster.errors import Unavailable

BEGIN_SHARE = 0.4
"""The fraction of the time until its deadline within which a background transfer must start."""

WAIT_SHARE = 0.8
"""The fraction of the time until its deadline that a background transfer may spend waiting. The rest is left for its
last disk I/O."""


def partial_deadline(deadline: float, share: float) -> float:
    """Return the time at which the fraction `share` of the time from now to `deadline` will have passed."""
    now = trio.current_time()
    return now + share * (deadline - now)


def budget_exhausted_error() -> Unavailable:
    """Return the error for a background transfer that gave up waiting for disk time or bandwidth."""
    return Unavailable(
        "Overloaded",
        "background work is throttled: its budget of disk time or bandwidth is used up",
        retry_after_s=1.0,
    )


@contextmanager
def give_up_at(until: float) -> Iterator[None]:
    """Cancel the enclosed wait at the time `until`, and then raise Unavailable (Overloaded)."""
    with trio.move_on_at(until) as waiting:
        yield
    if waiting.cancelled_caught:
        raise budget_exhausted_error()
