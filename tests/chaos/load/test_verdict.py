"""Lost writes: the last acknowledged write of a key is no longer read."""

from chaos.load.history import ABSENT, Operation
from chaos.load.load import ClientLoad
from chaos.load.verdict import count_lost_writes, find_violations
from trilith._client.settings import ConnectionSettings


def load_with(*operations: Operation) -> ClientLoad:
    load = ClientLoad(ConnectionSettings("http://127.0.0.1:1", "a", "s"), clients=1, keys=1, seed=1)
    load.history.operations["k"] = list(operations)
    return load


def put(value: int, begin: float, end: float | None) -> Operation:
    return Operation("put", "k", value, begin, end)


def get(value: int, begin: float, end: float | None) -> Operation:
    return Operation("get", "k", value, begin, end)


def test_an_acknowledged_write_that_is_not_read_is_lost_and_a_violation() -> None:
    load = load_with(put(1, 0, 1), put(2, 2, 3), get(1, 4, 5))
    assert count_lost_writes(load) == 1
    assert len(find_violations(load)) == 1


def test_unknown_outcomes_concurrent_writes_and_failed_reads_are_not_losses() -> None:
    assert count_lost_writes(load_with(put(1, 0, 1), put(2, 2, None), get(1, 4, 5))) == 0
    assert count_lost_writes(load_with(put(1, 0, 3), put(2, 2, 4), get(1, 5, 6))) == 0
    assert count_lost_writes(load_with(put(1, 0, 1), get(ABSENT, 4, None))) == 0


def test_violations_of_the_load_are_reported() -> None:
    load = load_with(put(1, 0, 1))
    load.history.violations.append("GET k: wrong bytes, 3 of them")
    assert find_violations(load) == ["GET k: wrong bytes, 3 of them"]
