"""The RPC service of a chunk daemon, which calls the store in threads. Puts and gets are in `chunkd.transfers`.

Other chunk daemons may only read chunks from this daemon, in order to copy them. So the stolen keys of one daemon do
not suffice to delete the data of all daemons.
"""

import time
from collections.abc import Callable

import msgspec
import trio

from chunkd.background import BackgroundTransfers
from chunkd.pollers import Pollers
from chunkd.protocol import messages
from chunkd.protocol.budget_timeout import WAIT_SHARE, partial_deadline
from chunkd.protocol.messages import Method
from chunkd.relay import Relay
from chunkd.requests import check_disk_id, chunk_name, chunk_names, decode_request, space_of
from chunkd.store.store import Store
from chunkd.store.under_replicated import UnderReplicatedChunks
from chunkd.threads import StoreThreads
from chunkd.transfers import Transfers
from chunkd.under_replicated_flag import UnderReplicatedFlag
from chunkd.upkeep import StoreMaintenance
from chunkd.verifier import Verifier
from cluster.config import Address, ChunkdConfig, Config, parse_address
from cluster.errors import Refused
from cluster.identity import NodeIdentity
from cluster.idle import IDLE_CHECK_INTERVAL_S, TICK_S, is_idle, sleep_until_next_poll, sleep_while_idle
from cluster.limits import DRIVE_WAIT_S
from cluster.log import get_logger
from cluster.node_keys.host_keys import report_host_keys
from cluster.rpc.listening import serve_node
from cluster.rpc.logs import search_logs_as_json
from cluster.rpc.roles import ChunkDaemons
from cluster.rpc.server import Reply, Request, Service
from cluster.tracing.spans import open_exporter, wrap_service_with_tracing

DISK_CHECK_INTERVAL_S = 1.0
"""How often the daemon checks that its disk is still mounted and writable."""

DRIVE_PROBE_INTERVAL_S = 30.0
"""How often the daemon reads from a non-rotating drive, to check that the drive still responds."""

STALLED_S_MIN = 1.0
"""How long a read or write must wait before the status reports the wait."""

QUARANTINED_SHOWN_MAX = 1000

type _DiskSpaceStatus = tuple[messages.DiskState, str, int, int, bool]
"""The result of `Store.state` (state, reason, total and free bytes), and whether the disk is nearly full."""

_log = get_logger("chunkd")
_encode = msgspec.msgpack.Encoder().encode


class DiskGone(Exception):
    """Raised if the disk's folder disappears or is unmounted while the daemon runs. The next start logs what to do."""


