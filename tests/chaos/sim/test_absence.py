"""An absent member returns as the rules of retention say."""

import pytest

from chaos.sim.simulate_absence import simulate_absent_member

pytestmark = pytest.mark.exhaustive


@pytest.mark.parametrize("seed", range(3))
def test_a_member_returns_by_the_log_and_then_by_one_snapshot(seed):
    assert simulate_absent_member(seed).broken == ""
