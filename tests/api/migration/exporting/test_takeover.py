"""Which objects of MinIO an export treats as losses of the takeover."""

from types import SimpleNamespace

import pytest

from api.migration.exporting.takeover import ItemsNotTakenOver, TakenOverData
from cluster.config import Config, TakeoverConfig

NAMES = ("box/a", "box/b version 1", "Bad_Name", "box/folder/")
KEYS = ("box/a", "box/b", "Bad_Name/c", "box/folder/inner/d", "box/ab")


@pytest.mark.parametrize(
    ("count", "names", "spared"),
    [(0, (), ()), (4, NAMES, KEYS[:4]), (6, NAMES, KEYS), (2000, NAMES, KEYS), (1, ("the final object count",), KEYS)],
)
def test_named_losses_are_spared_and_without_the_names_all_objects(tmp_path, count, names, spared):
    takeover = TakeoverConfig(fingerprint="", losses=count, first_losses=names)
    losses = ItemsNotTakenOver.load(SimpleNamespace(takeover=takeover, home=tmp_path))
    assert tuple(one for one in KEYS if losses.may_include_key(*one.split("/", 1))) == spared


@pytest.mark.parametrize(
    "takeover", [None, TakeoverConfig(fingerprint="", moves=True, finished="2026-01-01T00:00:00Z")]
)
def test_only_a_takeover_that_copies_leaves_evidence(takeover):
    assert TakenOverData.load(Config(format=1, cluster_id="", takeover=takeover)) is None
