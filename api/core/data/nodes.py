"""One API process's view of the chunk daemons: their connections, their states, and the order in which they are used.

Rules:

* The nodes are the daemons in the configuration, plus the daemons of registered disks that the configuration does not
  list. A node whose disk was removed is dropped.
* A node is up while it is connected. Its status is polled every `timings.reconnect_s`, or in rotation if there are many
  nodes (`chunkd.protocol.poll_schedule`). A node that has answered no poll for `DOWN_S` is silent. A daemon can be both
  up and silent, because a hung process keeps its connection.
* An unknown disk is registered automatically, unless it replaces another disk
  (`api.core.data.space.may_register_disk_automatically`). A replacement stays unused until an operator registers it.
* After each start, a daemon is sent the current metadata revision. It deletes nothing until it has that revision.
* Writes go to disks that are registered, active and up. Weighted rendezvous hashing orders the disks, with distinct
  failure zones first. A disk comes last if it is full, has just failed, or is not reliably up
  (`chunkd.protocol.failure_detector`). A slow disk (`chunkd.protocol.slow_detector`) comes just before those disks. A
  write is refused at its start if the last statuses show that too few disks can accept a chunk
  (`api.core.data.write_targets`).
* Reads go to the least busy and fastest disk that has the chunk.
* A disk whose drive is stalled comes last too. If no other disk can do the work, a request retries after each timeout
  for `DRIVE_WAIT_S`, but only while the daemon answers its polls. So a lost host delays no error.
"""

import random
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Self

import trio

from api.core.data.freeing import ReplicaDeletionGuard
from api.core.data.space import (
    SpaceView,
    disks_in_use,
    disks_of_node,
    host_of_disk,
    is_disk_in_use,
    may_register_disk_automatically,
    unconfigured_daemons,
    was_removed,
)
from api.core.data.write_targets import WriteTargets, too_few_disks_error
from api.runtime.workers.states import WorkerStates
from chunkd.protocol.cached_files import CachedFiles
from chunkd.protocol.client import ChunkClient, NodeStatus
from chunkd.protocol.failure_detector import DOWN_S, FailureDetector, Liveness
from chunkd.protocol.hash_lists import HashListCache
from chunkd.protocol.latency import LatencyEstimate
from chunkd.protocol.poll_schedule import POLLS_MAX, PollSchedule
from chunkd.protocol.slow_detector import SlowDaemonDetector
from cluster.config import ChunkdConfig, Config, parse_address
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.fairness import drive_stalled_at
from cluster.identity import NodeIdentity
from cluster.idle import TICK_S, is_idle, record_activity, sleep_while_idle
from cluster.limits import DRIVE_WAIT_S
from cluster.log import get_logger
from cluster.placement import choose_caching_disk
from cluster.ports import routable_host_of
from metaraft.protocol.calls import MetaCalls
from metaraft.protocol.client import Metadata
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.model import Disk, Scheme, SpaceInfo

_log = get_logger("nodes")

TIMEOUT_CODES = frozenset({"DeadlineExceeded", "TransferStalled", "Overloaded"})
"""The errors with which the calls to a daemon fail while its drive is stalled."""

STALL_RETRY_S = 0.5
"""The pause before a request tries a disk again after a timeout."""

_BACKOFF_S = 3.0
"""How long other daemons are preferred after a daemon has failed or did not respond (not measured)."""

_POLL_DURATIONS_KEPT = 10

_CACHED_READ_COST = 0.05
"""The cost of a read from the page cache, as a fraction of the cost of a read from the disk."""


