"""The cluster that gets all kinds of faults at the same time, and which of its parts have one at the moment.

Its timings are so short that garbage collection, the search for orphans, scrub and repair all run during a test. A
process has one fault at a time, and so has a link. One that ends without a fault is a violation, and is restarted.
"""

import math
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Hashable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol, Self, Unpack

import msgspec
import trio

from api.client.endpoint import Access
from api.core.data.nodes import Nodes
from api.operator.admin.action import connected
from chaos.combined.corruption import Damage
from chaos.faults.harness import Harness, RunOptions, clock_commands, running
from chaos.harness.network import Network
from chaos.harness.processes import Roles
from chaos.load.load import FULL_MIX, PART_BYTES, UPLOAD_S_MAX
from chunkd.store.contents import Replica
from cluster.local.create import Shape
from cluster.ports import free_ports
from metaraft.protocol.client import MetaClient, Metadata

CHUNKDS = 4
APIS = 2

OUT_MAX = {"member": 1, "chunkd": 2, "api": 1, "steward": 1}
"""How many processes of a kind may have a fault at the same time: the others can still serve."""

STEWARD_REST_S = 45.0
"""Time between two faults of the only steward: it waits up to ten seconds for its lease, and then moves replicas."""

ABSENT_AFTER_S = 40.0
"""Chosen: longer than a process needs to start on a slow machine. Else each restart of a daemon costs the repair of all
its chunks, and a drain never ends, because lost replicas are made first."""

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
    "upload_abandoned_s": 3 * UPLOAD_S_MAX,  # state time may pass at twice the real speed
}
"""Chosen: a dozen processes on two busy cores keep a leader; garbage is deleted after some seconds, and orphans and
missing replicas are searched for twice a minute."""

WATCH_S = 0.2

RETRY_S = 1.0
RETRIES_MIN = 60
"""The first pause after a command has failed. It doubles, until this many fit into the command's time."""


@dataclass(eq=False)
class Fault:
    """A fault that was injected, with its begin and end on the clock of the history."""

    kind: str
    what: str
    begin: float
    end: float | None = None


class ClientSite(Protocol):
    """What the clients of this package need of a cluster: a `Site`, or a simulated one (`chaos.sim.whole`)."""

    @property
    def seed(self) -> int: ...

    @property
    def directory(self) -> Path:
        """The folder that commands are given."""

    @property
    def meta(self) -> Metadata: ...

    def access(self, *, operator: bool = False, api: int = 0) -> Access: ...

    def disks(self) -> list[Path]:
        """The folders of all chunk daemons."""

    def count(self, what: str) -> None: ...

    def violation(self, text: str) -> None: ...

    async def run_command(self, *arguments: str) -> tuple[int, bytes]: ...


