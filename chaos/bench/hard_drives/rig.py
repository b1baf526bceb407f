"""Runs one store on its own emulated drives, and measures the work that requests cause on these drives."""

import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import trio

from chaos.bench.hard_drives.drives import Drive, DriveWork, emulated_drive
from chaos.bench.minio.stores import BUCKET, is_server_ready, running_server_process
from chaos.bench.throughput import TargetBucket, measure_duration_s, send_expecting_success
from chaos.harness.http_client import Connection, ConnectionFailed
from chaos.harness.memory_groups import MemoryGroup, memory_group
from cluster.errors import Unavailable
from cluster.ports import free_loopback_ports
from trilith._client.settings import ConnectionSettings

type Action[T] = Callable[[Connection, T], Awaitable[object]]
"""One operation on an item, such as a key. It raises RuntimeError or ConnectionFailed if it fails."""

_START_S = 300
_REQUEST_S = 120
_PAUSE_AFTER_ERROR_S = 0.5


@dataclass(frozen=True)
class Setup:
    """The conditions of one table. `keys` is the number of objects that HEAD, DELETE and listings work on."""

    emulator: Path
    drives: int
    file_system: str
    seconds: float
    keys: int


@dataclass
class Outcome:
    """The result of repeating an operation. `operations` and `slowest_s` cover only the successful operations."""

    operations: int = 0
    took_s: float = 0
    slowest_s: float = 0
    errors: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Cost:
    """The result of one row for one store. `work` is the total of all operations and all drives."""

    outcome: Outcome
    work: DriveWork

    @property
    def busy_ms(self) -> float | None:
        """The drives' busy time per operation."""
        return self.per_operation(1000 * self.work.busy_s)

    def per_operation(self, total: float) -> float | None:
        """Divide `total` by the number of successful operations. Returns None if none has succeeded."""
        return total / self.outcome.operations if self.outcome.operations else None


class Rig:
    """A store with its drives and its cgroup. `program` is the command line before the word `server`."""

    def __init__(
        self, program: Sequence[str], folder: Path, setup: Setup, drives: Sequence[Drive], group: MemoryGroup
    ) -> None:
        self.program, self.folder, self.setup, self.drives, self.group = program, folder, setup, drives, group
        port, self._console_port = free_loopback_ports(2)
        access = ConnectionSettings(f"http://127.0.0.1:{port}", "benchmark", secrets.token_hex(16))
        self.target = TargetBucket(access, BUCKET, s3=True, timeout_s=_REQUEST_S)
        self._server = ExitStack()

    async def start(self, method: str = "HEAD", timeout_s: float = _START_S) -> None:
        """Start the server, and wait until `method` succeeds on the bucket. Raises Unavailable if it does not."""
        access, connection = self.target.access, self.target.new_connection()
        arguments = [f"--console-address=127.0.0.1:{self._console_port}", *(str(one.folder) for one in self.drives)]
        program = [*self.group.command_prefix, *self.program]
        process = self._server.enter_context(running_server_process(self.folder, access, arguments, program))
        with trio.move_on_after(timeout_s):
            while True:
                await trio.sleep(0.1)
                if is_server_ready(self.folder, access, [process]):
                    with suppress(RuntimeError, ConnectionFailed):
                        await send_expecting_success(connection, method, f"/{BUCKET}")
                        return
        raise Unavailable("BenchmarkFailed", f"a server did not start within {timeout_s} s")

    def stop(self) -> None:
        """Stop the server, if it runs."""
        self.target.close()
        with self.without_delays():
            self._server.close()
            self.group.kill_processes()

    def stop_and_remount(self) -> None:
        """Stop the server, and remount the drives, which empties all caches of their file systems."""
        self.stop()
        with self.without_delays():
            for drive in self.drives:
                drive.unmount()
                drive.mount()

    @contextmanager
    def without_delays(self) -> Iterator[None]:
        """Let the drives work at full speed, to prepare a measurement. Cannot be nested."""
        for drive in self.drives:
            drive.set_delays(False)
        yield
        for drive in self.drives:
            drive.sync()
            drive.set_delays(True)

    def evict_caches(self) -> None:
        """Evict the running store's files from the kernel's caches, as happens with much more data than memory."""
        with self.without_delays():
            for drive in self.drives:
                drive.sync()
            self.group.evict_caches()
            for drive in self.drives:
                drive.evict_buffers()

    def work(self) -> DriveWork:
        """Return all work of the drives so far."""
        return DriveWork.total(drive.work() for drive in self.drives)

    async def measure[T](self, action: Action[T], items: Iterable[T], clients: int = 1, seconds: float = 0) -> Cost:
        """Measure `repeat`. The drives' work includes the writeback of the dirty pages that the operations leave."""
        before = self.work()
        outcome = await self.repeat(action, items, clients, seconds or self.setup.seconds)
        for drive in self.drives:
            drive.sync()
        return Cost(outcome, self.work() - before)

    async def repeat[T](
        self, action: Action[T], items: Iterable[T], clients: int, seconds: float, pause_s: float = 0
    ) -> Outcome:
        """Call `action` for each item, until `seconds` have passed. No operation is cancelled or retried."""
        left, outcome, began = iter(items), Outcome(), trio.current_time()

        async def run_client(connection: Connection) -> None:
            for item in left:
                try:
                    took_s = await measure_duration_s(action(connection, item))
                    outcome.operations += 1
                    outcome.slowest_s = max(outcome.slowest_s, took_s)
                except* (RuntimeError, ConnectionFailed) as failures:
                    outcome.errors.append(str(failures.exceptions[0]))
                    await trio.sleep(_PAUSE_AFTER_ERROR_S)
                await trio.sleep(pause_s)
                if trio.current_time() > began + seconds:
                    break
            connection.close_nowait()

        async with trio.open_nursery() as nursery:
            for _ in range(clients):
                nursery.start_soon(run_client, self.target.new_connection())
        outcome.took_s = trio.current_time() - began
        return outcome


@asynccontextmanager
async def running_rig(program: Sequence[str], folder: Path, setup: Setup) -> AsyncIterator[Rig]:
    """Start a store with an empty bucket on new drives below `folder`.

    Raises Refused if the drives or the cgroup cannot be created, and Unavailable if the store does not start.
    """
    with ExitStack() as undo:
        group = undo.enter_context(memory_group(folder.name))
        drives = [
            undo.enter_context(emulated_drive(setup.emulator, folder / f"drive-{number}", setup.file_system))
            for number in range(1, setup.drives + 1)
        ]
        rig = Rig(program, folder, setup, drives, group)
        undo.callback(rig.stop)
        with rig.without_delays():
            await rig.start("PUT")
        yield rig
