"""Lets the members of a cluster in this process see each disk as a drive of its own."""

import threading
from pathlib import Path

import trio

from chunkd.store import layout
from cluster.config import ChunkdConfig
from cluster.disk import Disk
from cluster.local.sections import add_chunkd_section
from metaraft.mirror import active, builder, drive, host, keeper, verification, writer
from tests.metaraft.metadata import disk_id

WRITE_AT = drive.write_durably_at
COPY_BASE = builder.MirrorBuilder._copy_database_to_mirror


def add_disk(config, number, cluster_id=None, folder=""):
    """Add a disk that no daemon serves, and return its folder."""
    name, its_id = f"chunk-{number}", disk_id(number).hex()
    (path := config.path(folder := folder or name)).mkdir(parents=True)
    label(path, number, cluster_id or config.cluster_id)
    add_chunkd_section(config.base, ChunkdConfig(name=name, disk_id=its_id, listen=f"unix:s/{name}", directory=folder))
    return path


def label(folder, number, cluster_id):
    files, paths = Disk(), layout.Layout(folder)
    files.sync_filesystem = lambda _path: None
    paths.temp.mkdir(exist_ok=True)
    layout.write_format(files, paths, cluster_id, disk_id(number).hex())


class Drives:
    """`faults` has, by the name of a disk, an error that its writes raise or an event that they wait for. Copy and
    verification run in a thread, because a process takes long to start."""

    def __init__(self, patch):
        self.faults: dict[str, OSError | threading.Event] = {}
        self.only = ""  # the part of a mirror that has the faults: "base" or "entries"
        self.hanging = 0
        self.writes = 0
        for module in (drive, host):
            patch.setattr(module, "device_id_of", lambda folder: folder.name if "chunk" in folder.name else "system")
        patch.setattr(writer, "write_durably_at", self._write_at)
        patch.setattr(builder.MirrorBuilder, "_copy_database_to_mirror", self._copy_database_to_mirror)
        patch.setattr(
            builder, "verify_mirror_in_child", lambda *what: trio.to_thread.run_sync(verification.verify_mirror, *what)
        )
        for module in (active, keeper):
            patch.setattr(module, "INTERVAL_S", 0.1)
        for module in (builder, keeper):
            patch.setattr(module, "DRIVE_SCAN_INTERVAL_S", 0.5)

    async def _copy_database_to_mirror(self, copy, its_drive, folder):
        await its_drive.run_in_thread(writer.create_mirror_folder, folder)
        await its_drive.run_in_thread(self._write_at, base := folder.path / "base", 0, b"")
        return await copy.write_to_file(base)

    def _write_at(self, file: Path, offset, data, size=None):
        part = "entries" if offset else "base"
        fault = self.faults.get(file.parents[2].name) if self.only in ("", part) else None
        if isinstance(fault, OSError):
            WRITE_AT(file, offset, data[: len(data) // 2], size=size)
            raise fault
        if fault is not None:
            self.hanging += 1
            fault.wait()
        self.writes += 1
        WRITE_AT(file, offset, data, size=size)

    def heal(self):
        while self.faults:
            if isinstance(fault := self.faults.popitem()[1], threading.Event):
                fault.set()