@dataclass
class Site:
    """The running cluster, its load, and the faults so far."""

    harness: Harness[Network]
    meta: MetaClient
    nodes: Nodes
    faults: list[Fault] = field(default_factory=list)
    damaged: set[Damage] = field(default_factory=set)
    disk_lock: trio.Lock = field(default_factory=trio.Lock)
    """Held while replicas are destroyed, and until that was found to be safe."""
    wipes_left: float = math.inf
    """How many disks may still be emptied: few while one is drained, because lost replicas are restored first."""
    overdue: int = 0
    """Commands of the operator that have used half of their time. No fault begins while there is one."""
    _busy: Counter[Hashable] = field(default_factory=Counter)
    _rests_until: dict[Hashable, float] = field(default_factory=dict)

    @classmethod
    @asynccontextmanager
    async def running(cls, folder: Path, target: str, **options: Unpack[RunOptions]) -> AsyncIterator[Self]:
        """A new cluster in `folder`."""
        shape = Shape(transport="tcp", chunkds=CHUNKDS, apis=APIS)
        network = Network(folder, shape, options["seed"], chunkds=True, wrap=clock_commands(folder))
        _configure(network)
        async with (
            running(network, "run", target, large=True, mix=FULL_MIX, **options) as harness,
            connected(network.config) as (meta, nodes),
        ):
            yield cls(harness, meta, nodes)

    @property
    def roles(self) -> Network:
        """The processes and their links."""
        return self.harness.cluster

    @property
    def daemons(self) -> list[str]:
        """Names of the chunk daemons."""
        return [node.name for node in self.roles.config.chunkd]

    def folder(self, name: str) -> Path:
        """The folder of a member or chunk daemon."""
        return self.roles.folder / name

    # ---- for clients

    @property
    def seed(self) -> int:
        return self.harness.run.seed

    @property
    def directory(self) -> Path:
        return self.roles.folder

    def access(self, *, operator: bool = False, api: int = 0) -> Access:
        return self.roles.access(operator=operator, api=api)

    def disks(self) -> list[Path]:
        return [*map(self.folder, self.daemons)]

    def count(self, what: str) -> None:
        self.harness.run.count(what)

    # ---- parts without a fault

    def idle[T: Hashable](self, parts: Sequence[T]) -> list[T]:
        """Those of the parts (names of processes, links) that have no fault."""
        return [part for part in parts if not self._busy[part]]

    def victims(self) -> list[str]:
        """The processes that may have a fault now."""
        config = self.roles.config
        found: list[str] = []
        for kind, out_max in OUT_MAX.items():
            names = [node.name for node in getattr(config, kind)]
            idle = self.idle(names)
            if len(names) - len(idle) < out_max:
                found += idle
        return [name for name in found if trio.current_time() >= self._rests_until.get(name, 0)]

    @contextmanager
    def fault(self, kind: str, what: str, parts: Sequence[Hashable]) -> Iterator[None]:
        """Record a fault of these parts, which lasts as long as the context."""
        found = Fault(kind, what, trio.current_time())
        self.faults.append(found)
        try:
            with self.reserved(parts):
                yield
        finally:
            found.end = trio.current_time()
            self.harness.say(f"{kind}: {what}, {found.end - found.begin:.1f} s")

    @contextmanager
    def reserved(self, parts: Sequence[Hashable]) -> Iterator[None]:
        """Let no other fault of these parts begin while the context is open."""
        self._busy.update(parts)
        try:
            yield
        finally:
            self._busy.subtract(parts)
            stewards = {node.name for node in self.roles.config.steward}
            self._rests_until |= dict.fromkeys(stewards.intersection(parts), trio.current_time() + STEWARD_REST_S)

    def violation(self, text: str) -> None:
        """Record that the cluster broke a guarantee."""
        self.harness.violation(text)

    async def watch(self) -> None:
        """Restart processes that end without a fault until cancelled; each is a violation."""
        while True:
            for name in self.idle(list(self.roles.processes)):
                code = self.roles.processes[name].poll()
                if code is not None:
                    self.violation(f"{name} ended by itself with {code}, see its log")
                    with self.fault("restart", name, [name]):
                        await self.harness.restart(name)
            await trio.sleep(WATCH_S)

    async def run_command(self, *arguments: str) -> tuple[int, bytes]:
        """Run `trilith ...`. Returns its exit code and output."""
        line = [sys.executable, "-P", "-m", "api.cli.main", *arguments]
        done = await trio.run_process(line, capture_stdout=True, capture_stderr=True, check=False)
        return done.returncode, done.stdout + done.stderr

    async def repeat_node_command(self, *arguments: str, within_s: float, done_if: bytes | None = None) -> bool:
        """Repeat `trilith node ...` until it succeeds, or prints `done_if`. A timeout is a violation.

        Faults that never cease can keep any work from ending, so none begins in the second half of the time.
        """
        output, pause_s = b"", RETRY_S
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.relative_deadline = within_s
            nursery.start_soon(self._suspend_faults, within_s / 2)
            while True:
                code, output = await self.run_command("node", *arguments, "--dir", str(self.roles.folder))
                if code == 0 or (done_if is not None and done_if in output):
                    nursery.cancel_scope.cancel()
                    return True
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, max(RETRY_S, within_s / RETRIES_MIN))
        self.violation(f"`trilith node {' '.join(arguments)}` failed for {within_s:.0f} s: {output.decode()}")
        return False

    async def _suspend_faults(self, after_s: float) -> None:
        await trio.sleep(after_s)
        self.harness.say("no further faults until a command has succeeded")
        self.harness.run.count("suspensions")
        self.overdue += 1
        try:
            await trio.sleep_forever()
        finally:
            self.overdue -= 1

    def unrepaired(self) -> list[Replica]:
        """The replicas that are still corrupt."""
        self.damaged = {damage for damage in self.damaged if damage.is_unnoticed()}
        return [damage.replica for damage in self.damaged]


async def poll(condition: Callable[[], bool], seconds: float) -> bool:
    """Wait until a condition is true, or this many seconds. Returns whether it is."""
    with trio.move_on_after(seconds):
        while not condition():  # noqa: ASYNC110 - other processes and files change it
            await trio.sleep(0.05)
    return condition()


def _configure(roles: Roles) -> None:
    """Set short timings and small parts, and give each API its own ports."""
    config = roles.config
    ports = iter(free_ports(2 * APIS))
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
