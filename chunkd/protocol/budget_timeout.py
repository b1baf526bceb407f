"""How long a background transfer waits for its budgets.

It gives up before its deadline, and fails with `Overloaded`. So its caller can tell a busy disk from one that hangs.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import trio

from cluster.errors import Unavailable

BEGIN_SHARE = 0.4
"""A transfer begins within this share of the time until its deadline."""

WAIT_SHARE = 0.8
"""A transfer ends all waits within this share, which leaves time for its last call to the disk."""


def part_of(deadline: float, share: float) -> float:
    """The moment at which this share of the time until the deadline has passed."""
    now = trio.current_time()
    return now + share * (deadline - now)


def no_budget() -> Unavailable:
    """The error of a transfer that has given up."""
    return Unavailable("Overloaded", "the budget for background work is used up", retry_after_s=1.0)


@contextmanager
def give_up_at(until: float) -> Iterator[None]:
    """Limit a wait. Raises Unavailable (Overloaded)."""
    with trio.move_on_at(until) as waiting:
        yield
    if waiting.cancelled_caught:
        raise no_budget()
