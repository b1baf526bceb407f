"""Replays the primary's log on a standby. It runs in the standby's only API process.

* Entries are first executed in memory. They are committed only after their chunks are on the disks. So the current
  database is always a state that the primary had, with all content and keys that the primary could supply. Only a
  full standby drops content (`api.operator.standby.space`).
* A file is deleted only after a synced state has no row for it.
* If the primary has dropped entries, chunks or keys that the standby needs, a new copy of the database is filled beside
  the current one. A restart continues at the last saved page of chunks.
* If the primary has gone back in its history, the standby keeps its newer state, and reports a problem.
* While the drives sleep, routine entries wait in memory.

The follower polls the primary's object port every second, or every two while it is idle. After each batch it compares
its set hash with the leader's. Keys and settings are outside the log, so a poll returns them when they have changed,
encrypted for the standby's X25519 key.
"""

import math
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import trio

from api.core.data.nodes import Nodes
from api.operator.admin.action import Admin
from api.operator.standby.backlog import LOG_BYTES_MAX, Backlog
from api.operator.standby.content import StandbyContent
from api.operator.standby.download import download_database
from api.operator.standby.lag import AnsweredPoll, LagMeter, monotonic_s
from api.operator.standby.link import PrimaryLink
from api.operator.standby.lost import select_access_changes
from api.operator.standby.protocol import Enroll, Poll, Polled
from api.operator.standby.replica import (
    ReplicaFiles,
    last_entry_time_ms,
    needed_key_ids,
    page_of_chunks,
    preview_entries,
    referenced_chunks,
)
from api.operator.standby.space import SpaceReclaimer
from api.operator.standby.upkeep import REPAIR_INTERVAL_S, ContentUpkeep
from api.steward.host_sync.envelope import Recipient
from cluster.config import Config
from cluster.disk import DISK_FULL_ERRNOS
from cluster.errors import Corrupt, Refused, TrilithError, Unavailable, suppress_refused
from cluster.feature_level import LEVEL
from cluster.idle import may_drive_spin_down, record_activity, record_drive_use, sleep_until_next_poll
from cluster.local.lost_changes import limit_changes
from cluster.local.standby import StandbyRecord
from cluster.log import get_logger
from cluster.tasks import in_thread, leaf_exceptions
from metaraft.protocol.client import MetaClient
from metaraft.protocol.command_and_query import Done
from metaraft.protocol.commands.standbys import FenceCluster
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.protocol.queries.chunks import ListedChunk
from metaraft.protocol.standbys import LogRequest, StandbyReport, hash_standby_secret
from metaraft.query.buckets import bucket_usage
from metaraft.raft.history import Landmark, histories_conflict
from metaraft.raft.log import Entry
from metaraft.recovery.changes import ChangeLister
from metaraft.rows.lmdb import DATA_FILE, LmdbReader
from metaraft.rows.lookups import decode_bucket, read_cluster_state, rows_with_prefix
from metaraft.rows.schema import Kind, Reader, space_key
from metaraft.snapshot.snapshot_file import open_snapshot
from metaraft.state.machine import UnknownMeaning
from metaraft.storage.applier import DiskFailed
from metaraft.storage.database import Store
from metaraft.storage.inspect import (
    read_applied_index_row,
    read_database_identity,
    read_fingerprints_including_last_applied,
)
from metaraft.storage.scrub import scrub_forever
from trilith._backoff import Backoff

POLL_S = 1.0
RETRY = Backoff(0.5, 5.0)

LOST_AFTER_S = 30.0
"""How long the primary must fail to read a chunk before the standby continues without it."""

SAVE_INTERVAL_S = 10.0

_SEEN_OFFSET = 1 << 60
"""Keeps the `seen` values of the replica's files above all revisions of the standby's own cluster, and of a drill."""

_log = get_logger("standby")


