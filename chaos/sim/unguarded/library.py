"""Loads the unmodified PySyncObj library with a simulated clock, simulated sockets and modelled files.

`library` is a private copy of `pysyncobj.syncobj`, unchanged except for these interfaces. Source: pysyncobj 0.3.17,
`journal.py` and `serializer.py`.
"""

import importlib
import random
from collections.abc import Callable
from typing import Any

from chaos.sim.cluster.world import World
from chaos.sim.unguarded.invariants import Entry, PlainLibraryChecker
from metaraft.raft.pysyncobj_adapter import load_patched_syncobj

WRITEBACK_S, COMMIT_S = 30.0, 5.0
"""How many seconds of changes a power cut can undo: in a file with dirty pages, and in a file that was replaced by a
rename."""

CLOCK_READ_S = 1e-4
"""How much PySyncObj's clock advances each time it is read. It must advance, because a leader that waits for a snapshot
(dump) busy-waits until a period has elapsed."""


class Clock:
    """The clock that PySyncObj sees. It follows the simulation's clock, and also advances while a tick runs."""

    now = 0.0

    def __call__(self) -> float:
        """Return the current time, which is slightly later on every call."""
        self.now += CLOCK_READ_S
        return self.now


class _NoPoller:
    def poll(self, _: float) -> None:
        """Do nothing, because received messages are delivered before each tick."""


class _NoResolver:
    def setTimeouts(self, *_: object) -> None:  # noqa: N802 (the library's name)
        pass

    def setPreferredAddrFamily(self, *_: object) -> None:  # noqa: N802 (the library's name)
        pass


clock = Clock()


library: Any = load_patched_syncobj(
    {
        "monotonicTime": clock,
        "createJournal": lambda journal: journal,
        "createPoller": lambda _: _NoPoller(),
        "globalDnsResolver": _NoResolver,
        "PIPE_NOTIFIER_ENABLED": False,
    }
)
MemoryJournal: Any = importlib.import_module("pysyncobj.journal").MemoryJournal
Serializer: Any = importlib.import_module("pysyncobj.serializer").Serializer
Transport: Any = importlib.import_module("pysyncobj.transport").Transport


class UnsyncedFile[T]:
    """A simulated file that is written but never synced, so that a power cut can set it back."""

    def __init__(self, content: T, age_s: float) -> None:
        self.content = content
        self._age_s = age_s
        self._versions = [(0.0, content)]

    def write(self, now: float, content: T) -> None:
        self.content = content
        self._versions.append((now, content))

    def revert_after_power_cut(self, now: float, source: random.Random) -> None:
        """Simulate a power cut by reverting the file to its content at a random recent time."""
        moment = now - self._age_s * source.random()
        self.content = next(content for at, content in reversed(self._versions) if at <= moment or at == 0.0)
        self._versions = [(0.0, self.content)]


class PlainLibraryDisk:
    """The files of a PySyncObj member, which outlive its processes."""

    def __init__(self) -> None:
        self.log: UnsyncedFile[tuple[Entry, ...]] = UnsyncedFile((), WRITEBACK_S)
        self.meta: UnsyncedFile[tuple[int, int | None, int]] = UnsyncedFile((0, None, 1), COMMIT_S)
        self.dump: UnsyncedFile[bytes | None] = UnsyncedFile(None, COMMIT_S)

    def revert_after_power_cut(self, now: float, source: random.Random) -> None:
        """Simulate a power cut by reverting each file to a random recent state."""
        for file in (self.log, self.meta, self.dump):
            file.revert_after_power_cut(now, source)


class PlainLibraryJournal(MemoryJournal):  # type: ignore[misc]
    """PySyncObj's in-memory journal, extended to write the two simulated files as its `FileJournal` would."""

    def __init__(self, disk: PlainLibraryDisk, checker: PlainLibraryChecker, world: World) -> None:
        super().__init__()
        self._disk, self._check, self._world = disk, checker, world
        for entry in disk.log.content:
            super().add(*entry)
        self._term, self._voted_for, self._commit = disk.meta.content

    def all_entries(self) -> list[Entry]:
        """Return all entries of the log."""
        return [self[position] for position in range(len(self))]

    def add(self, command: bytes, idx: int, term: int) -> None:
        self._check.on_entry_added((command, idx, term), self[-1] if len(self) else None)
        super().add(command, idx, term)
        self._write_log()

    def clear(self) -> None:
        super().clear()
        self._write_log()

    def deleteEntriesFrom(self, entryFrom: int) -> None:  # noqa: N802, N803 (the library's names)
        super().deleteEntriesFrom(entryFrom)
        self._write_log()

    def deleteEntriesTo(self, entryTo: int) -> None:  # noqa: N802, N803 (the library's names)
        super().deleteEntriesTo(entryTo)
        self._write_log()

    def setCurrentTerm(self, term: int, votedForNodeId: int | None) -> None:  # noqa: N802, N803
        self._term, self._voted_for = term, votedForNodeId
        self._write_meta()

    def getCurrentTerm(self) -> int:  # noqa: N802 (the library's name)
        return self._term

    def getVotedForNodeId(self) -> int | None:  # noqa: N802 (the library's name)
        return self._voted_for

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:  # noqa: N802, N803
        self._commit = raftCommitIndex

    def getRaftCommitIndex(self) -> int:  # noqa: N802 (the library's name)
        return self._commit

    def onOneSecondTimer(self) -> None:  # noqa: N802 (the library's name)
        self._write_meta()

    def _write_meta(self) -> None:
        self._disk.meta.write(self._world.now, (self._term, self._voted_for, self._commit))

    def _write_log(self) -> None:
        self._disk.log.write(self._world.now, tuple(self.all_entries()))


class DumpSerializer(Serializer):  # type: ignore[misc]
    """PySyncObj's serializer, with its dump file on the simulated disk."""

    def __init__(self, disk: PlainLibraryDisk, now: Callable[[], float]) -> None:
        super().__init__(None, 1 << 16, False, None, None, None)
        self._disk, self._now = disk, now
        self._Serializer__inMemorySerializedData = disk.dump.content

    def serialize(self, data: Any, id: int) -> None:
        super().serialize(data, id)
        self._write_dump()

    def setTransmissionData(self, data: Any) -> bool:  # noqa: N802 (the library's name)
        is_complete = bool(super().setTransmissionData(data))
        if is_complete:
            self._write_dump()
        return is_complete

    def _write_dump(self) -> None:
        self._disk.dump.write(self._now(), self._Serializer__inMemorySerializedData)
