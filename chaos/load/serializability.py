"""Checks that a history of multi-key transactions is strictly serializable.

That means that one total order of all transactions explains what each transaction read, and agrees with their start and
end times.

The general problem is NP-complete. These histories are easier, because every write has a unique value and specifies the
value that it replaces. The order of each key's values is therefore known, and the history is strictly serializable if
and only if its dependency graph has no cycle (A. Adya: Weak Consistency, 1999; K. Kingsbury, P. Alvaro: Elle, 2020).

A transaction without a response took effect if and only if another transaction that took effect read one of its values.
For this rule to hold, a history must end with a read of all keys.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

INITIAL_VALUE = 0
"""The value number that each key has before the history begins."""

type KeyValue = tuple[str, int]
"""A pair of a key and the number of one of its values."""


@dataclass(slots=True, eq=False)
class Transaction:
    """One request in the history, or a snapshot together with everything that was read from it. `end` is None if the
    outcome is unknown.

    `reads` has the values that the transaction returned or required, including one for each key in `writes`. A refused
    transaction has only `outdated`, which is the value that its failed condition expected. Some client had seen that
    value before the transaction began.
    """

    name: str
    begin: float
    end: float | None = None
    reads: dict[str, int] = field(default_factory=dict)
    writes: dict[str, int] = field(default_factory=dict)
    outdated: KeyValue | None = None


class _NotSerializable(Exception):
    """Raised if no serial order can explain the history. The message gives the reason."""


def find_serializability_violation(history: Sequence[Transaction]) -> str | None:
    """Return the reason why a history is not strictly serializable, or None if it is."""
    writers = {value: one for one in history for value in one.writes.items()}
    order: TopologicalSorter[Transaction | float] = TopologicalSorter()
    try:
        done = transactions_that_took_effect(history)
        for earlier, later in (*_data_dependencies(done, writers), *_real_time_dependencies(done)):
            order.add(later, earlier)
        order.prepare()
    except _NotSerializable as error:
        return str(error)
    except CycleError as error:
        cycle = [one for one in error.args[1][1:] if isinstance(one, Transaction)]
        return (
            "these transactions form a cycle, in which each must precede the next and the last must precede the "
            f"first: {cycle}"
        )
    return None


def transactions_that_took_effect(history: Sequence[Transaction]) -> list[Transaction]:
    """Return the transactions that got a response, and the unanswered transactions whose writes were observed."""
    unknown = {value: one for one in history if one.end is None for value in one.writes.items()}
    found = [one for one in history if one.end is not None]
    for one in found:  # also visits the transactions that this loop appends
        for value in one.reads.items():
            if (writer := unknown.get(value)) is not None:
                found.append(writer)
                for written in writer.writes.items():
                    del unknown[written]
    return found


def _data_dependencies(
    done: Sequence[Transaction], writers: Mapping[KeyValue, Transaction]
) -> Iterator[tuple[Transaction, Transaction]]:
    """Yield the (earlier, later) pairs of transactions that follow from the values they read and wrote.

    Each value is first written, then read, then replaced. Only after that can a transaction fail because its condition
    expected that value.
    """
    replacers: dict[KeyValue, Transaction] = {}
    for one in done:
        for key in one.writes:
            if (other := replacers.setdefault((key, one.reads[key]), one)) is not one:
                raise _NotSerializable(f"two transactions replaced the same value of {key}: {[other, one]}")
    for one in done:
        for value in one.reads.items():
            if value in writers:
                yield writers[value], one
            elif value[1] != INITIAL_VALUE:
                raise _NotSerializable(f"{one} read the value {value}, whose write was refused or never sent")
            if replacers.get(value, one) is not one:
                yield one, replacers[value]
        if one.outdated is not None:
            if one.outdated not in replacers:
                raise _NotSerializable(f"{one} was refused, although its condition was true the entire time")
            yield replacers[one.outdated], one


def _real_time_dependencies(done: Sequence[Transaction]) -> Iterator[tuple[Transaction | float, Transaction | float]]:
    """Yield (earlier, later) pairs that order each transaction before all transactions that began after it ended.

    The pairs go through a chain of all end times, so their number is linear in the number of transactions.
    """
    ends = sorted({one.end for one in done if one.end is not None})
    yield from pairwise(ends)
    for one in done:
        if one.end is not None:
            yield one, one.end
        if index := bisect_left(ends, one.begin):
            yield ends[index - 1], one
