"""The machine of a simulated member: disk, clock and database rows, which outlive its processes, and its crashes."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from chaos.sim.cluster.database import (
    CLUSTER_ID,
    MEMBER,
    NAME_BYTES,
    Database,
    Rows,
    Snapshot,
    create_database_file,
    database_of,
)
from chaos.sim.cluster.disk import MemoryDisk
from chaos.sim.cluster.environment import Environment, incarnation_of
from chaos.sim.cluster.host import HostedProcess, Machine
from chaos.sim.oracle.invariants import Violation
from chaos.sim.oracle.journal_model import WatchedJournal
from cluster.errors import Corrupt, Unavailable
from metaraft.journal.journal import Journal
from metaraft.raft.core import Core
from metaraft.server.step import MemberLogic
from metaraft.snapshot.install import finish
from metaraft.state import machine

SECTOR_BYTES = 512

SYNC_CALLS = (1, 2, 2, 3, 5)
"""The disk call at which a process dies during a sync: most syncs make two, a write and an fdatasync."""

RESTART_S = 0.5
"""Mean time until a process that died is started again (a supervisor waits 0.2 s, then longer)."""


JOURNAL = MEMBER / "journal"


class Crash(Exception):
    """The simulated process dies at this point."""


class MemberProcess(HostedProcess, ABC):
    """The state that a process recovers from its machine at a start. `chaos.sim.cluster.process` adds the loops."""

    member: "Member[Any]"

    def __init__(self, member: "Member[Any]", pid: int) -> None:
        super().__init__(member, pid, member.cluster.network)
        cluster, world = member.cluster, member.world
        self.cluster, self.slot = cluster, member.slot
        self.journal = WatchedJournal.open(
            JOURNAL,
            cluster_id=CLUSTER_ID,
            slot=member.slot,
            incarnation=member.incarnation,
            limits=cluster.limits,
            disk=member.disk,
            skim=True,
        )
        if member.flipped_bit is not None:
            self.journal.verify_from(0)  # a real member finds damage among its applied entries only when it reads them
        self.journal.begin(cluster.checker.twins[member.slot], cluster.checker)
        cluster.checker.opened(member.slot, self.journal)
        finish(MEMBER, self.journal, member.disk)
        if (database := database_of(member.disk)) != member.database:
            member.install_snapshot(database)
        self.database = Database(member.rows, cluster.limits)
        self.core = Core(
            slot=member.slot,
            incarnation=member.incarnation,
            membership=machine.membership(member.rows) or cluster.membership,
            journal=self.journal,
            applied=self.database.applied,
            now=world.now,
            random=Random(world.random.getrandbits(64)),
            timings=cluster.timings,
            limits=cluster.limits,
        )
        self.logic = MemberLogic(self.core, self.journal, self.database, cluster.limits, None, cluster.second_batch_min)
        self.syncing = False

    @abstractmethod
    def begin(self) -> None:
        """Connect to the other members, and start the loops."""


class Member[P: MemberProcess](Machine[P]):
    """The machine of one member, and the faults that are scheduled for it."""

    def __init__(self, cluster: Environment, slot: int, new_process: Callable[["Member[P]", int], P]) -> None:
        super().__init__(cluster.world, slot)
        self.cluster = cluster
        self._new_process = new_process
        self.incarnation = incarnation_of(slot)
        self.disk = MemoryDisk()
        self.rows: Rows = Database.create()
        self.database = bytes(NAME_BYTES).hex()
        """Name of the snapshot that the rows came from; zeros: they were created here."""
        self.snapshots: dict[str, Snapshot] = {}
        """The snapshots on the disk, by name."""
        self.crash_after: int | None = None
        """The process dies at this crash point, counted from now."""
        self.sync_crash_after: int | None = None
        """The process dies at this disk call of its next sync."""
        self.power_fails = False
        """Whether such a crash is a power cut of the machine."""
        self.power_fails_next = False
        """Whether the power also fails in the first sync of the process after the one that dies in its sync."""
        self.sync_s = 0.001
        self.wall_offset_ms = 0
        self.fsyncs_fail = self.full = False
        self.flipped_bit: tuple[Path, int] | None = None
        """A corrupted file, and which bit of it is wrong."""
        Journal.create(JOURNAL, cluster_id=CLUSTER_ID, slot=slot, incarnation=self.incarnation, disk=self.disk)
        create_database_file(self.disk, self.database)

    @property
    def wall_ms(self) -> int:
        """This machine's wall clock."""
        return self.world.wall_ms + self.wall_offset_ms

    def start(self) -> None:
        """Start a process on what the disk kept, unless one runs. Raises Violation if it should start and does not, or
        the other way round."""
        if self.process is not None:
            return
        self.last_pid += 1
        self.disk.on_call = self._on_disk_call
        try:
            process = self._new_process(self, self.last_pid)
        except Crash:
            self.crash()
        except (OSError, Unavailable) as error:  # Unavailable: a full disk, on which a later start may succeed
            self.fail(error)
        except Corrupt as error:
            if self.flipped_bit is None:
                raise Violation("durability", f"{self.name} cannot start after a crash: {error}") from error
            self.cluster.count("corruption found at a start")
            self.fail(error)
        else:
            if self.flipped_bit is not None:
                raise Violation("durability", f"{self.name} starts although bit {self.flipped_bit[1]} is flipped")
            self.process = process
            process.begin()

    def install_snapshot(self, name: str) -> None:
        """Replace the database rows by those of a snapshot."""
        snapshot = self.snapshots[name]
        self.database, self.rows = name, Rows.of(snapshot.rows)
        self.cluster.count("snapshots installed")
        self.cluster.checker.applied(self.slot, snapshot.info.index, snapshot.rows.set_hash)

    def restart(self, process: P) -> None:
        """The process has marked a snapshot for installation and exited; its supervisor starts the next one at once."""
        if self.process is process:
            self.end(power_cut=False)
            self.world.at(0.0, self.start)

    def repair(self) -> None:
        """Correct a flipped bit, and start the process if none runs."""
        if self.flipped_bit is not None:
            self.disk.flip_bit(*self.flipped_bit)
            self.flipped_bit = None
        self.start()

    def crash(self) -> None:
        """The process dies at the crash point chosen for it, and is started again later."""
        self._stop()
        self.world.at(self.world.random_delay(RESTART_S), self._start_again)

    def _start_again(self) -> None:
        self.start()
        if self.power_fails_next and self.process is not None:
            self.power_fails_next = False
            self.sync_crash_after, self.power_fails = 1, True

    def end(self, *, power_cut: bool) -> None:
        """Kill the process, or cut the power of the machine."""
        self.power_fails = power_cut
        self._stop()

    def fail(self, error: Exception) -> None:
        """The process exits because of a disk error."""
        self.cluster.count("processes ended by their disk")
        self.world.trace(self.name, "exits: {}", error)
        self.power_fails = False
        self._stop()

    def _stop(self) -> None:
        process, self.process = self.process, None
        self.crash_after, self.sync_crash_after, self.paused = None, None, False
        random = self.world.random
        if process is not None and process.syncing:
            # a sync takes time: a process that dies during one has made some of its disk calls
            self.crash_after = random.choice(SYNC_CALLS)
            with contextlib.suppress(Crash, OSError):
                process.journal.sync()
            self.crash_after = None
        self.disk.on_call = lambda name: None
        if process is not None:
            lost = process.database.end(random, power_cut=self.power_fails)
            self.world.trace(self.name, "dies{}, {} transactions lost", " by a power cut" * self.power_fails, lost)
            process.disconnect(power_cut=self.power_fails)
        else:
            self.rows.undo(self.rows.changes)
            self.rows.changes = []
        if self.power_fails:
            self.disk.tear(SECTOR_BYTES)
            keeps, tears = random.choice((0.0, 0.5, 0.9, 1.0)), random.choice((0.1, 0.5))
            names = [at for at in range(len(self.disk.names_pending)) if self.world.chance(keeps)]
            self.disk = self.disk.power_cut(lambda length: self._kept(length, keeps, tears), names)
        else:
            self.disk = self.disk.kill()

    def _kept(self, length: int, keeps: float, tears: float) -> int:
        """How many bytes of a piece of a write survive: some if it tears, else all or none."""
        if self.world.chance(tears):
            return self.world.random.randint(0, length)
        return length if self.world.chance(keeps) else 0

    def crash_point(self) -> None:
        """A point between two steps. Raises Crash if the process is to die here."""
        if self.crash_after is not None:
            self.crash_after -= 1
            if self.crash_after <= 0:
                raise Crash

    def _on_disk_call(self, name: str) -> None:
        self.crash_point()
        if self.fsyncs_fail and name == "fdatasync":
            self.fsyncs_fail = False
            raise OSError(5, "Input/output error")
        if self.full and name in ("allocate", "create", "write"):
            raise OSError(28, "No space left on device")
