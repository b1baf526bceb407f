"""Lets the members of a cluster in this process see each disk as a drive of its own."""

import threading
from pathlib import Path

import trio

from metaraft.mirror import database_copy, drive, keeper, verification, writer

WRITE_AT = drive.write_at


class Drives:
    """`faults` has, by the name of a disk, an error that its writes raise or an event that they wait for. Verification
    runs in a thread, because a process takes long to start."""

    def __init__(self, patch):
        self.faults: dict[str, OSError | threading.Event] = {}
        self.only = ""  # the part of a mirror that has the faults: "base" or "entries"
        self.hanging = 0
        self.writes = 0
        for module in (drive, keeper):
            patch.setattr(module, "device_of", lambda folder: folder.name if "chunk" in folder.name else "system")
        for module in (database_copy, writer):
            patch.setattr(module, "write_at", self._write_at)
        patch.setattr(keeper, "verify_in_child", lambda *what: trio.to_thread.run_sync(verification.verify, *what))
        patch.setattr(keeper, "INTERVAL_S", 0.1)
        patch.setattr(keeper, "READ_FACTS_S", 0.5)

    def _write_at(self, file: Path, offset, data, appends=True):
        part = "entries" if offset else "base"
        fault = self.faults.get(file.parents[2].name) if self.only in ("", part) else None
        if isinstance(fault, OSError):
            WRITE_AT(file, offset, data[: len(data) // 2], appends=appends)
            raise fault
        if fault is not None:
            self.hanging += 1
            fault.wait()
        self.writes += 1
        WRITE_AT(file, offset, data, appends=appends)

    def heal(self):
        while self.faults:
            if isinstance(fault := self.faults.popitem()[1], threading.Event):
                fault.set()
