"""The checker of transactions on the known anomalies, and compared with a search through all orders."""

import itertools
from collections import Counter
from random import Random

import pytest

from chaos.load.serializability import (
    INITIAL_VALUE,
    Transaction,
    find_serializability_violation,
    transactions_that_took_effect,
)


def write(begin, end, **changes):
    """Each change is the previous and the new value; a single number is only checked."""
    reads = {key: change[0] if isinstance(change, tuple) else change for key, change in changes.items()}
    writes = {key: change[1] for key, change in changes.items() if isinstance(change, tuple)}
    return Transaction("write", begin, end, reads, writes)


def read(begin, end, **values):
    return Transaction("read", begin, end, values)


def refusal(begin, end, key, value):
    return Transaction("refusal", begin, end, outdated=(key, value))


BOTH = {"a": (0, 1), "b": (0, 1)}

WRONG = {
    "half a transaction": [write(0, 9, **BOTH), read(1, 2, a=1, b=0)],
    "half a transaction, by two reads in turn": [write(0, 9, **BOTH), read(1, 2, a=1), read(3, 4, b=0)],
    "half of one with an unknown outcome": [write(0, None, **BOTH), read(8, 9, a=1, b=0)],
    "a lost update": [write(0, 9, a=(0, 1)), write(0, 9, a=(0, 2))],
    "a lost update with unknown outcomes": [
        *(write(0, None, a=(0, 1), b=(0, 1)), write(0, None, a=(0, 2), c=(0, 2))),
        read(8, 9, b=1, c=2),
    ],
    "write skew": [write(0, 9, a=(0, 1), b=0), write(0, 9, b=(0, 1), a=0)],
    "a long fork": [write(0, 9, a=(0, 1)), write(0, 9, b=(0, 1)), read(0, 9, a=1, b=0), read(0, 9, a=0, b=1)],
    "a read of a refused write": [read(0, 1, a=7)],
    "a stale read": [write(0, 1, **BOTH), read(2, 3, a=0, b=0)],
    "a read of the future": [read(0, 1, a=1, b=1), write(2, 3, **BOTH)],
    "a read of the future with an unknown outcome": [read(0, 1, a=1, b=1), write(2, None, **BOTH)],
    "unrelated writes in the wrong order": [write(0, 1, a=(0, 1)), write(2, 3, b=(0, 1)), read(0, 9, a=0, b=1)],
    "an unknown outcome that is undone": [write(0, None, **BOTH), read(1, 2, a=1), read(3, 4, a=0)],
    "a refusal of a true condition": [refusal(0, 1, "a", 0), read(2, 3, a=0)],
    "a refusal before its reason": [refusal(0, 1, "a", 0), write(2, 3, a=(0, 1))],
    "a read that is older than a refusal": [write(0, 9, a=(0, 1)), refusal(1, 2, "a", 0), read(3, 4, a=0)],
}

RIGHT = {
    "no transactions": [],
    "a read during a write": [write(0, 9, **BOTH), read(1, 2, a=0, b=0), read(3, 4, a=1, b=1)],
    "a read that begins as a write ends": [write(0, 1, **BOTH), read(1, 2, a=0)],
    "an unknown outcome that happens late": [write(0, None, **BOTH), read(5, 6, a=0), read(8, 9, a=1, b=1)],
    "an unknown outcome that never happens": [write(0, None, **BOTH), write(1, 2, a=(0, 2)), read(8, 9, a=2, b=0)],
    "a chain of unknown outcomes": [write(0, None, **BOTH), write(1, None, a=(1, 2)), read(8, 9, a=2, b=1)],
    "a refusal because of an unknown outcome": [write(0, None, a=(0, 1)), refusal(1, 2, "a", 0), read(8, 9, a=1)],
}


@pytest.mark.parametrize("name", WRONG)
def test_an_anomaly_is_found(name):
    assert not is_explained(WRONG[name])
    assert find_serializability_violation(WRONG[name])


@pytest.mark.parametrize("name", RIGHT)
def test_a_correct_history_is_accepted(name):
    assert is_explained(RIGHT[name])
    assert find_serializability_violation(RIGHT[name]) is None


def test_a_contradiction_names_only_the_transactions_of_its_cycle():
    found = find_serializability_violation([read(0, 1, c=0), *WRONG["a stale read"], read(5, 6, c=0)])
    assert all(str(one) in found for one in WRONG["a stale read"])
    assert "'c'" not in found


def test_an_unknown_outcome_counts_once_and_only_if_it_was_seen():
    seen, unseen, reader = write(0, None, **BOTH), write(0, None, c=(0, 1)), read(8, 9, a=1, b=1, c=0)
    assert transactions_that_took_effect([seen, unseen, reader]) == [reader, seen]


def is_explained(history, values=None):
    """Try all orders, with and without each transaction whose outcome is unknown."""
    values = values or {}
    ends = [one.end for one in history if one.end is not None]
    return not ends or any(
        is_explained([other for other in history if other is not one], values | one.writes)
        for one in history
        if one.begin <= min(ends)
        and all(values.get(key, INITIAL_VALUE) == value for key, value in one.reads.items())
        and (one.outdated is None or values.get(one.outdated[0], INITIAL_VALUE) != one.outdated[1])
    )


def random_history(random, length, wrong):
    """A store that acts on an earlier state, or drops one of its writes, with the probability `wrong`."""
    states, history = [dict.fromkeys("abc", INITIAL_VALUE)], []
    for number in range(1, length + 1):
        state = random.choice(states) if random.random() < wrong else states[-1]
        keys = random.sample("abc", random.randint(1, 3))
        one = Transaction(str(number), number - 3 * random.random(), number + 3 * random.random())
        history.append(one)
        if random.random() < 0.2 and state[keys[0]] != INITIAL_VALUE:
            one.outdated = keys[0], INITIAL_VALUE
            continue
        one.reads = {key: state[key] for key in keys}
        one.writes = dict.fromkeys(keys[: random.randint(0, 2)], number)
        if one.writes and random.random() < 0.3:
            one.end = None
        if one.end is not None or random.random() < 0.5:
            states.append(states[-1] | dict(itertools.islice(one.writes.items(), random.random() < wrong, None)))
    return [*history, read(length + 4, length + 5, **states[-1])]


def test_the_checker_agrees_with_a_search_through_all_orders():
    verdicts = Counter()
    for seed in range(1500):
        history = random_history(Random(seed), 6, wrong=0.15)
        verdicts[expected := is_explained(history)] += 1
        assert (find_serializability_violation(history) is None) == expected, history
    assert min(verdicts[True], verdicts[False]) > 300


def test_one_stale_read_is_found_in_a_long_history():
    history = random_history(Random(1), 5000, wrong=0)
    assert find_serializability_violation(history) is None
    early = next(one for one in history[2000:] if one.end and one.reads)
    assert find_serializability_violation([*history, read(2100, 2101, **early.reads)])
