"""The cluster under test for combined faults, with a record of which processes and links currently have a fault.

The cluster's timings are short enough that garbage collection, the orphan search, scrub and repair all run during a
test. Each process and each link has at most one fault at a time. A process that exits without an injected fault counts
as a violation, and is restarted.
"""

import math
import os
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Hashable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol, Self, Unpack

import msgspec
import trio

from api.core.data.nodes import Nodes
from api.operator.admin.action import connect_to_cluster
from chaos.combined.corruption import CorruptedReplica
from chaos.faults.harness import Harness, RunOptions, adjustable_clock_wrappers, running_harness
from chaos.harness.local_cluster import BACKUP_PASSWORD_ENV
from chaos.harness.network import ProxiedCluster
from chaos.harness.processes import ClusterProcesses
from chaos.load.load import FULL_MIX, PART_BYTES, UPLOAD_S_MAX
from chunkd.store.contents import Replica
from cluster.local.create import ClusterOptions
from cluster.ports import free_loopback_ports
from metaraft.protocol.client import MetaClient, Metadata
from trilith._client.settings import ConnectionSettings

CHUNKDS = 4
APIS = 2

FAULTY_PROCESSES_MAX = {"member": 1, "chunkd": 2, "api": 1, "steward": 1}
"""The maximum number of processes of each kind that may have a fault at the same time, so that the others can keep
serving."""

STEWARD_REST_S = 45.0
"""The minimum time between two faults of the only steward. After a fault, the steward waits up to ten seconds for its
lease, and then needs time to move replicas."""

ABSENT_AFTER_S = 40.0
"""The time after which the replicas of an unreachable chunk daemon are recreated elsewhere.

It is longer than a process needs to start on a slow machine. Otherwise each restart of a daemon would trigger the
repair of all its chunks, and a drain would never finish, because lost replicas have priority.
"""

TIMINGS = {
    "heartbeat_s": 0.2,
    "election_timeout_min_s": 1.5,
    "election_timeout_max_s": 3.0,
    "leader_fallback_s": 2.0,
    "connect_s": 3.0,
    "metadata_deadline_s": 15.0,
    "horizon_s": 8.0,
    "absent_after_s": ABSENT_AFTER_S,
    "renew_s": 2.0,
    "trash_s": 0.0,
    "compacted_pack_s": 0.0,
    "lifecycle_day_s": 2.0,
    "scrub_interval_s": 15.0,
    "chunk_scrub_s": 30.0,
    "upload_abandoned_s": 3 * UPLOAD_S_MAX,  # the metadata's clock (state time) may run at twice the real speed
}
"""The timing settings of the cluster under test.

With these values, a dozen processes on two busy cores keep a stable leader, garbage is deleted after a few seconds, and
the steward searches for orphaned and missing replicas twice a minute.
"""

EXIT_POLL_S = 0.2

RETRY_S = 1.0
RETRIES_MIN = 60
"""The minimum number of retries that must fit into an operator command's timeout. The pause between retries starts at
`RETRY_S` and doubles, but is capped so that this many retries fit."""


@dataclass(eq=False)
class InjectedFault:
    """An injected fault, with its start and end time on the same clock as the operation history."""

    kind: str
    what: str
    begin: float
    end: float | None = None


class WorkloadCluster(Protocol):
    """The interface that the workloads in this package need from a cluster. It is implemented by `ClusterUnderTest` and
    by the simulated cluster in `chaos.sim.whole`."""

    @property
    def seed(self) -> int: ...

    @property
    def directory(self) -> Path:
        """The cluster folder, which is passed to `trilith` commands."""

    @property
    def meta(self) -> Metadata: ...

    def access(self, *, operator: bool = False, api: int = 0) -> ConnectionSettings: ...

    def disks(self) -> list[Path]:
        """Return the folders of all chunk daemons."""

    def count(self, what: str) -> None: ...

    def record_violation(self, text: str) -> None: ...

    async def run_command(self, *arguments: str) -> tuple[int, bytes]: ...


