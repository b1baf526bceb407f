"""Finds the changes that only a replaced primary has, before it becomes a standby. All functions block."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import trio

from api.client.progress import escape_for_terminal
from api.operator.standby.link import PrimaryLink
from api.operator.standby.lost import select_access_changes
from api.operator.standby.protocol import ReportLostChanges
from cluster.config import FILE_NAME, load
from cluster.errors import suppress_refused
from cluster.local.lost_changes import UNKNOWN_CHANGES, hash_host_keys, limit_changes, read_lost_changes
from cluster.text import plural
from metaraft.protocol.standbys import Predecessor
from metaraft.rebuild.logs import LogPosition
from metaraft.recovery.changes import Change, ChangeLister
from metaraft.recovery.sources import MetadataSource


class _Unreplicated(NamedTuple):
    """`gap` says why there may be other changes, or is empty."""

    changes: list[Change]
    gap: str = ""


def report_unreplicated_changes(
    folders: Sequence[Path], sources: Sequence[MetadataSource], before: Predecessor, token: str
) -> str:
    """Describe all changes of the old primary that its promoted standby lacks, and report those to users, keys and
    policies to the new primary. Return the empty string only if it is certain that there are none.

    Raises the errors of the link.
    """
    changes, gap = _find_changes(sources, before)
    configured = [one for one in folders if (one / FILE_NAME).exists()][:1]
    # This site may itself have been promoted, and its owner may not have dealt with all changes that were lost then.
    inherited = [one for folder in configured for one in read_lost_changes(folder).pending]
    may_lack_changes = bool(gap and (changes or not before.was_fenced))
    lost = limit_changes([*select_access_changes(changes), *inherited, *[UNKNOWN_CHANGES] * may_lack_changes])
    keys_hash = b"".join(hash_host_keys(load(one / FILE_NAME)) for one in configured)
    trio.run(_send, token, ReportLostChanges(lost, keys_hash))
    if not changes:
        return gap and f"these folders {gap}, so it is not known which changes only this site has"
    count = f"{'at least ' * bool(gap)}{plural(len(changes), 'change')}"
    return "\n  ".join([f"only this site has {count}:", *(escape_for_terminal(one.text) for one in changes)])


async def _send(token: str, report: ReportLostChanges) -> None:
    async with PrimaryLink(token) as link:
        with suppress_refused("InvalidArgument"):  # a primary of version 0.5.0 does not know the call
            await link.call(report, type(None), with_token=True)


def _find_changes(sources: Sequence[MetadataSource], before: Predecessor) -> _Unreplicated:
    if not sources:
        return _Unreplicated([], "have no metadata")
    source, position = max(sources, key=lambda one: one.end), LogPosition(before.term, before.index)
    if source.has_forked_from(MetadataSource("backup", Path(), landmarks=before.landmarks)):
        return _Unreplicated([], "have run on their own from an older state")
    if source.end < position and not before.was_fenced:
        return _Unreplicated([], "lack the last changes of their cluster")
    has_log = source.has_log_after(position)
    is_fenced = before.was_fenced and (has_log or source.is_fenced)  # the end of a fence may have been compacted
    changes = [*ChangeLister(is_fenced=is_fenced).list(source.entries(position))]
    is_certain = has_log or (is_fenced and not changes)
    return _Unreplicated(changes, "" if is_certain else "lack a part of their log")
