"""The client of a simulated chunk daemon, with the same interface and errors as the real client.

A message arrives after a delay, even if its sender has timed out or crashed by then, and some messages arrive twice. A
message is lost if the daemon stops or restarts before it arrives.
"""

from collections.abc import AsyncIterator, Buffer, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial

import msgspec
import trio

from api.core.data.nodes import Nodes
from chaos.sim.chunks.daemon import Daemon
from chaos.sim.chunks.world import Process, World
from chunkd.protocol.client import ChunkClient
from chunkd.protocol.messages import NodeStatus, RelayPage, RelayRequest, Verdict
from cluster.config import ChunkdConfig, parse_address
from cluster.errors import Corrupt, TrilithError, Unavailable
from cluster.identity import NodeIdentity
from metaraft.protocol.client import Metadata

_POLL_S = 0.5


class SimulatedClient(ChunkClient):
    """The simulated connection from one process to one chunk daemon."""

    def __init__(self, world: World, process: Process, daemon: Daemon, node: ChunkdConfig) -> None:
        self.name = node.name  # no super().__init__(): the real client is only inherited for its type
        self.disk_id = bytes.fromhex(node.disk_id)
        self.zone = node.zone
        self.weight = node.weight
        self.address = parse_address(node.listen)
        self.on_this_host = False
        self._world = world
        self._process = process
        self._daemon = daemon
        self._node_config = node

    @classmethod
    def connect_to_all_daemons(
        cls, world: World, process: Process, daemons: dict[str, Daemon], meta: Metadata
    ) -> Nodes:
        """Connect a process to all chunk daemons, including the daemons that are added later."""

        def client(node: ChunkdConfig, *_: object) -> ChunkClient:
            return cls(world, process, daemons[node.name], node)

        me = NodeIdentity(world.config.cluster_id, process.name)
        return Nodes([client(node) for node in world.config.chunkd], meta, world.config, me, client)

    def for_disk(self, disk_id: bytes) -> SimulatedClient:
        node = msgspec.structs.replace(self._node_config, disk_id=disk_id.hex())
        return SimulatedClient(self._world, self._process, self._daemon, node)

    @property
    def connections(self) -> int:  # type: ignore[override]  # a plain attribute in the real client
        return self._daemon.starts + self._process.disconnect_count(self.name)

    @property
    def connected(self) -> bool:  # type: ignore[override]  # a plain attribute in the real client
        return self._daemon.running and self._process.can_reach_daemon(self.name)

    async def wait_connected(self) -> None:
        while not self.connected:
            await self._world.clock.sleep(_POLL_S)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await trio.sleep_forever()

    # ---- calls

    async def put(
        self,
        chunk_id: bytes,
        hashes: bytes,
        data: Buffer,
        *,
        seen: int,
        deadline: float,
        trace_id: str = "",
        space: int = 1,
        file: int | None = None,
        file_offset: int = 0,
        tail: bytes = b"",
        cached: bool = True,
        fingerprints: bytes = b"",
        background: bool = False,
        uploads: int = 0,
    ) -> None:
        stripes = self._world.stripes
        assert stripes is None or bytes(data) + tail == stripes.data[chunk_id], (
            "the data of the fragment does not match its id"
        )
        store = self._daemon.copy if self._process.name.startswith("steward") else self._daemon.put
        await self._deliver_message(partial(store, chunk_id, seen, self.disk_id), deadline)

    def maybe_put_nowait(self, *_arguments: object, **_options: object) -> None:
        return None  # simulated chunks represent large ones, so the fast path for small chunks is off

    @asynccontextmanager
    async def get(  # type: ignore[override] # callers only iterate over the pieces
        self, chunk_id: bytes, offset: int, length: int, *, deadline: float, background: bool = False
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        stripes = self._world.stripes
        if stripes is None:
            raise Corrupt(
                "ChunkCorrupt",
                "simulated corruption: a replica is only read when it is corrupt, and its single block is bad",
            )
        await self._deliver_message(partial(self._daemon.read, chunk_id), deadline)
        self._world.counts["fragments read by the steward"] += 1
        yield single_piece_stream(stripes.data[chunk_id][offset : offset + length])

    async def has_chunks(
        self, ids: Sequence[bytes], *, deadline: float, trace_id: str = "", space: int = 1
    ) -> list[bool]:
        return await self._deliver_message(partial(self._daemon.have, ids, self.disk_id), deadline)

    async def undelete(self, ids: Sequence[bytes], *, deadline: float, space: int = 1) -> list[bool]:
        # A simulated disk keeps no deleted chunks in a trash folder.
        return await self.has_chunks(ids, deadline=deadline)

    async def renew(
        self, ids: Sequence[bytes], seen: int, *, deadline: float, trace_id: str = "", space: int = 1
    ) -> list[bool]:
        return await self._deliver_message(partial(self._daemon.renew, ids, seen, self.disk_id), deadline)

    async def delete(
        self, ids: Sequence[bytes], horizon: int, *, deadline: float, trace_id: str = "", space: int = 1
    ) -> list[bool]:
        message = partial(self._daemon.delete, ids, horizon, self.disk_id)
        return await self._deliver_message(message, deadline, duplicate_probability=0.1)

    async def relay(self, request: RelayRequest, *, deadline: float) -> RelayPage:
        raise Unavailable("NotConnected", "a simulated chunk daemon has no relay")

    async def send_current_revision(
        self, boot: bytes, revision: int, level: int = 0, *, deadline: float, trace_id: str = "", space: int = 1
    ) -> None:
        await self._deliver_message(partial(self._daemon.set_current_revision, boot, revision), deadline)

    async def list(
        self, after: bytes = b"", limit: int = 1000, *, deadline: float, trace_id: str = "", space: int = 1
    ) -> tuple[tuple[bytes, ...], bool]:
        return await self._deliver_message(partial(self._daemon.list_chunks, after, limit), deadline)

    async def report_corrupt_replica(
        self, chunk_id: bytes, *, deadline: float, trace_id: str = "", space: int = 1, background: bool = False
    ) -> Verdict:
        return await self._deliver_message(partial(self._daemon.verify_reported_replica, chunk_id), deadline)

    async def report_under_replicated(self, ids: Sequence[bytes], *, dropped: bool, deadline: float) -> None:
        await self._deliver_message(lambda: self._daemon.under_replicated.add(ids, dropped=dropped), deadline)

    async def next_under_replicated(
        self, done: Sequence[bytes] = (), *, dropped_before_scan: int = 0, scanned_boot: bytes = b"", deadline: float
    ) -> tuple[tuple[bytes, ...], bool]:
        return await self._deliver_message(
            lambda: self._daemon.under_replicated.next_page(done, dropped_before_scan), deadline
        )

    async def status(
        self, *, deadline: float, trace_id: str = "", workers: bytes = b"", is_last: bool = False
    ) -> NodeStatus:
        return await self._deliver_message(self._daemon.status, deadline)

    async def copy_from(
        self, chunk_id: bytes, source: ChunkClient, seen: int, *, deadline: float, trace_id: str = "", space: int = 1
    ) -> None:
        assert isinstance(source, SimulatedClient)
        await source._deliver_message(partial(source._daemon.read, chunk_id), deadline)
        await self._deliver_message(partial(self._daemon.copy, chunk_id, seen, self.disk_id), deadline)

    async def _copy_batch(
        self, ids: Sequence[bytes], source: ChunkClient, seen: int, deadline: float
    ) -> Sequence[TrilithError | None]:
        assert isinstance(source, SimulatedClient)
        errors = await source._deliver_message(partial(collect_errors_by_chunk, source._daemon.read, ids), deadline)
        read = [chunk_id for chunk_id in ids if chunk_id not in errors]
        store = partial(self._daemon.copy, seen=seen, disk_id=self.disk_id)
        errors |= await self._deliver_message(partial(collect_errors_by_chunk, store, read), deadline)
        return [errors.get(chunk_id) for chunk_id in ids]

    async def _deliver_message[T](
        self, message: Callable[[], T], deadline: float, duplicate_probability: float = 0.003
    ) -> T:
        """Deliver a message, and return the daemon's response.

        `duplicate_probability` is the probability that the message arrives a second time.
        """
        world, connection = self._world, self.connections
        if not self.connected:
            await trio.lowlevel.checkpoint()
            raise Unavailable("NotConnected", f"{self.name} is not connected")
        arrives = self._message_arrival_time()
        if world.should_inject_fault(duplicate_probability):
            self._schedule_message_delivery(arrives + world.random.random() * world.config.timings.horizon_s, message)
        try:
            await world.clock.sleep_until(min(arrives, deadline))
        except trio.Cancelled:
            if world.should_inject_fault(0.5):
                self._schedule_message_delivery(arrives, message)
            raise
        if arrives > deadline:
            self._schedule_message_delivery(arrives, message)
            raise Unavailable("DeadlineExceeded", f"{self.name} did not respond before the deadline")
        if connection != self.connections or not self.connected:
            raise Unavailable("ConnectionLost", f"the connection to {self.name} was lost")
        response = message()
        if world.should_inject_fault(0.05):
            await world.clock.sleep(world.random_message_delay())
            if connection != self.connections or world.should_inject_fault(0.1):
                raise Unavailable("ConnectionLost", f"the connection to {self.name} was lost")
        await self._process.wait_until_resumed()
        return response

    def _message_arrival_time(self) -> float:
        """Return the time at which a message that is sent now reaches the daemon."""
        return max(
            trio.current_time() + self._world.random_message_delay(),
            self._daemon.paused_until,
            self._process.paused_until,
        )

    def _schedule_message_delivery(self, at: float, message: Callable[[], object]) -> None:
        daemon, process = self._daemon, self._daemon.starts

        def arrive() -> None:
            if daemon.running and daemon.starts == process:
                message()

        self._world.deliver_message_later(at, arrive)


def single_piece_stream(data: bytes) -> AsyncIterator[bytes]:
    """Return an async iterator that yields `data` as its only item."""
    send, receive = trio.open_memory_channel[bytes](1)
    with send:
        send.send_nowait(data)
    return receive


def collect_errors_by_chunk(call: Callable[[bytes], None], ids: Sequence[bytes]) -> dict[bytes, TrilithError]:
    """Call `call` for each chunk of a batch, and return the errors by chunk id."""
    errors = {}
    for chunk_id in ids:
        try:
            call(chunk_id)
        except TrilithError as error:
            errors[chunk_id] = error
    return errors
