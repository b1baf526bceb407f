"""Serves the log and snapshots to standbys, through the API processes that relay their calls.

* The member checks the standby's credential itself, because an API process may not copy the database on its own.
* Only committed entries leave the member.
* The leader keeps the standbys' reports in memory, so that an idle cluster writes nothing.
"""

from collections.abc import Callable
from contextlib import suppress

import msgspec
import trio

from cluster.errors import Refused, Unavailable
from cluster.limits import MIB
from cluster.rpc.server import Request
from cluster.tasks import in_thread
from metaraft.journal.journal import Journal
from metaraft.protocol.authorization import PeerAuthorizer
from metaraft.protocol.messages import Method, encode
from metaraft.protocol.standbys import (
    LogPage,
    LogRequest,
    RelayedCall,
    StandbyContacts,
    authenticate_standby,
)
from metaraft.raft.history import Landmark
from metaraft.raft.log import Entry
from metaraft.rows.standbys import all_standbys, standby_holds
from metaraft.server.start_wait import StartWait
from metaraft.snapshot.serve import SnapshotServer
from metaraft.storage.applier import translate_disk_errors
from metaraft.storage.database import Store


class StandbyServer:
    """Handles the calls of standbys on one member. `commit` returns the member's commit index."""

    def __init__(
        self,
        store: Store,
        journal: Journal,
        snapshots: SnapshotServer,
        callers: PeerAuthorizer,
        commit: Callable[[], int],
        start_wait: StartWait,
    ) -> None:
        self._start_wait = start_wait
        self._store = store
        self._journal = journal
        self._callers = callers
        self._commit = commit
        self._snapshot_handlers = {
            Method.SNAPSHOT_OFFER: snapshots.handle_snapshot_offer,
            Method.SNAPSHOT_READ: snapshots.handle_snapshot_read,
            Method.SNAPSHOT_DONE: snapshots.handle_snapshot_done,
        }
        self._reports: dict[bytes, tuple[float, LogRequest]] = {}  # keyed by the hash of the standby's secret
        self._leading_since: float | None = None

    def record_role(self, *, is_leader: bool) -> None:
        if not is_leader:
            self._leading_since = None
            self._reports.clear()
        elif self._leading_since is None:
            self._leading_since = trio.current_time()

    async def oldest_needed_index(self, bytes_max: int) -> int:
        """Return the index from which the log is kept for standbys, so that at most `bytes_max` are kept."""
        with translate_disk_errors():
            holds = await self._store.read(standby_holds, self._store.state_time_ms)
        needed = min((one.index for one in holds), default=self._journal.last_index)
        return max(needed, self._journal.compaction_index_keeping_bytes(bytes_max))

    async def handle_contacts(self, request: Request) -> bytes:
        self._callers.require_client(request)
        with translate_disk_errors():
            names = {one.digest: one.name for one in await self._store.read(all_standbys)}
        self._reports, now = {key: one for key, one in self._reports.items() if key in names}, trio.current_time()
        reports = {names[digest]: (now - at, last.report) for digest, (at, last) in self._reports.items()}
        plain = tuple(names[digest] for digest, (_, last) in self._reports.items() if last.is_plain)
        leading_s = 0.0 if self._leading_since is None else now - self._leading_since
        lags = {names[digest]: last.lag for digest, (_, last) in self._reports.items()}
        return encode(StandbyContacts(leading_s, reports, plain, lags))

    async def handle_relayed_call(self, request: Request) -> bytes:
        """Handle STANDBY. Raises Unavailable (NotThereYet) if this member's database lacks the credential."""
        self._callers.require_client(request)
        call = request.decode_body(msgspec.msgpack.Decoder(RelayedCall).decode)
        with translate_disk_errors():
            standbys = await self._store.read(all_standbys)
        try:
            standby, request.body = authenticate_standby(standbys, call.credential), call.body
        except Refused as error:  # the API process has checked the credential, and this member may lag
            raise Unavailable("NotThereYet", "this member does not know the standby's credential") from error
        if handler := self._snapshot_handlers.get(call.method):
            return await handler(request, slot=-1 - standbys.index(standby))  # no member has a negative slot
        wanted = request.decode_body(msgspec.msgpack.Decoder(LogRequest).decode)
        self._reports[standby.digest] = trio.current_time(), wanted
        self._start_wait.record_call(call.credential)
        await self._start_wait.record_report(standby, wanted.report)
        with translate_disk_errors():
            return encode(await self._read_log(wanted.after.entry, min(wanted.bytes_max, MIB)))

    async def _read_log(self, after: int, bytes_max: int) -> LogPage:
        journal, commit = self._journal, self._commit()
        entries: list[Entry] | None = None
        if after >= commit or bytes_max <= 0:
            entries = []
        elif after >= journal.first_index:
            with suppress(IndexError):  # the log was compacted meanwhile
                entries = await in_thread(journal.entries, after + 1, commit + 1, bytes_max)
        known = Landmark(after, (after <= commit and journal.term_at(after)) or 0)
        left_bytes = journal.estimate_bytes_after_index(entries[-1].index if entries else after)
        # A standby that has reached the current term needs only the landmarks of its election.
        landmarks = self._store.landmarks[-3 if known.term == journal.last_term else 0 :]
        return LogPage(entries, left_bytes, (*landmarks, known), self._store.hash_points)
