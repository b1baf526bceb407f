"""The verdict of `trilith chaos demo` passes only if each check has passed."""

from dataclasses import replace

import pytest

from chaos.faults.demo import DemoResult, format_verdict
from chaos.load.history import History, Operation

PUT = Operation("put", "k", 1, 0, 1)
UNANSWERED, REFUSED = Operation("put", "k", 2, 2), Operation("refused", "k", 3, 2, 3)
OPERATIONS = {"k": [PUT, UNANSWERED, REFUSED, Operation("delete", "k", 0, 4, 5), Operation("get", "k", 0, 6, 7)]}
GOOD = DemoResult(5, History(OPERATIONS), lost={}, keys={"k": "linearizable"})


def test_only_acknowledged_writes_are_counted():
    assert GOOD.passed
    assert format_verdict(GOOD).splitlines() == [
        "Acknowledged  2 writes (1 put, 1 delete)",
        "Read back     2 of them, each by its version id; puts are compared byte for byte",
        "Lost          0",
        "Linearizable  yes (5 reads and writes of 1 key)",
        "",
        "PASSED: no acknowledged write was lost in 5 kills, and the history is linearizable.",
    ]


@pytest.mark.parametrize(
    ("change", "shown"),
    [
        ({"lost": {PUT: "gone"}}, ["Read back     1 of", "Lost          1\n", "put k: gone"]),
        ({"keys": {"k": "violated"}}, ["Linearizable  NO", "1 of 1 key"]),
        ({"keys": {"k": "undecided"}}, ["Linearizable  UNKNOWN"]),
        ({"history": History(OPERATIONS, ["wrong bytes"] * 5)}, ["Violations    5", "wrong bytes", "and 2 more"]),
    ],
)
def test_each_failed_check_fails_the_run_and_is_shown(change, shown):
    result = replace(GOOD, **change)
    text = format_verdict(result)
    assert not result.passed
    assert text.splitlines()[-1].startswith("FAILED: ")
    assert [part for part in shown if part not in text] == []