class ChunkServer:
    """The RPC server of a chunk daemon: serves one store and runs its background tasks."""

    def __init__(self, store: Store, node: ChunkdConfig, config: Config, me: NodeIdentity) -> None:
        self._store = store
        self._node = node
        self._config = config
        self._me = me
        self._limits = config.limits
        self._threads = StoreThreads()
        self._background = BackgroundTransfers(store, node, config, me, self._threads)
        self._transfers = Transfers(store, node, config, self._threads, self._background)
        self._verifier = Verifier(store, config.path(node.directory), config, self._threads)
        self._upkeep = StoreMaintenance(store, self._threads, self._background.close)
        self._under_replicated = UnderReplicatedChunks()
        self._under_replicated_flag = UnderReplicatedFlag(
            self._under_replicated, config.path(node.directory), store.health, self._threads
        )
        self._is_unscanned = True
        self._pollers = Pollers(config, node)
        self._relay = Relay(self._store.seen.boot)
        # The disk's last state, with the time at which `_watch_disk` began to read it.
        self._space: tuple[float, _DiskSpaceStatus] | None = None

    async def run(self, *, task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve requests until cancelled, and report the listen address when ready.

        Raises DiskGone if the disk disappears.
        """
        listen = parse_address(self._node.listen, self._config.base)
        calls = {
            Method.HAVE: self._handle_has_chunks,
            Method.STAT: self._handle_stat,
            Method.RENEW: self._handle_renew,
            Method.DELETE: self._handle_delete,
            Method.UNDELETE: self._handle_undelete,
            Method.LIST: self._handle_list,
            Method.COPY_FROM: self._background.copy_from,
            Method.COPY_MANY: self._background.copy_many,
            Method.REPORT: self._handle_corruption_report,
            Method.VERIFY: self._handle_verify,
            Method.INSPECT: self._handle_inspect,
            Method.NOTE_READ: self._handle_read_report,
            Method.STATUS: self._handle_status,
            Method.WORKER_REPORTS: self._handle_worker_reports,
            Method.RELAY: self._handle_relay,
            Method.PRESENT: self._handle_current_revision,
            Method.FILES: self._handle_replica_files,
            Method.POSITIONS: self._handle_replica_positions,
            Method.SET_CAPACITY: self._handle_set_capacity,
            Method.NOTE_SHORT: self._handle_under_replicated_report,
            Method.NEXT_SHORT: self._handle_next_under_replicated,
            Method.HOST_KEYS: lambda _request: report_host_keys(self._config),
            Method.LOGS: lambda request: search_logs_as_json(self._config, request.body),
            Method.PUT_SMALL: self._transfers.put_small,
        }
        service = wrap_service_with_tracing(
            Service(
                "chunkd",
                handlers={
                    **{method: self._reject_chunk_daemons(call) for method, call in calls.items()},
                    Method.GET_SMALL: self._transfers.get_small,
                },
                inline={
                    Method.STATUS: self._reject_chunk_daemons(self._handle_status_nowait),
                    Method.PUT_SMALL: self._reject_chunk_daemons(self._transfers.put_small_nowait),
                    Method.PUT_SHARED: self._reject_chunk_daemons(self._transfers.put_shared_nowait),
                    Method.GET_SMALL: self._transfers.get_small_nowait,
                },
                with_file=(Method.PUT_SHARED,),
                transfers={
                    Method.PUT: self._reject_chunk_daemons(self._transfers.put),
                    Method.GET: self._transfers.get,
                    Method.GET_MANY: self._background.get_many,
                },
                on_peer=self._pollers.record_connection,
            ),
            open_exporter("chunkd", self._me.name),
        )
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._upkeep.run)
                nursery.start_soon(self._verifier.run)
                nursery.start_soon(self._under_replicated_flag.run)
                nursery.start_soon(self._watch_disk)
                nursery.start_soon(self._probe_drive)
                await serve_node(service, listen, self._me, self._config, task_status=task_status)
        finally:
            self._background.close()
            with trio.CancelScope(shield=True):  # wait for the threads of small puts before the store is closed
                await self._transfers.wait_all_finished()

    def _reject_chunk_daemons[*A, T](self, call: Callable[[Request, *A], T]) -> Callable[[Request, *A], T]:
        """Wrap a handler so that it rejects requests from other chunk daemons with Refused (NotAClient)."""
        daemons = ChunkDaemons(self._config)

        def handle(request: Request, *rest: *A) -> T:
            if request.peer in daemons:
                raise Refused("NotAClient", f"{request.peer.name} is a chunk daemon and may only read chunks here")
            return call(request, *rest)

        return handle

    async def drain(self) -> None:
        """Refuse new transfers, and wait a limited time for the running transfers to finish."""
        await self._transfers.drain()
        await self._under_replicated_flag.save()

    # ---- RPC handlers

    async def _handle_has_chunks(self, request: Request) -> bytes:
        body = decode_request(request, messages.HasChunksRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        return _encode_results(await self._threads.run_listing(self._store.has_chunks, chunk_names(request, body.ids)))

    async def _handle_stat(self, request: Request) -> bytes:
        name = chunk_name(request, decode_request(request, messages.ChunkRequest).chunk_id)

        def stat() -> messages.ChunkStat:
            chunk = self._store.open_chunk(name)
            chunk.close()
            return messages.ChunkStat(chunk.length, chunk.hashes)

        return _encode(await self._threads.read(stat))

    async def _handle_renew(self, request: Request) -> bytes:
        body = decode_request(request, messages.RenewRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        return _encode_results(await self._threads.write(self._store.renew, chunk_names(request, body.ids), body.seen))

    async def _handle_delete(self, request: Request) -> bytes:
        body = decode_request(request, messages.DeleteRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        names = chunk_names(request, body.ids)
        self._verifier.record_deleted_replicas(names)
        self._store.seen.record_gc_horizon(space_of(request), body.horizon)
        deleted = await self._threads.write(self._store.delete, names, body.horizon)
        if any(deleted):
            self._threads.budget.record_drive_use()
            self._upkeep.wake_compaction()
        return _encode_results(deleted)

    async def _handle_undelete(self, request: Request) -> bytes:
        body = decode_request(request, messages.HasChunksRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        names, until = chunk_names(request, body.ids), partial_deadline(request.deadline, WAIT_SHARE)
        return _encode_results(await self._threads.run_background(self._store.undelete, names, until=until))

    async def _handle_list(self, request: Request) -> bytes:
        body = decode_request(request, messages.ListRequest)
        ids, more = await self._threads.run_listing(self._store.list_page, space_of(request), body.after, body.limit)
        return _encode(messages.ChunkPage(tuple(ids), more))

    async def _handle_replica_files(self, request: Request) -> bytes:
        body = decode_request(request, messages.FilesRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        files = await self._threads.read(self._store.replica_files, chunk_names(request, body.ids))
        return _encode(messages.ReplicaFiles(tuple(files)))

    async def _handle_replica_positions(self, request: Request) -> bytes:
        body = decode_request(request, messages.FilesRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        positions = await self._threads.read(self._store.replica_positions, chunk_names(request, body.ids))
        return _encode(messages.ReplicaPositions(positions))

    async def _handle_corruption_report(self, request: Request) -> bytes:
        body = decode_request(request, messages.ChunkRequest)
        name, errors = chunk_name(request, body.chunk_id), self._store.health.errors
        if body.background:
            verdict = await self._threads.run_background(
                self._store.verify_and_quarantine, name, until=partial_deadline(request.deadline, WAIT_SHARE)
            )
        else:
            verdict = await self._threads.write(self._store.verify_and_quarantine, name)
        if verdict == "missing":
            self._store.record_missing_chunk(name)
        if verdict == "bad" and self._store.health.errors > errors:  # the replica was not in the quarantine before
            _log.warning("corruption_found", chunk=name[1].hex(), space=name[0])
        if verdict != "good":
            _log.warning(
                "replica_reported", chunk=name[1].hex(), space=name[0], verdict=verdict, peer=request.peer.name
            )
        return _encode(messages.ReportResponse(verdict))

    async def _handle_verify(self, request: Request) -> bytes:
        body = decode_request(request, messages.VerifyRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        return _encode(messages.Verdicts(tuple(await self._verifier.verify(chunk_names(request, body.ids)))))

    async def _handle_inspect(self, request: Request) -> bytes:
        body = decode_request(request, messages.VerifyRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        names = chunk_names(request, body.ids)
        verdicts = await self._verifier.verify(names)
        for name, verdict in zip(names, verdicts, strict=False):
            if verdict == "missing":
                self._store.record_missing_chunk(name)
        return _encode(
            await self._threads.read(lambda: [*map(self._store.locate_replica, names, verdicts, strict=False)])
        )

    async def _handle_read_report(self, request: Request) -> bytes:
        body = decode_request(request, messages.ReadReport)
        check_disk_id(self._node, self._store, body.disk_id)
        self._verifier.queue_recently_read_chunks(chunk_names(request, body.ids))
        self._verifier.queue_spot_checks(chunk_names(request, body.spot_checks))
        return b""

    async def _handle_under_replicated_report(self, request: Request) -> bytes:
        body = decode_request(request, messages.ReportUnderReplicatedRequest)
        self._under_replicated.add(body.ids, dropped=body.dropped)
        self._under_replicated_flag.record_change()
        return b""

    async def _handle_next_under_replicated(self, request: Request) -> bytes:
        body = decode_request(request, messages.NextUnderReplicatedRequest)
        self._is_unscanned &= body.scanned_boot != self._store.seen.boot
        page = self._under_replicated.next_page(body.done, body.counted)
        self._under_replicated_flag.record_change()
        return _encode(messages.ChunkPage(*page))

    async def _handle_current_revision(self, request: Request) -> bytes:
        body = decode_request(request, messages.CurrentRevisionRequest)
        self._store.seen.set_current_revision(space_of(request), body.boot, body.revision)
        return b""

    async def _handle_set_capacity(self, request: Request) -> bytes:
        body = decode_request(request, messages.CapacityRequest)
        check_disk_id(self._node, self._store, body.disk_id)
        try:
            await self._threads.write(self._store.capacity.set, body.bytes_max)
        except OSError as error:
            raise self._store.health.classify_error(error, "saving the disk's capacity limit") from error
        return b""

    async def _handle_status(self, request: Request) -> bytes:
        return self._encode_status(self._record_poll(request), await self._threads.read(self._read_disk_space))

    def _handle_status_nowait(self, request: Request, reply: Reply) -> None:
        """Respond to a status poll with the result of the last check of the disk, or raise WouldBlock.

        That result is used if it is recent and no write has started since. It is also used while the drive is stalled,
        because a thread might not return, and clients do not wait for a daemon that seems to be down.
        """
        if self._space is None or self._store.health.state != "ok":
            raise trio.WouldBlock
        read_at, space = self._space
        outdated_at = max(self._threads.write_began_at + DISK_CHECK_INTERVAL_S, time.monotonic() - 2.25 * TICK_S)
        is_current = is_idle() and space[0] == "ok" and read_at > outdated_at
        if not (is_current or STALLED_S_MIN <= self._threads.client_wait_s <= DRIVE_WAIT_S):
            raise trio.WouldBlock
        reply.ok(self._encode_status(self._record_poll(request), space))

    def _record_poll(self, request: Request) -> messages.PollerReport:
        body = decode_request(request, messages.StatusRequest)
        return self._pollers.record_poll(request.peer, trio.current_time(), body.workers, is_last=body.is_last)

    def _read_disk_space(self) -> _DiskSpaceStatus:
        """Read the disk's state, its total and free bytes, and whether it is nearly full. Blocks; call it in a
        thread."""
        return *self._store.state(), self._store.is_nearly_full()

    def _encode_status(self, pollers: messages.PollerReport, space: _DiskSpaceStatus) -> bytes:
        store, (state, reason, total, free, is_nearly_full) = self._store, space
        if (waited_s := self._threads.client_wait_s) > DRIVE_WAIT_S and state == "ok":
            state, reason = (
                "read_only",
                f"its drive is frozen or hangs: an I/O operation has been waiting for {waited_s:.0f} s",
            )
        loading = self._store.is_loading  # read before the chunk counts, which are complete only once loading has ended
        bad, capacity, scrub = self._store.quarantined_chunks(), self._store.capacity, self._verifier.scrub
        return _encode(
            messages.NodeStatus(
                name=self._node.name,
                disk_id=self._store.disk_id,
                boot=self._store.seen.boot,
                state=state,
                reason=reason,
                bytes_total=total,
                bytes_free=free,
                chunks=self._store.count,
                transfers=self._transfers.count,
                bad=tuple(messages.CorruptReplica(*name) for name in bad[:QUARANTINED_SHOWN_MAX]),
                bad_count=len(bad),
                missing=tuple(messages.CorruptReplica(*name) for name in self._store.missing_chunks()),
                nearly_full=is_nearly_full,
                scrubbed_ms=0 if scrub is None else scrub.done_ms,
                scrub_share=0.0 if scrub is None else scrub.progress,
                bad_bytes=self._store.quarantined_bytes,
                errors=self._store.health.errors,
                short=len(self._under_replicated),
                short_dropped=self._under_replicated.dropped,
                awaits_count=self._under_replicated.needs_replica_scan,
                volume=capacity.volume,
                volume_total=capacity.volume_space[0],
                volume_free=capacity.volume_space[1],
                capacity=capacity.bytes_max,
                pollers=pollers,
                verifier=self._verifier.status(),
                packs=store.compaction.usage(is_nearly_full=self._config.limits.is_disk_nearly_full(total, free)),
                loading=loading,
                is_traced=self._relay.has_messages(messages.TRACE_TOPIC, trio.current_time()),
                drive_s=store.syncs.typical_durations().drive_s,
                folder=b"" if state == "failed" else store.cached_folder,
                stalled_s=waited_s if waited_s >= STALLED_S_MIN else 0.0,
                is_unscanned=self._is_unscanned,
            )
        )

    async def _handle_worker_reports(self, request: Request) -> bytes:
        decode_request(request, messages.StatusRequest)
        return _encode(self._pollers.worker_reports(trio.current_time()))

    async def _handle_relay(self, request: Request) -> bytes:
        body = decode_request(request, messages.RelayRequest)
        return _encode(self._relay.exchange(body, request.peer.name, trio.current_time()))

    # ---- monitoring the disk

    async def _probe_drive(self) -> None:
        """Probe the drive periodically, to detect that it has failed, hangs or is frozen even while no client uses
        it."""
        while True:
            await sleep_while_idle(DRIVE_PROBE_INTERVAL_S)
            self._threads.client_calls.append(began := time.monotonic())
            try:
                await trio.to_thread.run_sync(self._store.probe, abandon_on_cancel=True)
            finally:
                self._threads.client_calls.remove(began)

    async def _watch_disk(self) -> None:
        """Periodically check that the disk is still mounted and writable, and raise DiskGone once it is missing.

        This polls because no event reports an unmount, or that a file system has shut down.
        """
        has_changed = False

        def check_still_mounted() -> bool:
            nonlocal has_changed
            if self._store.is_disk_gone():
                return False
            self._store.check_mount()
            has_changed = self._under_replicated_flag.has_folder_changed()
            self._space = time.monotonic(), self._read_disk_space()
            return True

        while await self._threads.read(check_still_mounted):
            if has_changed:
                self._under_replicated_flag.record_change(of_folder=True)
            if self._space is not None and self._space[1][0] == "ok":
                _, _, total, free, _ = self._space[1]
                self._upkeep.record_free_space_state(is_nearly_full=self._limits.is_disk_nearly_full(total, free))
            await sleep_until_next_poll(
                DISK_CHECK_INTERVAL_S,
                ticks=1 if time.monotonic() < self._threads.write_began_at + IDLE_CHECK_INTERVAL_S else 2,
            )
        raise DiskGone(
            f"the disk at {self._config.path(self._node.directory)} has disappeared; "
            "it was unmounted or its files were deleted"
        )


def _encode_results(results: list[bool]) -> bytes:
    return _encode(messages.ChunkResults(tuple(results)))