@dataclass(frozen=True, slots=True)
class NodeState:
    """The state of a chunk daemon, and the disk that the metadata records for it.

    * `status` is the last status received on the current connection.
    * `unused` is true if the daemon's disk was replaced, or is not registered yet.
    * `liveness` and `responded_at` (on trio's clock) describe the daemon with this disk. They ignore a response that
      reports a failed disk or a different disk.
    * `silent` is true if the daemon has not responded at all for `DOWN_S`.
    * `latency_s` is the average time to the first byte of this process's recent reads.
    * `round_trip_s` is the duration of the quickest recent poll, or 0 if unknown.
    """

    name: str
    disk_id: bytes
    zone: str
    connected: bool
    registered: bool
    unused: bool
    status: NodeStatus | None
    liveness: Liveness = "up"
    responded_at: float = 0.0
    latency_s: float = 0.0
    silent: bool = False
    round_trip_s: float = 0.0

    @property
    def nearly_full(self) -> bool | None:
        """Whether the disk is so full that its garbage must be deleted soon, or None if that is unknown."""
        if self.unused:
            return False
        return self.status.nearly_full if self.connected and self.status is not None else None


class Nodes:
    """The clients and states of all chunk daemons, by disk id."""

    def __init__(
        self,
        clients: Iterable[ChunkClient],
        meta: Metadata,
        config: Config,
        me: NodeIdentity,
        connect: Callable[[ChunkdConfig, Config, NodeIdentity], ChunkClient] = ChunkClient,
    ) -> None:
        """Start with `clients`, the clients of the configured daemons.

        `connect` creates the clients of daemons that are discovered later.
        """
        self._nodes = {client.disk_id: client for client in clients}
        self._meta = MetaCalls(meta, config.timings)
        self._config = config
        self.me = me
        self._connect = connect
        self._configured = {node.name: node for node in config.chunkd}
        self._removed: dict[str, ChunkdConfig] = {}
        self._connection_scopes: dict[str, trio.CancelScope] = {}
        self._disks: dict[bytes, Disk] = {}
        self._followed: tuple[Disk, ...] | None = None
        self._targets = WriteTargets(())
        self._discovered = trio.Event()
        self.disks_changed = trio.Event()  # set and then replaced whenever the registered disks change
        self._timings = config.timings
        self.space = SpaceView(meta, config)
        self.deletion_guard = ReplicaDeletionGuard()
        # The states of this process's background workers, which are sent with each poll of a chunk daemon.
        self.workers = WorkerStates()
        # Ids of under-replicated chunks that no daemon has been notified of yet.
        self.queued_reports: dict[bytes, None] = {}
        self.dropped_reports = 0  # the number of lost under-replication reports that no daemon has been notified of yet
        self.is_extra = False  # an additional API process reports its workers to the main one, not to the daemons
        # Tasks that wait here are woken whenever a daemon's status shows that somebody is running `trilith trace`.
        self.traced = trio.lowlevel.ParkingLot()
        self.polls = PollSchedule(config.timings.reconnect_s, self._try_skip_poll)
        self._latencies = defaultdict[bytes, LatencyEstimate](
            partial(LatencyEstimate, config.limits.chunk_connections_max)
        )
        self.first_piece_s: dict[bytes, float] = {}
        """How long the most recent read from each disk waited for its first piece, keyed by disk id."""
        self._backoff_until: dict[bytes, float] = {}
        self._detectors = defaultdict[bytes, FailureDetector](lambda: FailureDetector(trio.current_time()))
        self._slow = defaultdict[bytes, SlowDaemonDetector](SlowDaemonDetector)
        self._answered_at = defaultdict[str, float](trio.current_time)
        # The time of each daemon's last actual response, keyed by daemon name. Only daemons whose polls were skipped
        # since that response are included.
        self._skipped_since: dict[str, float] = {}
        self._polls_s = defaultdict[str, deque[float]](lambda: deque([0.0], _POLL_DURATIONS_KEPT))
        self._status: dict[bytes, NodeStatus] = {}
        self._status_connection: dict[bytes, int] = {}
        # The boot id and the feature level last sent to each daemon.
        self._introduced: dict[bytes, tuple[bytes, int]] = {}
        self._registered: set[bytes] = set()
        self._unused: set[str] = set()
        self._all_registered = trio.Event()
        self._answered = defaultdict[str, trio.Event](trio.Event)

    @classmethod
    def from_config(
        cls, config: Config, me: NodeIdentity, meta: Metadata, hash_lists: HashListCache | None = None
    ) -> Self:
        """Create the clients for the daemons in a configuration.

        The clients share one cache of block hashes, so that the cache does not grow with the number of disks.
        """
        connect = partial(ChunkClient, hash_lists=hash_lists or HashListCache())
        return cls([connect(node, config, me) for node in config.chunkd], meta, config, me, connect)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the connections to all daemons open and poll them, until cancelled.

        The task counts as started once the first connection attempts have begun.
        """
        async with trio.open_nursery() as nursery:
            for node in self._nodes.values():
                self._start_connection(node, nursery)
            nursery.start_soon(self._watch_registered_disks, nursery)
            nursery.start_soon(self.polls.run)
            task_status.started()

    async def wait_until_disks_registered(self) -> None:
        """Wait until every disk of the configuration is registered."""
        await self._all_registered.wait()

    def has_disks_to_register(self, registered: Iterable[Disk]) -> bool:
        """Return whether a daemon has no disk among the `registered` disks, and needs no operator to get one."""
        known = {word for disk in registered for word in (disk.disk_id, disk.node)} | self._unused
        return any(known.isdisjoint((node.disk_id, node.name)) for node in self._nodes.values())

    async def wait_for_first_status(self, name: str | None = None) -> None:
        """Wait for the first status of the named daemon. Without a name, wait for all daemons that the metadata
        lists."""
        if name is None:
            await self._discovered.wait()
        for each in [node.name for node in self._nodes.values()] if name is None else [name]:
            await self._answered[each].wait()

    def up(self) -> list[ChunkClient]:
        """Return the connected daemons whose disks are in use."""
        return [node for node in self._nodes.values() if self._is_up(node)]

    def names_of_daemons_not_up(self) -> list[str]:
        """Return the names of the daemons that are down, or whose disk is not in use."""
        return [node.name for node in self._nodes.values() if not self._is_up(node)]

    def disks_in_use(self) -> list[bytes]:
        """Return the ids of the disks that are in use, whether or not their daemons are up."""
        return [disk_id for disk_id, node in self._nodes.items() if node.name not in self._unused]

    def responding_daemons(self) -> list[ChunkClient]:
        """Return the daemons that are up and have recently answered a poll.

        A daemon with a failed disk is included, because it still serves reads.
        """
        return [node for node in self.up() if not self._has_stopped_responding(node)]

    def has_no_starting_daemons(self) -> bool:
        """Return whether every daemon is either connected or has timed out, so that no daemon may still be starting."""
        is_known = all(node.connected or self._has_stopped_responding(node) for node in self._nodes.values())
        return is_known and self._discovered.is_set()

    def node(self, disk_id: bytes) -> ChunkClient | None:
        """Return the client of the daemon with this disk, whether it is up or not. Return None for an unknown disk."""
        return self._nodes.get(disk_id)

    def status(self) -> list[NodeState]:
        """Return the state of every daemon. The configured daemons come first, in the order of the configuration."""
        now = trio.current_time()
        return [
            NodeState(
                name=node.name,
                disk_id=disk_id,
                zone=self._disks.get(disk_id, node).zone,
                connected=node.connected,
                registered=disk_id in self._registered,
                unused=node.name in self._unused,
                status=self.last_status(node),
                liveness=self._detectors[disk_id].state(now),
                responded_at=self._detectors[disk_id].responded_at,
                latency_s=self._latencies[disk_id].first_byte_s(now),
                silent=self._has_stopped_responding(node),
                round_trip_s=min(self._polls_s[node.name]),
            )
            for disk_id, node in self._nodes.items()
        ]

    def last_status(self, node: ChunkClient) -> NodeStatus | None:
        """Return the last status received on the daemon's current connection, or None."""
        return self._status.get(node.disk_id) if self._status_connection.get(node.disk_id) == node.connections else None

    def known_api_process_names(self) -> set[str]:
        """Return the names of the API processes of all hosts, according to the last reports of their daemons.

        A host that has never responded is represented by the placeholder `host ADDRESS`.
        """
        reports = {disk_id: status.pollers for disk_id, status in self._status.items() if disk_id in self._nodes}
        hosts = {disk_id: host_of_disk(disk) for disk_id, disk in self._disks.items() if disk_id in self._nodes}
        unknown = set(hosts.values()) - {
            "",
            *(hosts.get(disk_id) for disk_id, report in reports.items() if report.heard),
        }
        return {f"host {host}" for host in unknown}.union(*(report.apis for report in reports.values()))

    def write_targets(self, space: SpaceInfo) -> WriteTargets:
        """Return the zones and the chunk placement for the registered disks that `space` lists. The result is cached
        until the disks change."""
        if space.disks != self._targets.disks:
            self._targets = WriteTargets(space.disks)
        return self._targets

    def too_few_disks_error(self, space: SpaceInfo, scheme: Scheme, *, is_small: bool = False) -> Unavailable | None:
        """Return an error (NoSpace, TooFewDisks) if too few disks are available to store a chunk with this scheme.
        Otherwise return None.

        A daemon that has not reported a status yet counts as healthy. A small write may use the reserve of a full disk.
        """
        targets = self.write_targets(space)
        states: dict[bytes, str] = {}
        for disk_id in targets.disks_across_zones(scheme.pool):
            if (node := self._nodes.get(disk_id)) is not None and self._is_up(node):
                states[disk_id] = self._disk_state(disk_id, is_small=is_small)
                # A few disks usually suffice.
                if len(states) == 2 * scheme.disks and too_few_disks_error(targets.zones, scheme, states) is None:
                    return None
        return too_few_disks_error(targets.zones, scheme, states)

    def candidate_daemons_for_write(
        self,
        chunk_id: bytes,
        space: SpaceInfo,
        pool: int = 0,
        count: int | None = None,
        per_drive: int = 1,
        now: float | None = None,
    ) -> list[ChunkClient]:
        """Return the daemons that can store a chunk in a pool of disks, best first.

        Their disks are registered, active and up. Slow and failing disks come last. If the best `count` disks are all
        healthy, only those are returned.
        """
        placement, now = self.write_targets(space).placement(pool), trio.current_time() if now is None else now
        best = []
        for disk in placement.order(chunk_id, None, per_drive)[:count]:
            node = self._nodes.get(disk_id := disk.disk_id)
            if (
                node is None
                or not self._is_up(node)
                or self._is_failing(disk_id, now)
                or self._slow[disk_id].is_slow(now)
            ):
                break
            best.append(node)
        else:
            return best
        order = [disk.disk_id for disk in placement.order(chunk_id, {node.disk_id for node in self.up()}, per_drive)]
        failing = self.failing_disks(order, now)
        order.sort(key=lambda disk_id: (disk_id in failing, self._slow[disk_id].is_slow(now)))
        return [self._nodes[disk_id] for disk_id in order]

    def failing_disks(self, disk_ids: Iterable[bytes], now: float | None = None) -> set[bytes]:
        """Return the disks on which a put is likely to fail, because they are full, have just failed, or are not
        reliably up."""
        now = trio.current_time() if now is None else now
        return {one for one in disk_ids if self._is_failing(one, now)}

    def is_failing(self, node: ChunkClient) -> bool:
        """Return whether a put to this daemon is likely to fail."""
        return self._is_failing(node.disk_id, trio.current_time())

    def is_responsive(self, disk_id: bytes) -> bool:
        """Return whether a read from this disk is likely to get a response."""
        node = self._nodes.get(disk_id)
        return node is not None and node.connected and not self._is_backing_off(disk_id, trio.current_time())

    def is_stalled(self, node: ChunkClient) -> bool:
        """Return whether the daemon's drive has been stalled for so long that transfers time out."""
        return (status := self.last_status(node)) is not None and status.stalled_s > self._timings.transfer_idle_s

    def may_wait_for_drive(self, node: ChunkClient, since: float) -> bool:
        """Return whether a request that has been waiting since this time should try a disk again after a timeout."""
        if (status := self.last_status(node)) is None or not self._is_up(node) or self._has_stopped_responding(node):
            return False
        return max(status.stalled_s, trio.current_time() - since) < DRIVE_WAIT_S

    def record_put_duration(self, node: ChunkClient, took_s: float, fastest_s: float, *, complete: bool) -> None:
        """Record the duration of a put, relative to the fastest put of the same chunk, in order to detect slow disks.

        `complete` is false if the put was cancelled.
        """
        detector, now = self._slow[node.disk_id], trio.current_time()
        was_slow = detector.is_slow(now)
        detector.record_put(now, took_s, fastest_s, complete=complete)
        if detector.is_slow(now) and not was_slow:
            _log.warning("node_slow", node=node.name, put_s=round(took_s, 3), fastest_s=round(fastest_s, 3))

    def disk_caching_chunk(self, chunk_id: bytes, chunk_bytes: int, holders: Collection[bytes]) -> bytes | None:
        """Return the disk whose page cache is expected to hold a chunk (`cluster.placement.choose_caching_disk`),
        preferring disks on this host."""
        local = [disk_id for disk_id in holders if disk_id in self._nodes and self._nodes[disk_id].on_this_host]
        return choose_caching_disk(chunk_id, chunk_bytes, local or holders)

    def candidate_daemons_for_read(self, holders: Iterable[bytes], cached_at: bytes | None = None) -> list[ChunkClient]:
        """Return the daemons that store a chunk, in the order in which a read should try them.

        Daemons that are not up or have just failed come last. The disk `cached_at` comes first, unless it is much
        slower or busier than another disk. If `cached_at` is None, the disks on this host get that preference.
        """
        nodes = [self._nodes[disk_id] for disk_id in holders if disk_id in self._nodes]
        if len(nodes) < 2:
            return nodes
        random.shuffle(nodes)
        now = trio.current_time()

        def cost(node: ChunkClient) -> tuple[bool, bool, float]:
            is_near = node.on_this_host if cached_at is None else node.disk_id == cached_at
            share = _CACHED_READ_COST if is_near else 1.0
            is_backing_off = self._is_backing_off(node.disk_id, now)
            return not node.connected, is_backing_off, share * self._latencies[node.disk_id].expected_wait_s(now)

        return sorted(nodes, key=cost)

    def directly_readable_files(self, holders: Iterable[bytes]) -> CachedFiles | None:
        """Return the reader of the first of these disks whose files this process can read without the daemon."""
        for disk_id in holders:
            if (node := self._nodes.get(disk_id)) is not None and node.cached_files is not None:
                return node.cached_files
        return None

    def back_off_from_daemon(self, node: ChunkClient) -> None:
        """Prefer other daemons for a while, because this daemon has failed or did not respond."""
        self._backoff_until[node.disk_id] = trio.current_time() + _BACKOFF_S

    @contextmanager
    def track_read(self, node: ChunkClient) -> Iterator[LatencyEstimate]:
        """Count a read from a daemon as in flight, and yield the daemon's latency estimate. The caller adds the time to
        the first byte."""
        latency = self._latencies[node.disk_id]
        latency.in_flight += 1
        try:
            yield latency
        finally:
            latency.in_flight -= 1

    def _is_up(self, node: ChunkClient) -> bool:
        return node.connected and node.name not in self._unused

    def _has_stopped_responding(self, node: ChunkClient) -> bool:
        return trio.current_time() - self._answered_at[node.name] >= DOWN_S

    def _disk_state(self, disk_id: bytes, *, is_small: bool = False) -> str:
        if (status := self._status.get(disk_id)) is None:
            return "ok"
        has_reserve = is_small and status.bytes_free > self._config.limits.disk_reserve_bytes // 2
        return "ok" if has_reserve and status.state == "full" else status.state

    def _is_failing(self, disk_id: bytes, now: float) -> bool:
        status = self._status.get(disk_id)
        return (status is not None and status.state != "ok") or self._is_backing_off(disk_id, now)

    def _is_backing_off(self, disk_id: bytes, now: float) -> bool:
        """Return whether the disk's daemon has just failed, or is not reliably up."""
        return self._backoff_until.get(disk_id, 0.0) > now or self._detectors[disk_id].state(now) != "up"

    async def _watch_registered_disks(self, nursery: trio.Nursery) -> None:
        """Poll the metadata for registered and removed disks, and update the daemons accordingly, until cancelled."""
        while True:
            with suppress(TrilithError):  # keep the current daemons while the metadata is unavailable
                if (info := await self.space.read()).disks != self._followed:
                    self._sync_with_registered_disks(info, nursery)
                    self.disks_changed.set()
                    self.disks_changed = trio.Event()
                self._discovered.set()
            await sleep_while_idle(self._timings.reconnect_s)

    def _sync_with_registered_disks(self, info: SpaceInfo, nursery: trio.Nursery) -> None:
        """Connect to new daemons, and drop the daemons that were removed or have changed their address."""
        self._followed, self._disks = info.disks, {disk.disk_id: disk for disk in info.disks}
        for disk in disks_in_use(info):
            if (
                (client := self._nodes.get(disk.disk_id))
                and host_of_disk(disk)
                and not routable_host_of(client.address)
            ):
                client.published_address = parse_address(disk.address)
        for name, node in tuple(self._configured.items()):
            if was_removed(info, name, bytes.fromhex(node.disk_id)):
                self._removed[name] = self._configured.pop(name)
        added: dict[str, ChunkClient] = {}
        for node in unconfigured_daemons(info, self._configured, self._removed):
            with suppress(Refused):  # skips a daemon without a valid address
                added[node.name] = self._connect(node, self._config, self.me)
        for client in tuple(self._nodes.values()):
            same = added.get(client.name)
            if client.name not in self._configured and (same is None or same.address != client.address):
                self._drop_daemon(client)
            elif same is not None:
                del added[client.name]
        for client in added.values():
            self._nodes[client.disk_id] = client
            self._registered.add(client.disk_id)
            self._start_connection(client, nursery)
            _log.info("node_discovered", node=client.name, disk=client.disk_id.hex(), address=str(client.address))

    def _start_connection(self, node: ChunkClient, nursery: trio.Nursery) -> None:
        self._connection_scopes[node.name] = scope = trio.CancelScope()
        nursery.start_soon(self._maintain_connection, node, scope)

    def _drop_daemon(self, node: ChunkClient) -> None:
        """Disconnect from a chunk daemon and forget it. Reads from it that are in progress continue."""
        self._connection_scopes.pop(node.name).cancel()
        for known in (self._nodes, self._latencies, self._status, self._status_connection, self._backoff_until):
            known.pop(node.disk_id, None)
        self._introduced.pop(node.disk_id, None)
        self._detectors.pop(node.disk_id, None)
        self._slow.pop(node.disk_id, None)
        self._answered.pop(node.name, None)
        self._answered_at.pop(node.name, None)
        self._skipped_since.pop(node.name, None)
        self._polls_s.pop(node.name, None)
        self._unused.discard(node.name)
        self._check_all_disks_registered()
        _log.info("node_dropped", node=node.name, disk=node.disk_id.hex())

    async def _maintain_connection(self, node: ChunkClient, scope: trio.CancelScope) -> None:
        """Stay connected to a daemon and poll it. Reconnects whenever the daemon's disk is replaced."""
        first = node.disk_id
        with scope:
            while True:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(node.run)
                    disk_id = await self._poll_until_disk_replaced(node, first)
                    nursery.cancel_scope.cancel()
                node = self._switch_to_new_disk(node, disk_id)

    async def _poll_until_disk_replaced(self, node: ChunkClient, first: bytes) -> bytes:
        """Poll the daemon until it reports a new registered disk, and return that disk's id."""
        logged, boot = "", b""  # `boot` is the daemon's boot id at the last check of its disk
        # Wait briefly until the daemon is connected, so that the disk id that the daemon reports is used instead of the
        # id in the configuration.
        with trio.move_on_after(2 * self._timings.reconnect_s):
            await node.wait_connected()
        while True:
            began = trio.current_time()
            try:
                status = await self.read_status(node) if node.connected else None
                started = isinstance(status, NodeStatus) and status.boot != boot
                if started or not isinstance(status, NodeStatus) or _daemon_status_needs_attention(status):
                    record_activity()
                if started or node.disk_id not in self._registered or node.name in self._unused:
                    disk_id = await self._register_disk_if_needed(node, first)
                    if disk_id is not None and disk_id != node.disk_id:
                        return disk_id
                if isinstance(status, TrilithError):
                    raise status
                if status is not None:
                    boot = status.boot
                    if status.disk_id == node.disk_id and status.state != "failed":
                        self._detectors[node.disk_id].record_response(trio.current_time())
                    self._answered[node.name].set()
                    if node.name not in self._unused:
                        await self._send_revision_and_feature_level(node, boot)
                logged = ""
            except TrilithError as error:
                if error.code != logged:
                    _log.info("node_poll_failed", node=node.name, code=error.code, reason=error.message)
                logged = error.code
            await self.polls.wait_until_poll_due(node, began)

    def _try_skip_poll(self, node: ChunkClient) -> bool:
        """Decide whether to skip a poll of a chunk daemon. A skipped poll is recorded as if the daemon had answered it.

        A poll is skipped only if this process is idle or has many daemons to poll, and nothing indicates that the
        daemon's state has changed.
        """
        if len(self._nodes) <= (1 if is_idle() else POLLS_MAX):
            return False
        disk, status = self._disks.get(node.disk_id), self.last_status(node)
        if disk is None or status is None or disk.down_since_ms is not None:
            return False
        is_introduced = self._introduced.get(node.disk_id) == (status.boot, self.space.level)
        if status.disk_id != node.disk_id or not is_introduced or not self._is_up(node) or self.is_failing(node):
            return False
        self._skipped_since.setdefault(node.name, self._answered_at[node.name])
        self._answered_at[node.name] = now = trio.current_time()
        self._detectors[node.disk_id].record_response(now)
        return True

    def _switch_to_new_disk(self, node: ChunkClient, disk_id: bytes) -> ChunkClient:
        """Replace a daemon's client with a client for the daemon's new disk, and return the new client."""
        old, moved = node.disk_id, node.for_disk(disk_id)
        nodes = [moved if other is node else other for other in self._nodes.values()]
        self._nodes = {other.disk_id: other for other in nodes}
        self._followed = None
        self._latencies.pop(disk_id, None)
        self._status.pop(old, None)
        self._record_disk_registered(disk_id)
        _log.info("disk_replaced", node=node.name, before=old.hex(), disk=disk_id.hex())
        return moved

    async def _register_disk_if_needed(self, node: ChunkClient, first: bytes) -> bytes | None:
        """Return the id of the daemon's disk, after registering the disk if that is needed and allowed.

        Returns None if an operator must register the disk first. For a daemon that is down, the result is its last
        known disk. For a known disk the metadata takes precedence over the configuration.
        """
        status = self._status.get(node.disk_id)
        disk_id = first if status is None else status.disk_id
        info = await self.space.read(since=trio.current_time())
        if status is None and (known := disks_of_node(info, node.name, first)):
            disk_id = known[0].disk_id
        if not is_disk_in_use(info, disk_id):
            if not may_register_disk_automatically(info, node.name, first, disk_id):
                self._unused.add(node.name)
                return None
            disk = Disk(disk_id=disk_id, node=node.name, zone=node.zone, weight=node.weight, address=str(node.address))
            # `trilith disk add` may have registered the disk meanwhile. Without the address, processes that were
            # started earlier would then not find the daemon.
            await self._meta.commit(RegisterDisk(disk))
            await self.space.read(since=trio.current_time())
            _log.info("disk_registered", node=node.name, disk=disk_id.hex(), zone=node.zone)
        self._unused.discard(node.name)
        self._record_disk_registered(disk_id)
        return disk_id

    def _record_disk_registered(self, disk_id: bytes) -> None:
        self._registered.add(disk_id)
        self._check_all_disks_registered()

    def _check_all_disks_registered(self) -> None:
        if self._registered.issuperset(self._nodes):
            self._all_registered.set()

    async def read_status(self, node: ChunkClient) -> NodeStatus | TrilithError:
        """Fetch and record a daemon's status. Return the status, or the error if the call fails.

        The call has a deadline, because a suspended process (SIGSTOP) keeps its connection.
        """
        connection, began = node.connections, trio.current_time()
        deadline, skipped_since = began + self._timings.connect_s, self._skipped_since.pop(node.name, None)
        try:
            workers = self.workers.encode() if self.workers.states and not self.is_extra else b""
            status = await node.status(deadline=deadline, workers=workers)
        except TrilithError as error:
            self.back_off_from_daemon(node)
            if skipped_since is not None:  # assume that the daemon would also have missed the last skipped polls
                answered_at = max(skipped_since, self._answered_at[node.name] - 3 * TICK_S)
                self._answered_at[node.name] = self._detectors[node.disk_id].responded_at = answered_at
            return error
        self._answered_at[node.name] = trio.current_time()
        self._polls_s[node.name].append(trio.current_time() - began)
        before = self._status.get(node.disk_id)
        if before is None or before.state != status.state:
            _log.info("node_state", node=node.name, state=status.state, reason=status.reason)
        if before is not None and not set(status.pollers.heard).issuperset(before.pollers.heard):
            record_activity()  # a process has stopped polling this daemon; it may be the steward, so leave idle mode
        self._status[node.disk_id] = status
        self._status_connection[node.disk_id] = connection
        if status.stalled_s:
            if status.stalled_s < DRIVE_WAIT_S:
                drive_stalled_at.set(trio.current_time())
            if self.is_stalled(node):
                self.back_off_from_daemon(node)
        if status.is_traced:
            self.traced.unpark_all()
        return status

    def are_all_introduced(self) -> bool:
        """Return whether this process has sent the current revision to the daemons of all disks."""
        return 0 < len(self.status()) <= len(self._introduced)

    async def _send_revision_and_feature_level(self, node: ChunkClient, boot: bytes) -> None:
        """Send the current metadata revision and feature level to a daemon, if the daemon has restarted or the level
        has changed."""
        if self._introduced.get(node.disk_id) != (boot, self.space.level):
            info = await self.space.read(since=trio.current_time())
            await node.send_current_revision(boot, info.revision, info.level, deadline=self._meta.deadline())
            self._introduced[node.disk_id] = boot, info.level


def _daemon_status_needs_attention(status: NodeStatus) -> bool:
    needs_repair = status.short or status.awaits_count or status.bad or status.missing
    return status.state != "ok" or bool(status.nearly_full or status.stalled_s or needs_repair)
