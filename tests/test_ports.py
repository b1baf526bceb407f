"""Workers draw different ports, and none twice."""

from cluster import ports
from tests.ports import PortsInTurn


def test_workers_share_all_ports_and_repeat_none() -> None:
    candidates = range(20_000, 20_300)
    workers = [PortsInTurn(worker, 3) for worker in range(3)]
    assert sorted(worker.choice(candidates) for worker in workers for _ in range(100)) == list(candidates)


def test_a_port_that_is_not_bound_yet_is_not_drawn_again() -> None:
    drawn = [port for _ in range(500) for port in ports.free_ports(1)]
    assert len(set(drawn)) == len(drawn)
