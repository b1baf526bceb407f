"""Client of the replicated metadata: connections to all members, and calls that find the leader and retry.

`metaraft.protocol.retry` has the rules for retries, without I/O.
"""

import itertools
import math
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from random import Random
from typing import Any, Protocol, cast

import trio

from cluster.config import Config
from cluster.errors import UNDECODABLE, TrilithError
from cluster.fairness import drive_stalled_at
from cluster.feature_level import LEVEL_MIN
from cluster.identity import NodeIdentity
from cluster.idle import is_idle, record_activity, record_drive_use, sleep_until_next_poll
from cluster.limits import LARGE_DATABASE_INLINE_BYTES
from cluster.rpc.server import Channel
from metaraft.protocol.addresses import (
    config_with_membership,
    dial_address,
    load_cached_membership,
    save_cached_membership,
)
from metaraft.protocol.channels import MemberChannels
from metaraft.protocol.command_and_query import Command, Query
from metaraft.protocol.commands.steward import RaiseLevel
from metaraft.protocol.envelope import AuthorizedObjects
from metaraft.protocol.feed import ChangeOrigin
from metaraft.protocol.iam.changes import EVERY_SUBJECT, AccessChanges, Subjects
from metaraft.protocol.messages import MemberStatus, Method, decode_members, decode_status, encode
from metaraft.protocol.model import DEFAULT_SPACE
from metaraft.protocol.queries import QueryRequest, QueryResult
from metaraft.protocol.queries.chunks import ListChunks
from metaraft.protocol.queries.feeds import WatchFeeds
from metaraft.protocol.retry import (
    Backoff,
    Call,
    ClusterView,
    CommitCall,
    ReadCall,
    ReadIndexCall,
    leader_followed_by_majority,
)
from metaraft.protocol.shared_reads import RoundRobinReads
from metaraft.protocol.upgrade import is_read_only, upgrading_error
from metaraft.raft.membership import Membership

MEMBERSHIP_POLL_S = 1.0
"""The interval at which the client fetches the current membership from a member."""

STATUS_TIMEOUT_S = 1.0
"""The minimum timeout of a status call. If the cluster's election timeout is longer, the client uses that value
instead."""

LEADER_SILENT_S = 0.25
"""How long a leader with pending calls may stay silent before the client asks the other members which leader they
follow. The value is shorter than the fastest election."""

LEADER_CHECK_S = 0.1
"""How often the client checks a leader with pending calls. Also the timeout for the status of the other members."""

UPGRADE_POLL_S = 0.1
"""How often a call checks whether the store has raised its feature level."""

_CONFIRMED_BY_LEADER = ("NoSuchBucket", "TimeNotReached")
"""The errors of a direct read after which the query goes to the leader. A snapshot alias (a bucket name for a past
state) may refer to a time that the local database has not reached yet."""


class Metadata(Protocol):
    """The interface for committing commands to the replicated metadata and for querying it. `MetaClient` implements
    it."""

    async def commit[R](
        self,
        command: Command[R],
        *,
        deadline: float,
        key: bytes | None = None,
        trace_id: str = "",
        buckets: Mapping[str, int] | None = None,
        access_revision: int = 0,
        objects: AuthorizedObjects = (),
        access_subjects: Subjects = (EVERY_SUBJECT,),
        origin: ChangeOrigin | None = None,
    ) -> R: ...

    async def read[A](self, query: Query[A], *, deadline: float, trace_id: str = "") -> A: ...


class TimedMetadata(Metadata, Protocol):
    """The `Metadata` interface plus the state time (the clock of the metadata), which background work needs."""

    @property
    def state_time_ms(self) -> int:
        """The approximate state time (the clock of the metadata), or 0 while it is unknown."""


class AccessMetadata(TimedMetadata, Protocol):
    """The `Metadata` interface plus the access revision, which shows whether cached access rules are still valid."""

    @property
    def access_revision(self) -> int:
        """The highest revision of the access rules that any read has returned, or 0 if unknown."""

    @property
    def access_changes(self) -> AccessChanges:
        """The recent changes of access rules, up to `access_revision`."""


