"""The machine of a simulated member: its disk, clock and database rows, which outlive its processes, and the ways it
crashes."""

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from chaos.sim.cluster.database import (
    CLUSTER_ID,
    MEMBER_DIRECTORY,
    NAME_BYTES,
    Database,
    Snapshot,
    UndoableRows,
    create_database_file,
    read_database_name,
)
from chaos.sim.cluster.disk import MemoryDisk
from chaos.sim.cluster.environment import Environment, initial_incarnation
from chaos.sim.cluster.host import HostedProcess, Machine
from chaos.sim.oracle.invariants import Violation
from chaos.sim.oracle.journal_model import ModelCheckedJournal
from cluster.errors import Corrupt, Unavailable
from metaraft.journal.journal import Journal
from metaraft.raft.core import RaftCore
from metaraft.server.step import MemberLogic
from metaraft.snapshot.install import finish_snapshot_install
from metaraft.state import machine

SECTOR_BYTES = 512

SYNC_CALLS = (1, 2, 2, 3, 5)
"""The values from which the simulator picks N, to kill a process at the Nth disk call of a sync. Most syncs make two
calls: a write and an fdatasync."""

RESTART_S = 0.5
"""Mean time until a crashed process is restarted. The real supervisor waits 0.2 s at first, and then longer."""


JOURNAL = MEMBER_DIRECTORY / "journal"


class Crash(Exception):
    """Raised at a crash point (a place in the code where a crash can be injected) to make the simulated process die
    there."""


