"""Records the drive on which each folder of a host was last used, so that a start notices if that drive is missing.

* A record has the folder's mount point, and its path within its file system. Both stay the same if the folder is
  deleted, or if an empty drive replaces the old one. The volume of a container is a mount point even without its
  drive, but then has a longer path.
* A folder on the root file system has no record, because that is always mounted. Nor has one on tmpfs, whose files do
  not return with the mount.
* The records must outlast the drive, so they are in the user's state folder and in /var/tmp. A service often has no
  writable home folder, or has it on that drive.
* Each start writes a new token into the record and into the folder. A folder that was moved to another drive has the
  latest token, unlike an old copy that a mount has been hiding.

All functions block.
"""

import hashlib
import os
import secrets
import stat
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.config import FILE_NAME
from cluster.disk import write_file
from cluster.errors import UNDECODABLE
from cluster.local.takeover import enclosing_minio_folder
from cluster.volumes import is_on_tmpfs, path_in_file_system, volume_of_folder
from cluster.work_folder import RUN_NAME, is_private_folder
from trilith._client.resume_state import state_folder

SHARED_FOLDER = Path("/var/tmp")  # noqa: S108 - each user gets a private subfolder

_SHARED_PREFIX = "trilith-drives-"
_TOKEN_FILE = f"{RUN_NAME}/mount-token"
_RECORD_BYTES_MAX = 1 << 16
_RECORD_MODE = 0o600 | stat.S_ISVTX  # systemd-tmpfiles does not delete old files that have the sticky bit


class _Record(msgspec.Struct, frozen=True):
    """A `folder` that was last used below the mount `point`, where it had the path `inner` in its file system."""

    folder: str
    point: str
    inner: str
    token: str


def record_mount(folder: Path) -> None:
    """Record the drive of a folder that contains a cluster. Errors are ignored, because a host must also start on a
    full or read-only system."""
    with suppress(OSError, UnicodeError):
        outer = _outer_folder(folder)
        point, inner = _locate(outer)
        if point == point.parent or is_on_tmpfs(outer):
            for records in own_record_folders():
                with suppress(OSError):
                    (records / _record_name(outer)).unlink()
            return
        with suppress(OSError):  # a full or read-only drive keeps its token
            write_file(folder / _TOKEN_FILE, secrets.token_hex(16).encode(), 0o600)
        record = _Record(str(folder), str(point), str(inner), _read_token(folder))
        for records in (one for one in own_record_folders() if not one.is_relative_to(point)):
            with suppress(OSError):
                records.mkdir(mode=0o700, parents=True, exist_ok=True)
                if is_private_folder(records, os.geteuid()):
                    write_file(records / _record_name(outer), msgspec.json.encode(record), _RECORD_MODE)
                    _forget_deleted_folders(records, record.point)
                    if os.environ.get("XDG_STATE_HOME"):
                        return  # the user has chosen a place for such files, and that place works


def describe_missing_mount(folder: Path) -> str:
    """Return an error message if a folder was last used on a drive that is not mounted now, or else "".

    The folder need not exist. Raises OSError if its drive fails.
    """
    outer = _outer_folder(folder)
    if not (records := _read_records(outer)):
        return ""
    latest = [*records.values()][-1]
    if _is_in_place(outer, latest) or (latest.token and latest.token == _read_token(folder)):
        return ""
    return (
        f"{outer} was last used on a drive at {latest.point}, which is not mounted; mount it first. "
        f"To use the folder without that drive, delete {' and '.join(map(str, records))}"
    )


def own_record_folders() -> list[Path]:
    """Return the folders for this user's records."""
    shared = SHARED_FOLDER / f"{_SHARED_PREFIX}{os.geteuid()}"
    with suppress(RuntimeError):  # there is no home folder
        return [state_folder() / "drives", shared]
    return [shared]


def _outer_folder(folder: Path) -> Path:
    """Return the folder that the user has specified. A missing drive has no subfolder `.trilith`."""
    return Path(os.path.realpath(enclosing_minio_folder(folder)))


def _read_token(folder: Path) -> str:
    with suppress(OSError):
        return (folder / _TOKEN_FILE).read_text("ascii", errors="replace")
    return ""


def _locate(folder: Path) -> tuple[Path, Path]:
    """Return the mount point of a folder's drive, and the folder's path within its file system.

    A folder that is only mounted onto itself, as in the sandbox of a systemd service, is no mount point here.
    """
    point = next(filter(os.path.exists, (folder, *folder.parents)))
    inner, file_system = path_in_file_system(point) / folder.relative_to(point), volume_of_folder(point).file_system
    for parent in point.parents:
        if volume_of_folder(parent).file_system != file_system:
            break
        if path_in_file_system(parent) / folder.relative_to(parent) != inner:
            break
        point = parent
    return point, inner


def _is_in_place(folder: Path, record: _Record) -> bool:
    """Return whether a folder is mounted as recorded, or now has a drive that is mounted nearer to it."""
    point, inner = _locate(folder)
    if point != Path(record.point):
        return point.is_relative_to(record.point)
    return len(inner.parts) <= len(Path(record.inner).parts)


def _forget_deleted_folders(records: Path, point: str) -> None:
    """Delete the records of deleted clusters below a mount point. Other drives are left alone, because they may hang
    or be spun down."""
    for file in records.iterdir():
        if (record := _read_record(file)) and record.point == point:
            folder = Path(record.folder)
            is_used = any(os.path.lexists(folder / name) for name in (FILE_NAME, _TOKEN_FILE))
            if not is_used and _is_in_place(_outer_folder(folder), record):
                file.unlink(missing_ok=True)


def _read_records(folder: Path) -> dict[Path, _Record]:
    """Return the records of a folder by their files, the oldest first.

    Root reads those of all users: it starts a host as the owner of its folder, whom an empty mount point does not show.
    """
    others = SHARED_FOLDER.glob(f"{_SHARED_PREFIX}*") if os.geteuid() == 0 else ()
    found = []
    for file in {records / _record_name(folder) for records in (*own_record_folders(), *others)}:
        with suppress(OSError):
            if os.geteuid() in (0, (facts := file.lstat()).st_uid) and (record := _read_record(file)):
                found.append((facts.st_mtime_ns, file, record))
    return {file: record for _, file, record in sorted(found)}


def _read_record(file: Path) -> _Record | None:
    # Another user may have put a link or a pipe into the shared folder.
    with suppress(OSError, *UNDECODABLE):
        descriptor = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            return msgspec.json.decode(os.read(descriptor, _RECORD_BYTES_MAX), type=_Record)
        finally:
            os.close(descriptor)
    return None


def _record_name(folder: Path) -> str:
    return hashlib.sha256(os.fsencode(folder)).hexdigest()[:32]