class DirectReads(Protocol):
    """The interface for reading a local member's database directly, without a Raft round (`metaraft.direct.reader`)."""

    queries: frozenset[type]
    """The kinds of queries that need no Raft round."""

    def start_freshness_check(self, leader: Channel) -> bool:
        """Start the calls to other members that confirm that the local database is current, so that the next read need
        not wait for them. Returns whether any such call is needed."""

    async def read(
        self, query: Query[Any], space: int, known: int = 0, leader: Channel | None = None, *, prepared: bool = False
    ) -> tuple[QueryResult, int, Subjects] | None:
        """Run a query linearizably on the local database. Returns None if the query must be sent to the leader instead.

        Otherwise returns the result, the access revision, and the access rules that have changed since the revision
        `known`. `leader` is the channel to the presumed leader. With `prepared`, the read counts as having started at
        the last call of `start_freshness_check`.
        """

    def drive_stall_s(self) -> float:
        """Return how long the drive of a member on this host has been stalled, or 0. This needs no response from the
        member."""

    def can_bypass_stalled_leader(self) -> bool:
        """Return whether the leader waits for its drive, and another member on this host does not."""

    async def bypass_stalled_leader(
        self, query: Query[Any], space: int, known: int
    ) -> tuple[QueryResult, int, Subjects] | None:
        """Run a query linearizably on that other member. The result is that of `read`."""

    async def follow(self, channel: Channel) -> None:
        """Whenever possible, use the member at the other end of `channel` for direct reads, which query a member's
        database file instead of going through Raft. Runs until cancelled."""


