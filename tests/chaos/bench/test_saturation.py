"""`trilith chaos measure saturation` commits each of its workloads on real members."""

import pytest

from chaos.bench import saturation

pytestmark = [pytest.mark.probe, pytest.mark.bench]


def test_each_workload_is_measured_on_both_paths(tmp_path):
    costs = saturation.run(tmp_path, None, saturation.WORKLOADS, rounds=1, count=300)
    assert [(cost.workload, cost.is_cold) for cost in costs] == [
        (name, is_cold) for name in saturation.WORKLOADS for is_cold in (False, True)
    ]
    assert all(cost.leader_us[0] > 0 and cost.follower_us[0] > 0 for cost in costs)
