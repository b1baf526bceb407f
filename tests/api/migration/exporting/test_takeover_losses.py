"""Which objects of MinIO an export takes for losses of the takeover."""

from types import SimpleNamespace

import pytest

from api.migration.exporting.takeover_losses import ItemsNotTakenOver
from cluster.config import Config, TakeoverConfig

NAMES = ("box/a", "box/b version 1", "Bad_Name")
FINISHED_MS = 86_400_000


@pytest.mark.parametrize(
    ("count", "date_ms", "spared"),
    [(0, 0, ""), (3, 0, "a b c"), (2000, FINISHED_MS, "a b c ab"), (2000, FINISHED_MS + 2000, ""), (6, 0, "a b c ab")],
)
def test_named_losses_are_spared_and_without_the_names_all_earlier_objects(tmp_path, count, date_ms, spared):
    takeover = TakeoverConfig(fingerprint="", finished="1970-01-02T00:00:00Z", losses=count, first_losses=NAMES)
    losses = ItemsNotTakenOver.load(SimpleNamespace(takeover=takeover, home=tmp_path))
    objects = (("box", "a"), ("box", "b"), ("Bad_Name", "c"), ("box", "ab"))
    assert [key for bucket, key in objects if losses.may_include_version(bucket, key, date_ms)] == spared.split()


def test_a_cluster_without_a_takeover_spares_nothing():
    assert not ItemsNotTakenOver.load(Config(format=1, cluster_id="")).may_include_version("box", "a", 0)