class Follower:
    """Follows a primary. The constructor blocks."""

    def __init__(
        self, config: Config, meta: MetaClient, nodes: Nodes, record: StandbyRecord, link: PrimaryLink
    ) -> None:
        self.link, self.record, self.files = link, record, ReplicaFiles(config)
        self.admin = Admin(config, meta, nodes)
        self._timings = config.timings
        self._content = StandbyContent(self.admin, link, self.find_own_chunks, self._count_stored)
        self._space = SpaceReclaimer(self, self._content)
        self._upkeep = ContentUpkeep(self, meta, self._content, self._space)
        self.progress, self._saved = self.files.read_progress(), b""
        self._saving = trio.Lock()
        self._store: Store | None = None
        self.backlog = Backlog(Landmark(0, 0))
        self._polled: Polled | None = None
        self._wake, self._pause = trio.Event(), trio.CancelScope()
        self._fenced_by = ""
        self._hold = 0, 0  # the log index and the revision from which the primary keeps entries and chunks
        self.lag = LagMeter()
        self._filled_ms = 0  # the date of a first copy that is about to become the current database
        self._key_ids = set[bytes]()
        self._history: tuple[Landmark, ...] = ()  # the landmarks of the current database
        self._answered = AnsweredPoll(0, -math.inf, 0)
        self._copy_bytes = self._stored_bytes = 0
        self._setup_index = math.inf  # the log index from which the database may need only the newest setup
        self._changed_at = -math.inf
        self._lost_since: float | None = None
        self.polled_at: float | None = None
        self._errors: dict[str, str] = {}
        has_current, has_next = ((one / DATA_FILE).exists() for one in (self.files.current, self.files.next))
        self.is_copying = has_next or self.files.download.exists() or not has_current or self.progress.is_damaged
        self._scope, self._stopped = trio.CancelScope(), trio.Event()
        with suppress(TrilithError, OSError), open_snapshot(self.files.current / DATA_FILE) as txn:
            stored = read_applied_index_row(rows := LmdbReader(txn))
            self.backlog = Backlog(Landmark(stored.index, stored.term))
            self.lag.record_entry(stored.index, last_entry_time_ms(rows))
            self._history = _read_history(rows, self.files.current)

    @property
    def complete_ms(self) -> int:
        """The date of the current database's state, or 0 if the first copy is not complete."""
        return self.lag.complete_ms

    @property
    def open_index(self) -> int | None:
        """The last applied entry of the database that is open, if any."""
        return None if self._store is None else self._store.applied

    def report(self) -> StandbyReport:
        behind = max(0, self._copy_bytes + self.backlog.size - self._stored_bytes)
        behind += self._polled.page.left_bytes if self._polled and self._store else 0
        problem, missing = self.problem(), len(self.progress.missing)
        if self._fenced_by and not problem:
            problem = "it has fenced the primary, so no site serves clients until `trilith standby promote` finishes"
        complete_ms = self.complete_ms or self._filled_ms
        return StandbyReport(*self._hold, complete_ms, behind, self.is_copying, missing, problem[:500], LEVEL)

    def problem(self) -> str:
        """Return the reason why the standby may not get all changes of the site that serves, or the empty string."""
        if self._fenced_by not in ("", self.link.token.name):
            advice = "start this standby with a token of the new primary, and --discard-newer"
            return f"the standby {self._fenced_by} has replaced its primary; {advice}"
        return "; ".join(filter(None, (self.damage(), next(iter(self._errors.values()), ""))))

    def poll_soon(self) -> None:
        """End the pause between two polls."""
        self._pause.cancel()

    def has_changes_up_to(self, index: int) -> bool:
        """Return whether the current database has all entries up to `index`, except for routine entries."""
        return not self.is_copying and "poll" not in self._errors and self.backlog.complete_index >= index

    def damage(self) -> str:
        """Return the reason why the current state may be incomplete, or the empty string."""
        if self.progress.is_damaged:
            return "its metadata is damaged, and is being copied again"
        for node in self.admin.nodes.status():
            if node.silent or (node.status and node.status.state == "failed"):
                return f"its disk {node.name} is down"
            if node.status and (node.status.bad or node.status.missing):
                return f"its disk {node.name} has damaged chunks, which are being fetched again"
        if not self.progress.disk_ids <= {one.disk_id for one in self.admin.nodes.responding_daemons()}:
            return "one of its disks is not available"
        if self.progress.incomplete_until:
            return "it has run out of space, and has dropped content that the primary has deleted"
        return "it has lost a disk, and is fetching that disk's chunks again" * self.progress.has_lost_disk

    async def run(self) -> None:
        """Follow until `stop` is called or the task is cancelled."""
        self._changed_at = trio.current_time()
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._repeat, "poll", self._poll)
                nursery.start_soon(self._repeat, "replay", self._replay)
        self._stopped.set()

    async def stop(self) -> None:
        """Stop following, and close the database."""
        self._scope.cancel()
        await self._stopped.wait()
        with suppress(OSError):  # the saved list of unapplied changes may then be too long
            await self.save_progress()

    async def _repeat(self, name: str, step: Callable[[], Awaitable[None]]) -> None:
        failures = 0
        while True:
            try:
                await step()
            except* (TrilithError, OSError, UnknownMeaning, DiskFailed) as errors:
                failures = failures + 1 if name in self._errors else 1
                self._record_error(name, next(leaf_exceptions(errors)))
            else:
                continue
            await trio.sleep(RETRY.delay_after_failures(failures))

    def _record_error(self, name: str, error: BaseException) -> None:
        text = error.message if isinstance(error, TrilithError) else str(error)
        if isinstance(error, Unavailable) and error.code == "TooFewDisks":
            text = f"none of its disks accepts a chunk ({(error.detail or {}).get('reason')})"
        text += "; upgrade the standby" * isinstance(error, UnknownMeaning)
        if text != self._errors.get(name):
            _log.warning("standby_step_failed", step=name, reason=text)
        self._errors[name] = text

    async def _persist[T](self, step: Callable[[], Awaitable[T]]) -> T:
        """Repeat a step until it succeeds. Raises only the errors after which the database must be opened again."""
        failures = 0
        while True:
            try:
                result = await step()
            except Corrupt:
                raise
            except TrilithError as error:
                if error.code != "DrillUnderWay":
                    self._record_error("replay", error)
                await trio.sleep(RETRY.delay_after_failures(failures := failures + 1))
            else:
                self._errors.pop("replay", None)
                return result

    # ---- receiving

    async def _poll(self) -> None:
        if self._polled is None:
            await self._enroll()
        backlog, setups, self._pause = self.backlog, self.progress.setups, trio.CancelScope()
        bytes_max = LOG_BYTES_MAX - backlog.log_bytes if self._store else 0
        bytes_max, sent_s = min(bytes_max, self.link.bytes_per_s or bytes_max), monotonic_s()
        wanted = LogRequest(self.report(), backlog.last, bytes_max, lag=self.lag.read())
        polled = await self.link.call(Poll(wanted, setups[-1].version if setups else b""), Polled)
        self.polled_at = trio.current_time()
        own = (*self._history, *(self._store.landmarks if self._store else ()), wanted.after)
        if polled.head < wanted.after.entry or histories_conflict(own, polled.page.landmarks):
            raise Refused(
                "PrimaryForked",
                "the primary has gone back to an older state; promote the standby with --force to keep the newer "
                "state, or start it with a new token and --discard-newer",
            )
        entries = polled.page.entries or []
        if polled.setup is not None:
            await in_thread(self.files.open_setups, [polled.setup])
            older = (one for one in self.progress.setups if one.version != polled.setup.version)
            self.progress.setups = [*older, polled.setup]
        if polled.setup is not None or self._polled is None:
            self._key_ids = await in_thread(self.files.key_ids, self.progress.setups)
            self._setup_index = polled.head
            await self.save_progress()
        self._polled, self.link.bytes_per_s = polled, polled.bytes_per_s
        with_access, backlog.is_cut_off = backlog.add(entries), polled.page.entries is None
        self._answered = AnsweredPoll(polled.head, sent_s, polled.now_ms)
        self.lag.record_poll(self._answered)
        if not self.is_copying:
            self.lag.record_complete_index(self.backlog.complete_index)
        self._errors.pop("poll", None)
        self._wake.set()
        if changes := select_access_changes(ChangeLister().list(with_access)):
            self.progress.unapplied = limit_changes([*self.progress.unapplied, *changes])
            await self.save_progress()
        if entries and backlog.last.entry < polled.head:
            await trio.sleep(sum(len(one.data) for one in entries) / (polled.bytes_per_s or math.inf))
        else:
            with self._pause:
                await sleep_until_next_poll(POLL_S)

    async def _enroll(self) -> None:
        """Fence the standby's own cluster, and exchange the token if that has not happened yet."""
        if not (await self.admin.nodes.space.read()).fenced_by:
            with suppress_refused("StandbyPromoted"):
                await self.admin.meta.commit(FenceCluster(self.link.token.name))
        if not self.progress.is_enrolled:
            public = (await in_thread(Recipient, self.files.folder)).public
            with suppress_refused("InvalidStandbyToken"):  # the response to an earlier attempt may have been lost
                await self.link.call(Enroll(hash_standby_secret(self.record.secret), public), Done, with_token=True)
            self.progress.is_enrolled = True

    async def wait_for_new_poll(self) -> int:
        """Wait until a poll that begins after this call has succeeded, and return the end of the primary's log.

        Raises Unavailable (PrimaryUnreachable) if a poll fails.
        """
        began_s = monotonic_s()
        while self._answered.sent_s <= began_s:
            self.poll_soon()
            await self._wait_for_poll()
            if reason := self._errors.get("poll"):
                raise Unavailable("PrimaryUnreachable", reason)
        return self._answered.head

    async def _wait_for_poll(self) -> None:
        with trio.move_on_after(REPAIR_INTERVAL_S):
            await self._wake.wait()
        self._wake = trio.Event()

    # ---- replaying

    async def _replay(self) -> None:
        """Copy the database if that is needed, and then follow until another copy is needed."""
        with trio.move_on_after(self._timings.connect_s):
            await self.admin.nodes.wait_for_first_status()
        try:
            if self.is_copying:
                await self._copy()
            await self._follow_until_copy_needed()
        except* (Unavailable, OSError) as errors:
            if any(map(_is_lack_of_space, leaf_exceptions(errors))):
                await self._space.free_space()
            raise

    async def _follow_until_copy_needed(self) -> None:
        try:
            await self._with_database(self.files.current, self._follow)
        except* Corrupt, DiskFailed:
            self.is_copying = self.progress.is_damaged = True
            await self.save_progress()
            raise
        self.is_copying = True

    async def _with_database[T](self, folder: Path, use: Callable[[Store], Awaitable[T]]) -> T:
        open_store = partial(Store.open, folder, cluster_id=self.record.primary, limits=self.admin.config.limits)
        with closing(await trio.to_thread.run_sync(open_store)) as store:
            stored = await store.read(read_applied_index_row)
            self._store, self.backlog = store, Backlog(Landmark(stored.index, stored.term))
            try:
                await self._record_applied(store)
                return await use(store)
            finally:
                self._store = None

    async def _record_applied(self, store: Store) -> None:
        self._hold, progress = (store.applied, store.revision), self.progress
        self._content.seen = max(self._content.seen + 1, _SEEN_OFFSET + store.applied)
        self._copy_bytes = self._stored_bytes = 0
        if not self.is_copying:
            self._history = await store.read(_read_history, store.directory)
            self.lag.record_entry(store.applied, await store.read(last_entry_time_ms))
            self.lag.record_complete_index(self.backlog.complete_index)
            progress.incomplete_until *= store.applied < progress.incomplete_until
            head = self._answered.head or math.inf  # the note that the list was cut stays until the log's end
            progress.unapplied = tuple(one for one in progress.unapplied if (one.entry or head) > store.applied)
        self._fenced_by = (await store.read(read_cluster_state)).fenced_by

    async def _copy(self) -> None:
        files, progress = self.files, self.progress
        while self._polled is None or "poll" in self._errors:
            await self._wait_for_poll()
        if not (files.next / DATA_FILE).exists():
            progress.filled, self._stored_bytes = (b"", 0), 0
            await self.save_progress()
            await in_thread(files.remove, files.next)
            await download_database(self.link, files.download, self._polled, self._record_download)
            await in_thread(files.download.rename, files.next)
        await self._upkeep.record_own_disks()
        is_filled = False
        with suppress(Corrupt):
            is_filled = await self._with_database(files.next, self._fill)
        if not is_filled:
            await in_thread(files.remove, files.next)
            raise Unavailable("CopyFailed", "its new copy of the metadata is outdated or damaged, so it begins again")
        if not self.complete_ms:  # the primary must know which standbys can be promoted
            self._filled_ms = self._polled.now_ms
            await self._persist(self.wait_for_new_poll)
        await self._persist(partial(in_thread, files.make_next_current))
        self.is_copying = progress.is_damaged = progress.has_lost_disk = False
        progress.row_cursor, progress.file_cursor, progress.audited_s = None, b"", time.time()
        await self.save_progress()
        _log.info("standby_copied", index=self._hold[0])

    def _record_download(self, hold: tuple[int, int], left_bytes: int) -> None:
        self._hold, self._copy_bytes = hold, left_bytes
        self._errors.pop("replay", None)

    async def _fill(self, store: Store) -> bool:
        """Fetch all content of a new database. Return False if it cannot replace the current one, or be completed."""
        history = await store.read(_read_history, store.directory)
        if any(one.entry > store.applied for one in self._history) or histories_conflict(self._history, history):
            return False  # the primary has gone back since the last poll
        lacking, lacking_since_s, reached = set[bytes](), math.inf, self._answered
        while True:
            if (unknown := await store.read(needed_key_ids) - self._key_ids) != lacking:
                lacking, lacking_since_s = unknown, monotonic_s()
            has_keys = not lacking or reached.sent_s > lacking_since_s + LOST_AFTER_S  # the primary lacks them too
            if has_keys and await self._fetch_remaining_pages(store):
                return True
            # The primary has deleted some of the content or keys. A later state does not need them.
            self.progress.filled = b"", 0
            await self._wait_for_poll()
            reached = self._answered
            while store.applied < reached.head:
                if self.backlog:
                    await self._persist(partial(self._commit, store, self.backlog.next_batch()))
                elif self.backlog.is_cut_off:
                    return False
                else:
                    await self._wait_for_poll()

    async def _fetch_remaining_pages(self, store: Store) -> bool:
        """Store the chunks after the position `Progress.filled`. Return False if the primary has deleted some."""

        async def fetch(chunks: Sequence[ListedChunk], stored_bytes: int) -> bool:
            self._stored_bytes = stored_bytes  # a failed attempt has counted some of the chunks
            return await self._fetch(chunks)

        self._copy_bytes, is_complete, saved_at = await store.read(_total_object_bytes), True, trio.current_time()
        cursor, self._stored_bytes = self.progress.filled
        while True:
            page = await store.read(page_of_chunks, cursor)
            is_complete &= await self._persist(partial(fetch, page.chunks, self._stored_bytes))
            if page.cursor is None:
                return is_complete
            cursor = page.cursor
            if is_complete and trio.current_time() >= saved_at + SAVE_INTERVAL_S:
                self.progress.filled, saved_at = (cursor, self._stored_bytes), trio.current_time()
                await self.save_progress()

    async def _follow(self, store: Store) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scrub_forever, store.scrub, self._timings.scrub_interval_s, lambda: None)
            while await self._persist(partial(self._step, store)):
                pass
            nursery.cancel_scope.cancel()

    async def _step(self, store: Store) -> bool:
        """Apply one batch, and do a little upkeep. Return False if the database cannot follow the primary any more."""
        backlog = self.backlog
        await self._upkeep.record_own_disks()
        if backlog.changes:
            self._changed_at = trio.current_time()
            record_drive_use()
            record_activity()
        is_awake, is_complete = not may_drive_spin_down(self._changed_at), not self.progress.incomplete_until
        if backlog and (is_awake or backlog.has_full_batch or not is_complete):
            preview = await in_thread(preview_entries, store, entries := backlog.next_batch(), is_complete)
            self._stored_bytes = 0
            if not (preview.key_ids <= self._key_ids and await self._fetch(preview.chunks, renews=True)):
                return False
            await self._commit(store, entries)
            await self._upkeep.delete_orphans(store, preview.dropped)
        elif backlog.is_cut_off:
            return False
        await self._drop_old_setups(store)
        await self._upkeep.repair(store)
        is_auditing = await self._upkeep.audit(store, may_begin=is_awake, has_changes=bool(backlog.changes))
        self._stored_bytes = 0  # the chunks of the upkeep are not part of the lag
        if not (is_auditing or backlog.changes):
            await self._wait_for_poll()
        return True

    async def _commit(self, store: Store, entries: Sequence[Entry]) -> None:
        def commit() -> None:
            with self.files.locked():
                store.apply(entries)
                store.sync()

        await self.save_progress()  # the entries may need its keys and its list of missing chunks
        with trio.CancelScope(shield=True):  # a promotion must know which entries were applied
            await in_thread(commit)
            self.backlog.remove(len(entries))
            await self._record_applied(store)
        theirs = {one.index: one for one in self._polled.page.hashes} if self._polled else {}
        if any(theirs.get(one.index, one) != one for one in store.hash_points):
            raise Corrupt("SetHashWrong", "its metadata differs from the primary's")

    async def _fetch(self, chunks: Sequence[ListedChunk], *, renews: bool = False) -> bool:
        """Store the chunks of a new state. Return False if the primary has deleted one of them."""
        faults = await self._space.ensure(chunks, renews=renews)
        if (lost := [one for one, fault in faults.items() if fault == "lost"]) and not self.progress.missing:
            self._lost_since = self._lost_since or trio.current_time()
            if trio.current_time() < self._lost_since + LOST_AFTER_S:
                raise Unavailable("NoGoodCopy", f"the primary cannot read the chunk {lost[0].hex()}")
        self._lost_since = None
        await self._upkeep.record_missing(lost)
        return len(lost) == len(faults)

    def _count_stored(self, size: int) -> None:
        self._stored_bytes += size

    async def find_own_chunks(self, ids: list[bytes]) -> list[ListedChunk]:
        """Return how the current database lists the chunks with these ids, or with fragments that have them."""

        def read_older_database() -> list[ListedChunk]:
            folder = self.files.current if self.files.current.exists() else self.files.previous
            with suppress(TrilithError, OSError), open_snapshot(folder / DATA_FILE) as txn:
                return referenced_chunks(LmdbReader(txn), ids)
            return []

        if self._store is not None and not self.is_copying:
            return await self._store.read(referenced_chunks, ids)
        async with self._saving:  # a process can open a database only once at a time
            return [] if self.progress.is_damaged else await in_thread(read_older_database)

    # ---- the saved progress

    async def save_progress(self) -> None:
        async with self._saving:
            if (encoded := self.progress.encode()) != self._saved:
                await in_thread(self.files.write_progress, encoded)
                self._saved = encoded

    async def _drop_old_setups(self, store: Store) -> None:
        """Forget the keys that the primary has removed, unless the database still needs them."""
        if store.applied < self._setup_index or len(setups := self.progress.setups) < 2:
            return
        self._setup_index = math.inf
        needed, newest = await store.read(needed_key_ids), await in_thread(self.files.key_ids, setups[-1:])
        if self.progress.setups is setups and needed & self._key_ids <= newest:
            self.progress.setups, self._key_ids = setups[-1:], newest


def _read_history(rows: Reader, folder: Path) -> tuple[Landmark, ...]:
    return read_fingerprints_including_last_applied(rows, read_database_identity(rows, folder))


def _is_lack_of_space(error: BaseException) -> bool:
    return getattr(error, "code", "") == "NoRoom" or getattr(error, "errno", 0) in DISK_FULL_ERRNOS


def _total_object_bytes(rows: Reader) -> int:
    buckets = rows_with_prefix(rows, space_key(DEFAULT_SPACE, Kind.BUCKET))
    return sum(bucket_usage(rows, decode_bucket(row)).bytes for _, row in buckets)
