"""The owner's choices for the layout of a server."""

import pytest

from cluster.config import Config, TakeoverConfig
from cluster.local.server_layout import (
    ServerLayout,
    change_layout,
    inferred_choices,
    read_choices,
    record_changed_default,
)


@pytest.mark.parametrize(
    ("drives", "settings", "chosen"),
    [
        (1, {"copies": 1}, ""),
        (4, {"copies": 3}, ""),
        (4, {"coded": "2+2"}, ""),
        (3, {"coded": "2+1", "takeover": TakeoverConfig(fingerprint="")}, ""),
        (2, {"copies": 1}, "1"),
        (4, {"coded": "3+1"}, "3+1"),
        (4, {"coded": "auto"}, "auto"),
    ],
)
def test_a_default_that_no_earlier_release_sets_is_the_choice_of_the_owner(drives, settings, chosen):
    assert inferred_choices(Config(format=1, cluster_id="", **settings), drives).scheme == chosen


def test_a_set_default_is_a_choice_even_if_the_server_had_set_the_same(tmp_path):
    def chosen_after(settings, coded):
        record_changed_default(config := Config(format=1, cluster_id="", coded=coded, base=str(tmp_path)), settings)
        return read_choices(config).scheme

    change_layout(Config(format=1, cluster_id="", base=str(tmp_path)), lambda _: ServerLayout(4, ("2+2",)))
    assert chosen_after({"copies": 2}, "2+2") == ""
    assert chosen_after({"coded": "2+2"}, "2+2") == "2+2"
    assert chosen_after({"coded": None, "copies": None}, "") == ""
    assert chosen_after({}, "3+1") == "3+1"  # an edit of cluster.toml
