"""Test processes draw different ports, and none twice."""

import subprocess
import sys
from pathlib import Path

from cluster import ports
from tests.ports import SHARES, PortsInTurn, own_share


def test_workers_share_all_ports_and_repeat_none() -> None:
    candidates = range(20_000, 20_000 + 100 * SHARES)
    workers = [PortsInTurn(share) for share in range(SHARES)]
    assert sorted(worker.choice(candidates) for worker in workers for _ in range(100)) == list(candidates)


def test_a_port_that_is_not_bound_yet_is_not_drawn_again() -> None:
    drawn = [port for _ in range(500) for port in ports.free_loopback_ports(1)]
    assert len(set(drawn)) == len(drawn)


def test_another_run_gets_another_share() -> None:
    line = [sys.executable, "-c", "from tests.ports import own_share; print(own_share())"]
    assert int(subprocess.check_output(line, cwd=Path(__file__).parents[1])) != own_share()
