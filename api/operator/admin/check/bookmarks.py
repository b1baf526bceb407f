"""Saves the progress of a long check in a file, so that the next check with the same options resumes from there.

Each phase of a check has a **bookmark**: a struct with the phase's cursors and with all its results up to these
cursors. The phases run one after the other. A phase calls `update` only when its bookmark is consistent. The decryption
of keys starts from the beginning, and so does the comparison of counters, which needs a single copy of the metadata.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec
from blake3 import blake3

from cluster.disk import lock_file, write_file
from cluster.errors import UNDECODABLE
from metaraft.protocol.model import SpaceInfo

FILE_NAME = "check.progress"

SAVE_INTERVAL_S = 30.0
"""The interval at which the progress is saved. A check that finishes sooner writes no file."""

PAUSED_S_MAX = 86_400.0
"""The longest interruption after which a check is resumed. After a longer one, its results are too old."""

_DIGEST_BYTES = 32

type DiskStates = list[tuple[bytes, str, str]]


class _ProgressFile(msgspec.Struct, frozen=True):
    options: bytes
    began_ms: int
    saved_ms: int
    parts: dict[str, msgspec.Raw]


def disk_states(space: SpaceInfo) -> DiskStates:
    """Return the id, state and zone of each disk. The saved progress of a replica check is valid only while these
    values are unchanged."""
    return sorted((disk.disk_id, disk.state, disk.zone) for disk in space.disks)


class Bookmarks:
    """The saved progress of one check. Without a `file`, nothing is saved.

    `options` identifies the cluster and the kind of check. `continued_ms` is the start time of the interrupted check
    whose bookmarks were loaded from the file, or 0.
    """

    def __init__(self, file: Path | None = None, options: bytes = b"") -> None:
        self._file = file
        self._options = options
        self._parts: dict[str, object] = {}
        self._began_ms = _now_ms()
        self._saved_at = time.monotonic()
        self.continued_ms = 0
        with suppress(OSError, *UNDECODABLE):
            content = file.read_bytes() if file is not None else b""
            if (encoded := content[_DIGEST_BYTES:]) and blake3(encoded).digest() == content[:_DIGEST_BYTES]:
                stored = msgspec.msgpack.decode(encoded, type=_ProgressFile)
                if stored.options == options and 0 <= self._began_ms - stored.saved_ms <= 1000 * PAUSED_S_MAX:
                    self._parts.update(stored.parts)
                    self._began_ms = self.continued_ms = stored.began_ms

    def load[T](self, name: str, kind: type[T]) -> T | None:
        """Return the progress that the interrupted check saved for the phase `name`, or None."""
        if isinstance(part := self._parts.get(name), msgspec.Raw):
            with suppress(*UNDECODABLE):  # a different release may have saved this progress
                return msgspec.msgpack.decode(part, type=kind)
        return None

    def update(self, name: str, bookmark: object) -> None:
        """Record the progress of the check's phase `name`, and write the progress of all phases to the file if
        `SAVE_INTERVAL_S` has passed. Blocks while writing."""
        self._parts[name] = bookmark
        if self._file is not None and time.monotonic() >= self._saved_at + SAVE_INTERVAL_S:
            parts = {name: msgspec.Raw(msgspec.msgpack.encode(part)) for name, part in self._parts.items()}
            encoded = msgspec.msgpack.encode(_ProgressFile(self._options, self._began_ms, _now_ms(), parts))
            with suppress(OSError):  # failing to save the progress, as on a full drive, must not abort the check
                write_file(self._file, blake3(encoded).digest() + encoded, 0o600)
            self._saved_at = time.monotonic()


@contextmanager
def open_saved_progress(folder: Path, options: bytes, *, restart: bool) -> Iterator[Bookmarks]:
    """Open the saved progress of a check in `folder`, and delete it when the block exits without an error.

    `restart` discards the saved progress first. If another check is already running, this check saves no progress.
    """
    name = f"{FILE_NAME}.{blake3(options).hexdigest(4)}"
    file, lock = folder / name, None
    with suppress(OSError):
        lock = lock_file(folder / f"{FILE_NAME}.lock")
    if lock is None:
        yield Bookmarks()
        return
    try:
        _remove_progress_files(folder, file if restart else None)
        yield Bookmarks(file, options)
        _remove_progress_files(folder, file)
    finally:
        os.close(lock)


def _remove_progress_files(folder: Path, unwanted: Path | None) -> None:
    """Delete the progress file `unwanted`, and all progress files that are too old to resume.

    Each kind of check has its own file, so that a quick check does not discard the progress of a long one.
    """
    for file in folder.glob(f"{FILE_NAME}.{'?' * 8}"):
        with suppress(OSError):
            if file == unwanted or file.stat().st_mtime < time.time() - PAUSED_S_MAX:
                file.unlink()


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
