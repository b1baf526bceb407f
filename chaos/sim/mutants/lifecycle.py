"""Mutants of the checks that keep lifecycle rules from expiring anything early (see `chaos.sim.mutants`).

The lifecycle simulator must find them.
"""

from functools import partial
from typing import Any

from chaos.sim.mutants.mutant import mutant
from chaos.sim.simulate_lifecycle import simulate
from metaraft.protocol.clock import Clock
from metaraft.state import lifecycle, versions

_lifecycle_mutant = partial(mutant, source="lifecycle: nothing expires early", simulator=simulate)


@_lifecycle_mutant("expires by former rules", lifecycle, "_has_same_lifecycle_rules")
def _(_: Any, bucket: Any, _lifecycle: int) -> bool:
    """an expiration is applied although the bucket's rules have changed since the scan"""
    return bool(bucket.lifecycle)


@_lifecycle_mutant("expires by the steward's time", lifecycle, "_is_due")
def _(*_: Any) -> bool:
    """an expiration is applied before it is due"""
    return True


@_lifecycle_mutant("expires by former tags", lifecycle, "_has_required_tags")
def _(*_: Any) -> bool:
    """a version expires although the tag that its rule requires has been removed"""
    return True


@_lifecycle_mutant("expires what was overwritten", lifecycle, "_is_current_version")
def _(*_: Any) -> bool:
    """a new version gets a delete marker because the version before it was due to expire"""
    return True


@_lifecycle_mutant("expires without successor", lifecycle, "_has_successor_version")
def _(*_: Any) -> bool:
    """an old version is removed although the version that replaced it was deleted"""
    return True


@_lifecycle_mutant("keeps too few versions", lifecycle, "_has_enough_newer_versions")
def _(*_: Any) -> bool:
    """an old version is removed although newer versions were deleted, so that too few are kept"""
    return True


@_lifecycle_mutant("removes a marker that hides", lifecycle, "_has_only_one_version")
def _(*_: Any) -> bool:
    """a delete marker is removed although its key has other versions"""
    return True


@_lifecycle_mutant("expires under lock", versions, "check_lock_allows_removal")
def _(*_: Any, **_named: Any) -> None:
    """a version is removed although it was locked after the lifecycle scan"""


@_lifecycle_mutant("believes the wall clock", Clock, "trusted_now_ms")
def _(_: Any, self: Clock) -> int:
    """retention ends and data expires by a clock that is ten years ahead"""
    return self.wall_ms
