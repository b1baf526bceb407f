"""Finds the changes to users, keys and policies that a forced promotion has lost (`cluster.local.lost_changes`)."""

from collections.abc import Iterable

from api.operator.standby.link import PrimaryLink
from api.operator.standby.protocol import Poll, Polled
from cluster.config import Config
from cluster.limits import MIB
from cluster.local.lost_changes import UNKNOWN_CHANGES, LostChange, add_lost_changes, limit_changes
from cluster.tasks import in_thread
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import MetaClient
from metaraft.protocol.queries.standbys import ListStandbys
from metaraft.protocol.standbys import LogRequest, StandbyReport
from metaraft.raft.history import Landmark, fingerprint_log_entry, histories_conflict
from metaraft.recovery.changes import Change, ChangeLister


def select_access_changes(changes: Iterable[Change]) -> list[LostChange]:
    return [LostChange(one.entry, one.text) for one in changes if one.affects_access]


async def collect_lost_changes(config: Config, meta: MetaClient, link: PrimaryLink) -> None:
    """Read the rest of the log of the old primary, which must be fenced, and record its changes.

    Raises the errors of the link, of the metadata client and of `add_lost_changes`.
    """
    before = (await MetaCalls(meta, config.timings).read(ListStandbys())).predecessor
    if before is None or before.was_fenced:
        return
    after, found = Landmark(before.index, before.term), list[LostChange]()
    lister = ChangeLister()
    while True:
        # The old primary keeps its log for this report, so that it can list all changes later.
        report = StandbyReport(before.index, is_copying=False)
        polled = await link.call(Poll(LogRequest(report, after, MIB), b""), Polled)
        entries, landmarks = polled.page.entries, polled.page.landmarks
        if entries is None or polled.head < after.entry or histories_conflict((*before.landmarks, after), landmarks):
            found.append(UNKNOWN_CHANGES)
            break
        found = [*limit_changes([*found, *select_access_changes(lister.list(entries))])]
        if not entries or (after := fingerprint_log_entry(entries[-1])).entry >= polled.head:
            break
    await in_thread(add_lost_changes, config.base, found, polled.keys_hash)
