"""`trilith chaos measure edge` runs origin, edge and nginx behind a limited link."""

import shutil

import pytest

from chaos.bench import edge
from cluster.limits import MIB
from tests.driver import NEEDED

pytestmark = [pytest.mark.probe, pytest.mark.bench, NEEDED]


@pytest.mark.skipif(shutil.which("nginx") is None, reason="needs nginx")
def test_a_crowd_moves_an_object_over_the_link_once(tmp_path):
    speed = edge.run(tmp_path, 10 * MIB, link_mbit=100, clients=20, rounds=1)
    assert speed.mb_s.keys() == {edge.ORIGIN, edge.MISS, edge.HIT, edge.NGINX, edge.RESTARTED}
    assert speed.mb_s[edge.HIT] > speed.mb_s[edge.ORIGIN]
    assert 1 < speed.crowd_transfers < 1.3
