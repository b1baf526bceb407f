"""Applies the commands that manage standbys. Does no I/O.

* A token works once: enrolling replaces its hash.
* A **fenced** cluster refuses every command that changes what clients see. So a standby that has applied the fence
  has every acknowledged write. The cluster still repairs its disks, and can be backed up.
* A standby numbers its attempts at a promotion, the **handovers**. So a late `LiftFence` cannot lift the fence of a
  later handover, and a late `FenceCluster` cannot renew a handover that was given up.
* A report changes no revision, so that it causes no other report.
"""

import re

from msgspec.structs import replace

from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands import backups, chunks, disks, node_keys, standbys, steward
from metaraft.protocol.results import Failed, Result, refused
from metaraft.protocol.standbys import STANDBYS_MAX, Standby
from metaraft.rows.encoding import encode_row
from metaraft.rows.standbys import all_standbys, standby_key
from metaraft.state.counters import Counters

_NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")

_MODULES_ALLOWED_WHILE_FENCED = frozenset(
    module.__name__ for module in (backups, chunks, disks, node_keys, standbys, steward)
)


def is_allowed_while_fenced(command: object) -> bool:
    return type(command).__module__ in _MODULES_ALLOWED_WHILE_FENCED and type(command) is not standbys.AddStandby


def add_standby(counters: Counters, space: int, command: standbys.AddStandby) -> Result:
    name = command.name
    if not _NAME_PATTERN.fullmatch(name):
        allowed = "1 to 64 letters, digits, dots, hyphens and underscores"
        return refused("InvalidArgument", f"a standby's name has {allowed}, unlike {name[:100]!r}")
    if isinstance(_find_standby(counters, name), Standby):
        return refused("StandbyExists", f"the standby {name!r} already exists; remove it first to get a new token")
    if len(all_standbys(counters.rows)) >= STANDBYS_MAX:
        return refused("TooManyStandbys", f"a cluster has at most {STANDBYS_MAX} standbys")
    return _put_standby(counters, space, Standby(name, command.digest, counters.state.date_ms, command.bytes_per_s))


def enroll_standby(counters: Counters, space: int, command: standbys.EnrollStandby) -> Result:
    found = _find_standby(counters, command.name)
    if isinstance(found, Failed) or found.recipient or found.digest != command.token_digest:
        return refused("InvalidStandbyToken", "the token was used already, or its standby was removed")
    return _put_standby(counters, space, replace(found, digest=command.digest, recipient=command.recipient))


def limit_standby(counters: Counters, space: int, command: standbys.LimitStandby) -> Result:
    if isinstance(found := _find_standby(counters, command.name), Failed):
        return found
    return _put_standby(counters, space, replace(found, bytes_per_s=command.bytes_per_s))


def remove_standby(counters: Counters, space: int, command: standbys.RemoveStandby) -> Result:
    if isinstance(found := _find_standby(counters, command.name), Failed):
        return found
    if counters.state.fenced_by == found.name:
        if not command.unfences:
            return _replaced_error(found.name)
        counters.state.fenced_by = ""
    counters.rows.delete(standby_key(found.name))
    return Done(counters.next_revision(space))


def record_standby_report(counters: Counters, space: int, command: standbys.ReportStandby) -> Result:
    if isinstance(found := _find_standby(counters, command.name), Failed):
        return found
    return _put_standby(
        counters, space, replace(found, report=command.report, reported_ms=counters.state.state_time_ms)
    )


def fence_cluster(counters: Counters, space: int, command: standbys.FenceCluster) -> Result:
    if counters.state.fenced_by not in ("", command.name):
        return _replaced_error(counters.state.fenced_by)
    found, number = _find_standby(counters, command.name), command.handover
    if isinstance(found, Failed):
        if number:  # a standby's own cluster has a final fence without such a row
            return found
    elif not number:
        if found.is_handing_over:
            _put_standby(counters, space, replace(found, is_handing_over=False))
    elif not _has_final_fence(counters, found):
        if number < found.handover or (number == found.handover and not found.is_handing_over):
            return refused("HandoverEnded", "the standby has given up this attempt at a promotion")
        _put_standby(counters, space, replace(found, handover=number, is_handing_over=True))
    counters.state.fenced_by = command.name
    return Done(counters.revision(space))


def lift_fence(counters: Counters, space: int, command: standbys.LiftFence) -> Result:
    if isinstance(found := _find_standby(counters, command.name), Failed):
        return found
    if _has_final_fence(counters, found):
        return _replaced_error(found.name)
    if command.handover < found.handover:
        return Done(counters.revision(space))
    if found.is_handing_over:
        counters.state.fenced_by = ""
    return _put_standby(counters, space, replace(found, handover=command.handover, is_handing_over=False))


def outdated_standby_error(counters: Counters, level: int) -> Failed | None:
    """Return an error if a standby runs a release that does not support the feature level."""
    for one in all_standbys(counters.rows):
        if one.report is not None and one.report.level < level:
            return refused("StandbyTooOld", f"the standby {one.name} lacks level {level}; upgrade or remove it first")
    return None


def _has_final_fence(counters: Counters, standby: Standby) -> bool:
    return counters.state.fenced_by == standby.name and not standby.is_handing_over


def _find_standby(counters: Counters, name: str) -> Standby | Failed:
    found = next((one for one in all_standbys(counters.rows) if one.name == name), None)
    return found or refused("NoSuchStandby", f"there is no standby {name[:100]!r}")


def _put_standby(counters: Counters, space: int, standby: Standby) -> Done:
    counters.rows.put(standby_key(standby.name), encode_row(standby))
    return Done(counters.revision(space))


def _replaced_error(name: str) -> Failed:
    return refused("StandbyPromoted", f"the standby {name} has replaced this cluster")
