"""The default protection of a server."""

import pytest

from cluster.config import Config, TakeoverConfig
from cluster.local.server_layout import default_redundancy_for_drives, infer_server_layout


@pytest.mark.parametrize("drives", range(4, 33))
def test_a_new_server_has_at_least_the_space_of_minio_and_survives_two_drives(drives):
    k, m = map(int, default_redundancy_for_drives(drives).split("+"))
    width = min(drives, 16)
    minio_parity = 2 if width < 6 else 3 if width < 8 else 4
    assert (k + m, 2 <= m <= minio_parity) == (width, True)


@pytest.mark.parametrize(("drives", "parity", "default"), [(1, 0, "1"), (3, 2, "3"), (8, 4, "4+4"), (5, 3, "3+2")])
def test_a_parity_is_kept_as_far_as_it_fits(drives, parity, default):
    assert default_redundancy_for_drives(drives, parity) == default


@pytest.mark.parametrize(
    ("drives", "settings", "follows"),
    [
        (1, {"copies": 1}, True),
        (4, {"copies": 3}, True),
        (4, {"coded": "2+2"}, True),
        (3, {"coded": "2+1", "takeover": TakeoverConfig(fingerprint="")}, True),
        (2, {"copies": 1}, False),
        (4, {"coded": "3+1"}, False),
        (4, {"coded": "auto"}, False),
    ],
)
def test_a_default_that_no_release_gives_is_the_choice_of_the_owner(drives, settings, follows):
    config = Config(format=1, cluster_id="", **settings)
    assert infer_server_layout(config, drives).has_automatic_redundancy(config) == follows
