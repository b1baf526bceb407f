"""Checks that the history of each key, treated as a register, is linearizable. Uses the search of Wing and Gong, with
Lowe's cache of states.

Sources: J. Wing, C. Gong: Testing and Verifying Concurrent Objects, 1993; G. Lowe: Testing for Linearizability, 2016.

An operation with an unknown outcome may be placed anywhere after its start, or left out. A search that exceeds its
limit returns `undecided`, which callers count as a failure. These shortcuts keep the search small without changing the
result:

* If a possible next operation changes nothing and agrees with the current value, it is placed immediately. Examples are
  a get that returned this value, and a conditional write that was refused because of it.
* A *blind* put has an unknown outcome, no condition, and a value that nobody read or expected. If the history has no
  refused writes, blind puts are omitted. Otherwise a blind put may explain a refusal. All blind puts are equivalent, so
  only the first possible one is tried.
* Deletes with an unknown outcome are all equivalent too.
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Literal

from chaos.load.history import ABSENT, Operation

type Verdict = Literal["linearizable", "violated", "undecided"]

STATES_MAX = 500_000
_BLIND = -1  # placeholder value for unacknowledged puts whose value nobody observed


def check_key_history(operations: Sequence[Operation], *, states_max: int = STATES_MAX) -> Verdict:
    """Check whether the operations on one key are linearizable. The key is assumed to have no object at the start."""
    ordered = sorted(_drop_irrelevant_puts(operations), key=lambda operation: operation.begin)
    ends = [math.inf if operation.end is None else operation.end for operation in ordered]
    must = sum(1 << index for index, operation in enumerate(ordered) if operation.end is not None)
    seen: set[tuple[int, int]] = set()
    stack: list[tuple[int, int]] = [(0, ABSENT)]
    while stack:
        done, value = stack.pop()
        if done & must == must:
            return "linearizable"
        if (done, value) in seen:
            continue
        seen.add((done, value))
        if len(seen) > states_max:
            return "undecided"
        stack += _next_search_states(ordered, ends, done, value)
    return "violated"


def _drop_irrelevant_puts(operations: Sequence[Operation]) -> list[Operation]:
    """Return the operations without the unacknowledged puts that cannot affect the result.

    The remaining blind puts (unacknowledged puts whose value nobody observed) get the value `_BLIND`.
    """
    named = {operation.value for operation in operations if operation.kind == "get"}
    named |= {operation.expected for operation in operations if operation.expected is not None}
    refusals = any(operation.kind == "refused" for operation in operations)
    relevant = []
    for operation in operations:
        if operation.kind != "put" or operation.end is not None or operation.value in named:
            relevant.append(operation)
        elif refusals:
            blind = operation.expected is None
            relevant.append(replace(operation, value=_BLIND) if blind else operation)
    return relevant


def _next_search_states(
    ordered: Sequence[Operation], ends: Sequence[float], done: int, value: int
) -> list[tuple[int, int]]:
    """Return the search states that result from appending each operation that may come next to the linear order.

    A state is a bit set of the operations already in that order (`done`), and the key's value after them.
    """
    limit = math.inf
    candidates: list[int] = []
    for index, operation in enumerate(ordered):
        if done >> index & 1:
            continue
        if operation.begin > limit:
            break
        limit = min(limit, ends[index])
        candidates.append(index)
    found: list[tuple[int, int]] = []
    # An unacknowledged write is not tried as the next operation if its value is already in this set.
    reachable = {value}
    for index in candidates:
        operation = ordered[index]
        after = done | 1 << index
        if operation.begin > limit:
            break
        match operation.kind:
            case "get" if operation.value == value:
                return [(after, value)]
            case "refused" if operation.expected != value:
                return [(after, value)]
            case "put" | "delete" if operation.expected in (None, value):
                written = operation.value if operation.kind == "put" else ABSENT
                if operation.end is not None or written not in reachable:
                    found.append((after, written))
                if operation.end is None:
                    reachable.add(written)
    return found
