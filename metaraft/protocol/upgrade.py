"""Decides from the members' statuses whether a store below `LEVEL_MIN` can be raised, and who raises it. Does no I/O.

`metaraft.server.upgrade` raises the store. Until then the metadata client holds back all commands and queries, so no
other code meets a lower level.
"""

import re
from collections.abc import Sequence

from cluster.errors import Unavailable
from cluster.feature_level import LEVEL_MIN, LEVEL_MIN_VERSION
from metaraft.protocol.messages import MemberStatus
from trilith import __version__

SAFETY_FIXES: dict[int, tuple[str, ...]] = {
    8: (
        "a retention holds even if the clock was ahead at the first start",
        "an object that is restored into an encrypted bucket is encrypted",
        "a master key wraps the keys on the drives",
        "the primary serves again after the promotion of a standby has failed",
    ),
}
"""The faults that each level above `LEVEL_MIN` corrects. The status names them until an operator raises the level."""


def version_numbers(version: str) -> list[int]:
    """Return the numbers in a version such as `0.6.0`, for comparisons."""
    return [int(number) for number in re.findall(r"\d+", version)]


def choose_raising_slot(members: Sequence[MemberStatus]) -> int | None:
    """Return the slot of the member that should raise the level, or None if no member can.

    Two members may raise it at once without harm. The choice only avoids a second backup.
    """
    return min((one.slot for one in members if one.version == __version__ and not is_read_only(one)), default=None)


def unmet_precondition(members: Sequence[MemberStatus]) -> str:
    """Return what an operator must do before the level can be raised, or the empty string.

    A member that is down prevents nothing. If it returns with an older release, it stops at the first level that it
    does not know.
    """
    for one in members:
        if one.version and version_numbers(one.version) < version_numbers(LEVEL_MIN_VERSION):
            return f"{one.name} still runs Trilith {one.version}; stop its host, and upgrade it"
        if one.role == "leader" and is_read_only(one):
            return (
                f"{one.shortage}. To copy the data to another drive instead, run `trilith backup add FOLDER`, "
                "and then `trilith backup restore FOLDER NEW_FOLDER`"
            )
    return next((one.upgrade_blocker for one in members if one.upgrade_blocker), "")


def upgrading_error(members: Sequence[MemberStatus]) -> Unavailable:
    """Build the error that says why a store below `LEVEL_MIN` does not serve.

    The code is UpgradeBlocked if an operator must act, and Upgrading otherwise.
    """
    levels = f"from feature level {max(one.level for one in members)} to {LEVEL_MIN}"
    failures = (one.upgrade_failure for one in members if one.upgrade_failure)
    if reason := unmet_precondition(members) or next(failures, ""):
        return Unavailable("UpgradeBlocked", f"the metadata cannot be upgraded {levels}: {reason}")
    return Unavailable("Upgrading", f"the metadata is being backed up, and upgraded {levels}", retry_after_s=1.0)


def is_read_only(member: MemberStatus) -> bool:
    """Return whether the member's drive rejects writes."""
    return member.log_end is not None and member.log_end.is_read_only
