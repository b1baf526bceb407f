"""Which statuses of the members prevent the raise of an old store, and which member performs it."""

import pytest
from msgspec.structs import replace

from metaraft.protocol.messages import LogEnd, MemberStatus
from metaraft.protocol.upgrade import choose_raising_slot, upgrading_error
from trilith import __version__

READ_ONLY = {"log_end": LogEnd("", 1, 1, is_read_only=True), "shortage": "the drive is not writable"}
DOWN = {"role": "unreachable", "version": "", "level": 0}


def members(**changes):
    """Three members at level 2, of which `first` is the first and `leader` is the second."""
    usual = MemberStatus(0, "", "follower", version=__version__, level=2)
    return [
        replace(usual, **{"slot": 1, "name": "meta-1", **changes.get("first", {})}),
        replace(usual, **{"slot": 2, "name": "meta-2", "role": "leader", **changes.get("leader", {})}),
        replace(usual, slot=3, name="meta-3"),
    ]


@pytest.mark.parametrize(("first", "slot"), [({}, 1), (DOWN, 2), (READ_ONLY, 2), ({"version": "0.5.0"}, 2)])
def test_the_first_member_that_can_raise_the_level_does_so_and_the_others_prevent_nothing(first, slot):
    assert choose_raising_slot(members(first=first)) == slot
    assert upgrading_error(members(first=first)).code == "Upgrading"


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"first": {"version": "0.4.0"}}, "meta-1 still runs Trilith 0.4.0"),
        ({"leader": {"version": "0.1.0"}}, "meta-2 still runs Trilith 0.1.0"),
        ({"leader": READ_ONLY}, "the drive is not writable. To copy the data"),
        ({"first": {"upgrade_blocker": "no key"}}, "no key"),
        ({"first": {"upgrade_failure": "no space"}}, "no space"),
    ],
)
def test_the_error_names_what_an_operator_must_correct(changes, reason):
    error = upgrading_error(members(**changes))
    assert error.code == "UpgradeBlocked"
    assert f"from feature level 2 to 7: {reason}" in error.message