@dataclass
class ClusterUnderTest:
    """The running cluster under test, with its client load and the faults injected so far."""

    harness: Harness[ProxiedCluster]
    meta: MetaClient
    nodes: Nodes
    faults: list[InjectedFault] = field(default_factory=list)
    corrupted_replicas: set[CorruptedReplica] = field(default_factory=set)
    disk_lock: trio.Lock = field(default_factory=trio.Lock)
    """The lock that a fault holds while it checks that destroying replicas is safe, and while it destroys them."""
    wipes_left: float = math.inf
    """The number of disks that may still be wiped. It is limited during a drain, because repairing lost replicas has
    priority over the drain."""
    overdue_commands: int = 0
    """The number of running operator commands that have used half of their timeout. No new fault starts while this
    number is above 0."""
    _busy: Counter[Hashable] = field(default_factory=Counter)
    _rests_until: dict[Hashable, float] = field(default_factory=dict)

    @classmethod
    @asynccontextmanager
    async def running(cls, folder: Path, target: str, **options: Unpack[RunOptions]) -> AsyncIterator[Self]:
        """Create and run a new cluster in `folder` for the duration of the context."""
        shape = ClusterOptions(transport="tcp", chunkds=CHUNKDS, apis=APIS)
        network = ProxiedCluster(folder, shape, options["seed"], chunkds=True, wrap=adjustable_clock_wrappers(folder))
        _configure_cluster(network)
        async with (
            running_harness(network, "run", target, large=True, mix=FULL_MIX, **options) as harness,
            connect_to_cluster(network.config) as (meta, nodes),
        ):
            yield cls(harness, meta, nodes)

    @property
    def roles(self) -> ProxiedCluster:
        """The cluster's processes and the network links between them."""
        return self.harness.cluster

    @property
    def daemon_names(self) -> list[str]:
        """The names of the chunk daemons."""
        return [node.name for node in self.roles.config.chunkd]

    def node_folder(self, name: str) -> Path:
        """Return the folder of the member or chunk daemon with this name."""
        return self.roles.folder / name

    # ---- the `WorkloadCluster` interface

    @property
    def seed(self) -> int:
        return self.harness.run.seed

    @property
    def directory(self) -> Path:
        return self.roles.folder

    def access(self, *, operator: bool = False, api: int = 0) -> ConnectionSettings:
        return self.roles.access(operator=operator, api=api)

    def disks(self) -> list[Path]:
        return [*map(self.node_folder, self.daemon_names)]

    def count(self, what: str) -> None:
        self.harness.run.increment_count(what)

    # ---- tracking which processes and links have a fault

    def select_fault_free_parts[T: Hashable](self, parts: Sequence[T]) -> list[T]:
        """Return the process names or links in `parts` that currently have no fault and are not reserved."""
        return [part for part in parts if not self._busy[part]]

    def processes_eligible_for_fault(self) -> list[str]:
        """Return the names of the processes into which a new fault may be injected now."""
        config = self.roles.config
        found: list[str] = []
        for kind, out_max in FAULTY_PROCESSES_MAX.items():
            names = [node.name for node in getattr(config, kind)]
            idle = self.select_fault_free_parts(names)
            if len(names) - len(idle) < out_max:
                found += idle
        return [name for name in found if trio.current_time() >= self._rests_until.get(name, 0)]

    @contextmanager
    def recording_fault(self, kind: str, description: str, parts: Sequence[Hashable]) -> Iterator[None]:
        """Record a fault of the given processes or links, which lasts until the context exits."""
        found = InjectedFault(kind, description, trio.current_time())
        self.faults.append(found)
        try:
            with self.shielding_from_faults(parts):
                yield
        finally:
            found.end = trio.current_time()
            self.harness.say(f"{kind}: {description}, {found.end - found.begin:.1f} s")

    @contextmanager
    def shielding_from_faults(self, parts: Sequence[Hashable]) -> Iterator[None]:
        """Prevent new faults on the given processes or links until the context exits."""
        self._busy.update(parts)
        try:
            yield
        finally:
            self._busy.subtract(parts)
            stewards = {node.name for node in self.roles.config.steward}
            self._rests_until |= dict.fromkeys(stewards.intersection(parts), trio.current_time() + STEWARD_REST_S)

    def record_violation(self, text: str) -> None:
        """Record that the cluster broke a guarantee."""
        self.harness.record_violation(text)

    async def restart_crashed_processes(self) -> None:
        """Restart each process that exits without an injected fault, and record that exit as a violation. Runs until
        cancelled."""
        while True:
            for name in self.select_fault_free_parts(list(self.roles.processes)):
                code = self.roles.processes[name].poll()
                if code is not None:
                    self.record_violation(f"{name} exited unexpectedly with code {code}; see its log")
                    with self.recording_fault("restart", name, [name]):
                        await self.harness.restart(name)
            await trio.sleep(EXIT_POLL_S)

    async def run_command(self, *arguments: str) -> tuple[int, bytes]:
        """Run `trilith` with these arguments, and return its exit code and its combined output."""
        line = [sys.executable, "-P", "-m", "api.cli.main", *arguments]
        variables = os.environ | BACKUP_PASSWORD_ENV
        done = await trio.run_process(line, capture_stdout=True, capture_stderr=True, check=False, env=variables)
        return done.returncode, done.stdout + done.stderr

    async def retry_disk_command(self, *arguments: str, within_s: float, done_if: bytes | None = None) -> bool:
        """Retry `trilith disk ...` until it succeeds or its output contains `done_if`, and return whether it did.

        Records a violation on timeout. No new fault starts in the second half of the timeout, because continuous faults
        could keep any work from finishing.
        """
        output, pause_s = b"", RETRY_S
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.relative_deadline = within_s
            nursery.start_soon(self._suspend_faults, within_s / 2)
            while True:
                code, output = await self.run_command("disk", *arguments, "--dir", str(self.roles.folder))
                if code == 0 or (done_if is not None and done_if in output):
                    nursery.cancel_scope.cancel()
                    return True
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, max(RETRY_S, within_s / RETRIES_MIN))
        self.record_violation(
            f"`trilith disk {' '.join(arguments)}` kept failing for {within_s:.0f} s: {output.decode()}"
        )
        return False

    async def _suspend_faults(self, after_s: float) -> None:
        await trio.sleep(after_s)
        self.harness.say("suspending new faults until the pending `trilith disk` command succeeds")
        self.harness.run.increment_count("suspensions")
        self.overdue_commands += 1
        try:
            await trio.sleep_forever()
        finally:
            self.overdue_commands -= 1

    def undetected_corrupt_replicas(self) -> list[Replica]:
        """Return the replicas that were corrupted and that their daemons have not detected yet."""
        self.corrupted_replicas = {damage for damage in self.corrupted_replicas if damage.is_corruption_undetected()}
        return [damage.replica for damage in self.corrupted_replicas]


async def wait_for_condition(condition: Callable[[], bool], seconds: float) -> bool:
    """Wait up to `seconds` for a condition to become true, and return whether it is true."""
    with trio.move_on_after(seconds):
        while not condition():  # noqa: ASYNC110 - the condition depends on other processes
            await trio.sleep(0.05)
    return condition()


def _configure_cluster(roles: ClusterProcesses) -> None:
    """Configure short timings and a small minimum part size, and give each API process its own ports."""
    config = roles.config
    ports = iter(free_loopback_ports(2 * APIS))
    apis = tuple(
        msgspec.structs.replace(
            api, object_listen=f"127.0.0.1:{next(ports)}", operator_listen=f"127.0.0.1:{next(ports)}"
        )
        for api in config.api
    )
    roles.configure(
        msgspec.structs.replace(
            config,
            api=apis,
            limits=msgspec.structs.replace(config.limits, part_bytes_min=PART_BYTES),
            timings=msgspec.structs.replace(config.timings, **TIMINGS),
        )
    )