class MemberProcess(HostedProcess, ABC):
    """The base of a simulated member process, which recovers its journal, database and Raft core from the disk at
    startup.

    `chaos.sim.cluster.process` adds the event loops.
    """

    member: Member[Any]

    def __init__(self, member: Member[Any], pid: int) -> None:
        super().__init__(member, pid, member.cluster.network)
        cluster, world = member.cluster, member.world
        self.cluster, self.slot = cluster, member.slot
        self.journal = ModelCheckedJournal.open(
            JOURNAL,
            cluster_id=CLUSTER_ID,
            slot=member.slot,
            incarnation=member.incarnation,
            limits=cluster.limits,
            disk=member.disk,
            skim=True,
        )
        if member.flipped_bit is not None:
            # A real member detects corruption in log entries that it has already applied only when it reads them again.
            self.journal.verify_segments_from_index(0)
        self.journal.attach_model(cluster.checker.journal_models[member.slot], cluster.checker)
        cluster.checker.on_journal_opened(member.slot, self.journal)
        finish_snapshot_install(MEMBER_DIRECTORY, self.journal, member.disk)
        if (database := read_database_name(member.disk)) != member.database:
            member.install_snapshot(database)
        self.database = Database(member.rows, cluster.limits)
        self.core = RaftCore(
            slot=member.slot,
            incarnation=member.incarnation,
            membership=machine.read_membership(member.rows) or cluster.membership,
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
    """The simulated machine of one member, with the faults that are scheduled for it."""

    def __init__(self, cluster: Environment, slot: int, new_process: Callable[[Member[P], int], P]) -> None:
        super().__init__(cluster.world, slot)
        self.cluster = cluster
        self._new_process = new_process
        self.incarnation = initial_incarnation(slot)
        self.disk = MemoryDisk()
        self.rows: UndoableRows = Database.initial_rows()
        self.database = bytes(NAME_BYTES).hex()
        """The name of the snapshot from which the database rows were installed, or all zeros if they were created on
        this machine."""
        self.snapshots: dict[str, Snapshot] = {}
        """The snapshots on the disk, by name."""
        self.crash_after: int | None = None
        """The number of crash points (places in the code where a crash can be injected) that the process passes before
        it dies, or None if no crash is scheduled."""
        self.sync_crash_after: int | None = None
        """If this is N, the process dies at the Nth disk call of its next sync. None if no such crash is scheduled."""
        self.power_fails = False
        """Whether the next crash is a power cut of the machine, rather than the death of only the process."""
        self.power_fails_next = False
        """Whether, after the process dies in a sync, the power also fails during the first sync of the restarted
        process."""
        self.sync_s = 0.001
        self.wall_offset_ms = 0
        self.fsyncs_fail = self.full = False
        self.flipped_bit: tuple[Path, int] | None = None
        """The path of a deliberately corrupted file and the position of its flipped bit, or None."""
        Journal.create(JOURNAL, cluster_id=CLUSTER_ID, slot=slot, incarnation=self.incarnation, disk=self.disk)
        create_database_file(self.disk, self.database)

    @property
    def wall_ms(self) -> int:
        """The time on this machine's wall clock, which may be wrong, in milliseconds since the Unix epoch."""
        return self.world.wall_ms + self.wall_offset_ms

    def start(self) -> None:
        """Start a process from the contents of the disk, unless one is already running.

        Raises Violation if the process cannot start from an intact disk, or starts from a corrupted disk.
        """
        if self.process is not None:
            return
        self.last_pid += 1
        self.disk.on_call = self._on_disk_call
        try:
            process = self._new_process(self, self.last_pid)
        except Crash:
            self.crash()
        except (OSError, Unavailable) as error:  # Unavailable means that the disk is full; a later start may succeed
            self.exit_on_error(error)
        except Corrupt as error:
            if self.flipped_bit is None:
                raise Violation("durability", f"{self.name} cannot start after a crash: {error}") from error
            self.cluster.count("corruptions detected at startup")
            self.exit_on_error(error)
        else:
            if self.flipped_bit is not None:
                raise Violation(
                    "durability",
                    f"{self.name} started although bit {self.flipped_bit[1]} of one of its files was flipped",
                )
            self.process = process
            process.begin()

    def install_snapshot(self, name: str) -> None:
        """Replace the database rows with the rows of a snapshot."""
        snapshot = self.snapshots[name]
        self.database, self.rows = name, UndoableRows.copy_of_rows(snapshot.rows)
        self.cluster.count("snapshots installed")
        self.cluster.checker.on_entries_applied(self.slot, snapshot.info.index, snapshot.rows.set_hash)

    def restart(self, process: P) -> None:
        """Restart the process immediately, as the supervisor does when a member exits to install a snapshot."""
        if self.process is process:
            self.kill(power_cut=False)
            self.world.schedule(0.0, self.start)

    def undo_corruption_and_start(self) -> None:
        """Undo a flipped bit, and start the process if it is not running."""
        if self.flipped_bit is not None:
            self.disk.flip_bit(*self.flipped_bit)
            self.flipped_bit = None
        self.start()

    def crash(self) -> None:
        """Stop the process at the point in the code where its crash was scheduled, and restart it after a random
        delay."""
        self._stop_process()
        self.world.schedule(self.world.random_delay(RESTART_S), self._restart_after_crash)

    def _restart_after_crash(self) -> None:
        self.start()
        if self.power_fails_next and self.process is not None:
            self.power_fails_next = False
            self.sync_crash_after, self.power_fails = 1, True

    def kill(self, *, power_cut: bool) -> None:
        """Kill the process, or cut the power of the machine."""
        self.power_fails = power_cut
        self._stop_process()

    def exit_on_error(self, error: Exception) -> None:
        """Make the process exit because of a disk error."""
        self.cluster.count("processes that exited on a disk error")
        self.world.trace(self.name, "exits: {}", error)
        self.power_fails = False
        self._stop_process()

    def _stop_process(self) -> None:
        process, self.process = self.process, None
        self.crash_after, self.sync_crash_after, self.paused = None, None, False
        random = self.world.random
        if process is not None and process.syncing:
            # A sync takes time, so a process that dies during a sync has already made some of its disk calls.
            self.crash_after = random.choice(SYNC_CALLS)
            with contextlib.suppress(Crash, OSError):
                process.journal.sync()
            self.crash_after = None
        self.disk.on_call = lambda name: None
        if process is not None:
            lost = process.database.roll_back_after_crash(random, power_cut=self.power_fails)
            self.world.trace(self.name, "dies{}; {} transactions are lost", " in a power cut" * self.power_fails, lost)
            process.disconnect(power_cut=self.power_fails)
        else:
            self.rows.undo(self.rows.changes)
            self.rows.changes = []
        if self.power_fails:
            self.disk.split_writes_into_sectors(SECTOR_BYTES)
            keeps, tears = random.choice((0.0, 0.5, 0.9, 1.0)), random.choice((0.1, 0.5))
            names = [at for at in range(len(self.disk.names_pending)) if self.world.chance(keeps)]
            self.disk = self.disk.power_cut(lambda length: self._surviving_bytes(length, keeps, tears), names)
        else:
            self.disk = self.disk.kill()

    def _surviving_bytes(self, length: int, keeps: float, tears: float) -> int:
        """Return how many bytes of a written sector survive a power cut: a random prefix if the sector tears, otherwise
        all or none."""
        if self.world.chance(tears):
            return self.world.random.randint(0, length)
        return length if self.world.chance(keeps) else 0

    def crash_if_scheduled(self) -> None:
        """Mark a point at which the process can crash. Raises Crash if a crash is scheduled for this point."""
        if self.crash_after is not None:
            self.crash_after -= 1
            if self.crash_after <= 0:
                raise Crash

    def _on_disk_call(self, name: str) -> None:
        self.crash_if_scheduled()
        if self.fsyncs_fail and name == "fdatasync":
            self.fsyncs_fail = False
            raise OSError(5, "Input/output error")
        if self.full and name in ("allocate", "create", "write"):
            raise OSError(28, "No space left on device")
