"""The state of an unfinished upload, stored in a file so that the upload can be resumed.

There is one file per endpoint, bucket, key and source file, under `$XDG_STATE_HOME/trilith/uploads/` (XDG Base
Directory Specification; `~/.local/state` by default). It is locked while open, so that only one process works on an
upload. An unreadable file is treated as empty: the upload starts from scratch.
"""

import contextlib
import hashlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import msgspec

from trilith._client.names import Name
from trilith._errors import UNDECODABLE, Refused
from trilith._file_lock import lock_file

_BYTES_MAX = 1 << 20


class UploadState(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The saved state of an unfinished upload: its id, the file's size and time at the start, and the object's
    headers."""

    endpoint: str
    bucket: str
    key: str
    file: str
    headers: dict[str, str]
    size: int
    mtime_ns: int
    upload_id: str
    part_bytes: Annotated[int, msgspec.Meta(gt=0)]


class ResumeFile:
    """The locked file with the state of one upload."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def read(self) -> UploadState | None:
        """Return the saved state of the upload, or None if the file is empty or invalid."""
        os.lseek(self._descriptor, 0, os.SEEK_SET)
        raw = os.read(self._descriptor, _BYTES_MAX)
        try:
            return msgspec.json.decode(raw, type=UploadState)
        except UNDECODABLE:
            return None

    def write(self, state: UploadState) -> None:
        """Durably save the state of the upload."""
        self.clear()
        os.lseek(self._descriptor, 0, os.SEEK_SET)
        os.write(self._descriptor, msgspec.json.encode(state))
        os.fsync(self._descriptor)

    def clear(self) -> None:
        """Remove the saved state of the upload."""
        os.ftruncate(self._descriptor, 0)


def state_folder() -> Path:
    """Return the folder in which commands keep their state for this user."""
    base = os.environ.get("XDG_STATE_HOME", "")  # the XDG specification says to ignore relative paths
    return (Path(base) if os.path.isabs(base) else Path.home() / ".local" / "state") / "trilith"


def uploads_folder() -> Path:
    """Return the folder with the resume files of all unfinished uploads."""
    return state_folder() / "uploads"


@contextlib.contextmanager
def open_resume_file(endpoint: str, target: Name, file: Path) -> Iterator[ResumeFile]:
    """Open and lock the resume file for the upload of `file` to `target`.

    Raises Refused (UploadUnderWay) if another process is using it, and OSError if it cannot be created.
    """
    identity = (endpoint, target.bucket, target.key, os.fsencode(os.path.realpath(file)))
    name = hashlib.sha256(msgspec.msgpack.encode(identity)).hexdigest()[:32]
    path = uploads_folder() / f"{name}.json"
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    message = f"{file} is being stored as {target} by another process, which has locked {path}"
    descriptor = lock_file(path, busy=Refused("UploadUnderWay", message))
    try:
        yield ResumeFile(descriptor)
    finally:
        is_empty = os.fstat(descriptor).st_size == 0
        if sys.platform == "win32":  # Windows cannot remove a file that any process has open
            os.close(descriptor)
        if is_empty:
            with contextlib.suppress(FileNotFoundError, PermissionError):
                path.unlink()
        if sys.platform != "win32":
            os.close(descriptor)