class MetaClient:
    """The client of the metadata service. `run` maintains its connections to all members. Any task of the same trio run
    may call it.

    Commands and queries wait until the store has raised itself to `LEVEL_MIN`, and raise Unavailable (Upgrading,
    UpgradeBlocked) if it has not by their deadline. A store on read-only drives cannot be raised, so a client
    `for_backup` uses it at its old level.
    """

    def __init__(
        self,
        config: Config,
        me: NodeIdentity,
        *,
        random: Random | None = None,
        direct: DirectReads | None = None,
        for_backup: bool = False,
    ) -> None:
        self._awaits_upgrade = config.founding_level < LEVEL_MIN
        self._is_for_backup = for_backup
        self._initial_config = config
        self.status_timeout_s = max(STATUS_TIMEOUT_S, config.timings.election_timeout_max_s)
        self._direct = direct
        spread = random or Random(os.urandom(8))  # noqa: S311 - retry jitter, not a secret
        self._cluster_view = ClusterView((), spread)
        self._is_large: dict[int, bool] = {}  # whether each member's database is large, keyed by the member's slot
        self._call_started = trio.Event()  # set at each call, to wake `_watch_for_silent_leader`
        self._movable_reads: dict[trio.CancelScope, None] = {}  # cancelled if the leader's drive stalls
        self._urgent_calls = 0  # number of calls in flight, excluding long polls
        self._expected_read: tuple[str, int] | None = None  # trace id and access revision of the last `prepare_read`
        channel_task = None if direct is None else lambda _slot, channel: direct.follow(channel)
        self._connections = MemberChannels(config, me, self._cluster_view.record_connection_state, channel_task)
        self._channels = self._connections.by_slot
        self._shared_reads = RoundRobinReads(self._channels, lambda deadline: self.read_index(deadline=deadline))
        self._apply_membership(load_cached_membership(config))

    def _apply_membership(self, membership: Membership) -> None:
        self.membership = membership
        """The newest committed membership that this client has seen. It is empty if no membership change is known."""
        self.config = config_with_membership(self._initial_config, membership)
        """The cluster configuration, with its members updated to match `membership`."""
        slots = [member.slot for member in self.config.member]
        self._majority = len(membership.quorum_slots or slots) // 2 + 1
        self._cluster_view.set_member_slots(slots)
        for slot in self._channels.keys() - slots:
            self._connections.close(slot)
            self._is_large.pop(slot, None)
        for member in self.config.member:
            self._connections.connect(member.slot, member.name, dial_address(self.config, member, membership))

    @property
    def leader(self) -> int | None:
        """The slot of the presumed leader, or None if it is unknown."""
        return self._cluster_view.leader

    @property
    def state_time_ms(self) -> int:
        """An estimate of the current state time (the clock of the replicated metadata): the last value received plus
        the time elapsed since. It is 0 until a value has been received."""
        return self._cluster_view.state_time_ms(trio.current_time())

    @property
    def deadline_extension_s(self) -> float:
        """The extra time that calls get beyond their deadlines while the members' disks are slow."""
        return self._cluster_view.deadline_extension_s(trio.current_time())

    @property
    def access_revision(self) -> int:
        """The highest revision of the access rules that any read has returned. 0 means unknown, and access rules must
        not be cached then.

        Rules cached at this revision may be outdated. They may authorize a request only once a metadata read, started
        after the request arrived, has completed.
        """
        return self._cluster_view.access_changes.revision

    @property
    def access_changes(self) -> AccessChanges:
        """The recent changes of access rules up to `access_revision`, as far as reads have reported them."""
        return self._cluster_view.access_changes

    def inline_bytes_max(self) -> int:
        """Return the maximum size of a new object whose data should be stored inline in the metadata."""
        configured = self._initial_config.limits.inline_bytes
        return min(configured, LARGE_DATABASE_INLINE_BYTES) if any(self._is_large.values()) else configured

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Maintain the connections until cancelled. The task reports itself started before any connection is open."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._connections.run)
            nursery.start_soon(self._poll_membership)
            nursery.start_soon(self._watch_for_silent_leader)
            task_status.started()

    async def refresh_membership(self) -> None:
        """Fetch the current membership, to discover added, removed or moved members, and wait briefly until all are
        connected."""
        while True:
            known = self.membership
            with trio.move_on_after(self.config.timings.connect_s):
                async with trio.open_nursery() as nursery:
                    for slot in self._channels:
                        nursery.start_soon(self._fetch_membership_when_connected, slot, nursery.cancel_scope)
            if self.membership is known:
                return

    async def _fetch_membership_when_connected(self, slot: int, waiting: trio.CancelScope) -> None:
        known = self.membership
        if (channel := self._channels.get(slot)) is not None:
            await channel.wait_connected()
            await self._fetch_membership(slot)
        # The membership has changed, so stop waiting for members that may have been removed.
        if self.membership is not known:
            waiting.cancel()

    async def adopt_membership(self, membership: Membership) -> None:
        """Adopt a committed membership and cache it on disk, if it is newer than the current membership."""
        if membership.index > self.membership.index:
            self._apply_membership(membership)
            # The folder of the cached membership file may be read-only or full.
            with trio.CancelScope(shield=True), suppress(OSError):
                await trio.to_thread.run_sync(save_cached_membership, self.config, membership)

    async def _fetch_membership(self, slot: int) -> bool:
        """Fetch the membership and the health hints from one member, and apply them. Returns whether the member is
        idle."""
        if (channel := self._channels.get(slot)) is not None:
            # If this member fails to respond, a later poll tries another member.
            with suppress(TrilithError, *UNDECODABLE):
                body = await channel.call(Method.MEMBERS, b"", deadline=trio.current_time() + self.status_timeout_s)
                response = decode_members(body)
                self._record_drive_wait(response.slow_sync_s)
                self._is_large[slot] = response.is_large
                if not response.may_be_fork:
                    await self.adopt_membership(response.applied)
                if not response.is_asleep:
                    record_drive_use()
                return response.is_idle
        return False

    def _record_drive_wait(self, waited_s: float) -> None:
        self._cluster_view.record_slow_sync(waited_s, now := trio.current_time())
        if waited_s >= MEMBERSHIP_POLL_S:
            drive_stalled_at.set(now)

    async def _poll_membership(self) -> None:
        """Poll the members in rotation for the membership, the duration of slow disk syncs, and whether the cluster is
        idle."""
        for number in itertools.count():
            await sleep_until_next_poll(MEMBERSHIP_POLL_S)
            up = [slot for slot, channel in sorted(self._channels.items()) if channel.connected]
            if is_idle():  # polling a local member suffices: it reports an idle cluster only if it has a quorum
                up = [slot for slot in up if self._channels[slot].is_local] or up
            if not (up and await self._fetch_membership(up[number % len(up)])):
                record_activity()
            if self._direct is not None:
                self._record_drive_wait(self._direct.drive_stall_s())

    async def _watch_for_silent_leader(self) -> None:
        """Move calls away from a silent leader once a majority follows another leader.

        A paused leader keeps its connections open, so each call would otherwise wait for the timeout of its attempt. A
        leader that is only slow keeps its calls, because the majority has not elected another leader.
        """
        while True:
            await self._call_started.wait()
            self._call_started = trio.Event()
            while (
                (channel := self._channels.get(slot := self._cluster_view.leader or 0))
                and self._urgent_calls
                and channel.has_pending_calls
            ):
                await trio.sleep(LEADER_CHECK_S)
                if self._movable_reads and self._direct is not None and self._direct.can_bypass_stalled_leader():
                    for read in self._movable_reads:
                        read.cancel()
                if not self._urgent_calls or channel.idle_s() < LEADER_SILENT_S:
                    continue
                statuses = await self._fetch_statuses(self._channels.keys() - {slot}, LEADER_CHECK_S)
                leader = leader_followed_by_majority(statuses, 2 * self._majority - 1)
                if leader in self._channels.keys() - {slot} and self._cluster_view.leader == slot:
                    self._cluster_view.leader = leader
                    channel.expire_calls()

    async def commit[R](
        self,
        command: Command[R],
        *,
        deadline: float,
        key: bytes | None = None,
        trace_id: str = "",
        space: int = DEFAULT_SPACE,
        buckets: Mapping[str, int] | None = None,
        access_revision: int = 0,
        objects: AuthorizedObjects = (),
        access_subjects: Subjects = (EVERY_SUBJECT,),
        origin: ChangeOrigin | None = None,
    ) -> R:
        """Commit a command exactly once per idempotency `key` (16 bytes; a new key by default), and return its result.

        `buckets`, `access_revision`, `objects` and `access_subjects` are preconditions, which `Envelope` describes.

        Raises Refused or Unavailable if the state machine returns `Failed`; the code AccessChanged means that the
        access rules or one of the `objects` have changed. Raises Unavailable (NoQuorum, Overloaded, LogFull, NoSpace,
        ...) if the command was not applied, and OutcomeUnknown if it may have been applied. If the call is cancelled,
        the command may also have been applied.
        """
        if self._awaits_upgrade and not isinstance(command, RaiseLevel):
            await self.wait_for_upgrade(deadline=deadline)
        key = key or os.urandom(16)
        call = CommitCall(
            self._cluster_view,
            command,
            key=key,
            deadline=deadline,
            space=space,
            buckets=buckets,
            access_revision=access_revision,
            objects=objects,
            access_subjects=access_subjects,
            origin=origin,
        )
        return await self._run_call_with_retries(call, trace_id, space)

    def prepare_read(self, trace_id: str) -> None:
        """Prepare for a read that a newly arrived request is likely to make. Another host can then confirm that the
        local database is current while the request is still being authorized.

        The read counts as having started now, unless this client first calls a member or receives new access rules.
        """
        leader = self._channels.get(self._cluster_view.leader or 0)
        if self._direct is not None and leader is not None and self._direct.start_freshness_check(leader):
            self._expected_read = trace_id, self.access_revision

    async def read[A](self, query: Query[A], *, deadline: float, trace_id: str = "", space: int = DEFAULT_SPACE) -> A:
        """Run a query and return its result.

        The read is linearizable: the result reflects every command that was acknowledged before the call. The only
        exception is `ListChunks.may_lag`. Raises Refused if the query is refused, and Unavailable if no leader responds
        in time.
        """
        if self._awaits_upgrade:
            await self.wait_for_upgrade(deadline=deadline)
        if self._direct is not None:
            leader = self._channels.get(self._cluster_view.leader or 0)
            known = self._cluster_view.access_changes.revision
            prepared, self._expected_read = self._expected_read == (trace_id, known), None
            found = await self._direct.read(query, space, known, leader, prepared=prepared)
            try:
                if found is not None:
                    return self._cluster_view.accept_query_result(*found)  # type: ignore[return-value]  # saves `cast`
            except TrilithError as error:
                if error.code not in _CONFIRMED_BY_LEADER:
                    raise
        if type(query) is ListChunks and query.may_lag:
            answer = await self._shared_reads.read_from_next_member(encode(QueryRequest(space, query)), deadline)
            if answer:
                return cast(A, self._cluster_view.decode_query_result(answer, 0, ()))
        call = ReadCall(self._cluster_view, query, deadline=deadline, space=space)
        if self._direct is not None and type(query) in self._direct.queries and self._majority > 1:
            with trio.CancelScope() as movable:
                self._movable_reads[movable] = None
                try:
                    return await self._run_call_with_retries(call, trace_id, space)
                finally:
                    del self._movable_reads[movable]
            try:
                if found := await self._direct.bypass_stalled_leader(query, space, self.access_revision):
                    return cast(A, self._cluster_view.accept_query_result(*found))
            except TrilithError as error:
                if error.code not in _CONFIRMED_BY_LEADER:
                    raise
        return await self._run_call_with_retries(call, trace_id, space, urgent=type(query) is not WatchFeeds)

    async def wait_for_upgrade(self, *, deadline: float) -> None:
        """Wait until the store has `LEVEL_MIN`.

        Raises Unavailable if it has not by the deadline (Upgrading), if the raise needs an operator (UpgradeBlocked),
        or if no leader responds in time.
        """
        while self._awaits_upgrade:
            await self.read_index(deadline=deadline)
            # Only the leader is asked, because a member that hangs would delay each command on an upgraded store.
            leaders = await self._fetch_statuses([self.leader or 0])
            if any(one.level >= LEVEL_MIN or (self._is_for_backup and is_read_only(one)) for one in leaders):
                self._awaits_upgrade = False
                return
            error = upgrading_error(await self.status())
            if error.code != "Upgrading" or trio.current_time() + 2 * UPGRADE_POLL_S >= deadline:
                raise error
            await trio.sleep(UPGRADE_POLL_S)

    async def read_index(self, *, deadline: float) -> int:
        """Return a log index that covers every command acknowledged before this call.

        Raises Refused if the member refuses the call, and Unavailable if no leader responds in time.
        """
        return await self._run_call_with_retries(
            ReadIndexCall(self._cluster_view, deadline=deadline), "", DEFAULT_SPACE
        )

    async def _run_call_with_retries[T](self, call: Call[T], trace_id: str, space: int, *, urgent: bool = True) -> T:
        self._expected_read = None
        while True:
            try:
                step = call.next(trio.current_time())
            except TrilithError:
                await trio.lowlevel.checkpoint()
                raise
            if isinstance(step, Backoff):
                await trio.sleep(step.seconds)
                continue
            channel = self._channels[step.slot]
            self._call_started.set()
            self._urgent_calls += urgent
            try:
                body = await channel.call(
                    step.method,
                    step.body,
                    deadline=step.until,
                    trace_id=trace_id,
                    space=space,
                    may_linger=step.method is Method.COMMIT,
                )
            except TrilithError as error:
                call.handle_failure(error)
            else:
                result = call.record_response(body, trio.current_time())
                if result is not None:
                    return result
            finally:
                self._urgent_calls -= urgent

    async def status(self) -> list[MemberStatus]:
        """Return the status of every member, including unreachable members, sorted by slot. The result is not
        linearizable."""
        statuses = await self._fetch_statuses(self._channels)
        if any(status.membership_index > self.membership.index for status in statuses):
            with trio.move_on_after(self.status_timeout_s):
                await self.refresh_membership()
            statuses = await self._fetch_statuses(self._channels)
        statuses = [status for status in statuses if status.slot in self._channels]
        for status in sorted(statuses, key=lambda status: status.term):
            if status.role == "leader":
                self.record_leader(status.slot)
        return sorted(statuses, key=lambda status: status.slot)

    async def leader_refusal_code(self) -> str:
        """Return the error code with which the leader currently refuses new data. Returns an empty string if the leader
        accepts data or does not respond."""
        return next((one.refusal for one in await self._fetch_statuses([self.leader or 0]) if one.role == "leader"), "")

    async def _fetch_statuses(self, slots: Iterable[int], timeout_s: float = math.inf) -> list[MemberStatus]:
        """Return the status of these members, in the order of their responses. Members that miss the timeout are
        omitted."""
        found: dict[int, MemberStatus] = {}
        with trio.move_on_after(timeout_s):
            async with trio.open_nursery() as nursery:
                for slot in slots:
                    nursery.start_soon(self._fetch_status, slot, found)
        return list(found.values())

    async def _fetch_status(self, slot: int, found: dict[int, MemberStatus]) -> None:
        if (channel := self._channels.get(slot)) is None:
            return
        name = channel.peer
        try:
            deadline = trio.current_time() + self.status_timeout_s
            status = decode_status(await channel.call(Method.STATUS, b"", deadline=deadline))
        except TrilithError as error:
            status = MemberStatus(slot=slot, name=name, role="unreachable", error=f"{error.code}: {error.message}")
        except UNDECODABLE as error:
            status = MemberStatus(
                slot=slot, name=name, role="unreachable", error=f"invalid response to a status request: {error}"
            )
        found[slot] = status

    def record_leader(self, slot: int) -> None:
        """Record that the member in `slot` has reported itself as the leader."""
        if slot in self._channels:
            self._cluster_view.leader = slot

    def channel(self, slot: int) -> Channel:
        return self._channels[slot]
