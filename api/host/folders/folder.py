"""One of the folders that a host was started with. Its drive may at any time be missing, full, read-only, frozen or
hung.

Each access runs in a thread that can be abandoned. Reads and writes use separate threads, because a frozen drive can
still be read. A spinning drive is not accessed while nothing changes, so that it can spin down.
"""

import errno
import os
import re
import socket
import stat
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from api.host.folders.node_locations import FolderContents, Mount
from api.host.folders.own_files import (
    Files,
    HostFilesCopy,
    config_from_files,
    delete_host_files,
    read_cluster_copy_file,
    read_host_files,
    wrap_like_host,
    write_cluster_copy_file,
    write_or_delete_file,
)
from chunkd.store.layout import FolderFormat, read_format
from cluster.config import FILE_NAME, PLAN_SUFFIX, Config
from cluster.disk import Disk, is_same_file, sync_directory
from cluster.errors import Refused
from cluster.host_files import COPY_FILE, WRAPPED_FILES
from cluster.installed import VersionReplaced
from cluster.limits import DRIVE_GIVE_UP_S, MIB, UNIX_PATH_BYTES_MAX
from cluster.local.endpoints import ENDPOINTS_FILE, Endpoints, write_endpoints
from cluster.local.supervisor import PID_FILE, acquire_supervisor_lock
from cluster.mirror_folders import MemberLineage
from cluster.probes import WatchedFiles, check_drive_readable, check_file_system_writable
from cluster.process import CRASHED_VARIABLE, remove_pid, use_single_malloc_arena, write_pid
from cluster.volumes import (
    Volume,
    depth_in_file_system,
    has_file_system_aborted,
    is_mount_point,
    is_on_spinning_drive,
    volume_of_folder,
)
from cluster.work_folder import INNER_NAME, LOCK_FILE, RUN_NAME, folder_identity, is_private_folder
lazy from metaraft.mirror.pair_records import find_complete_mirrors, read_lineage

CANCELLED_FILE = "cancelled"
"""The file that marks a drive whose addition or replacement was cancelled. The server does not use such a drive."""

_NEW_MEMBER_BYTES = 64 * MIB  # what a new member preallocates, and its journal
_NODE_FOLDER_NAME = re.compile(r"(meta|chunk)-[0-9]+")
_SECRET_FILE_NAME = re.compile(r".*\.(key|secret|copy|accepted)|credentials\.json")
_ON_EMPTY_DRIVES = re.compile(rf"lost\+found|\..*|{RUN_NAME}")


@dataclass(frozen=True)
class FolderScan:
    """The result of one scan of a folder.

    `written` lists the configuration and key files that were modified later than `cluster.copy`. `nodes` lists the
    nonempty subfolders of nodes. `disks` maps the path of each disk in the folder to its format.
    """

    identity: str = ""
    copy: HostFilesCopy | None = None
    files: Files = field(default_factory=dict, repr=False)
    written: frozenset[str] = frozenset()
    disks: dict[str, FolderFormat] = field(default_factory=dict)
    nodes: frozenset[str] = frozenset()
    mount: Mount | None = None
    is_empty: bool = True
    replacing: frozenset[str] = frozenset()
    """The members whose replacement is not finished."""
    has_foreign_files: bool = False
    is_cancelled: bool = False
    lineage: MemberLineage = field(default_factory=MemberLineage)
    """The lineage of the folder's member, if the folder has exactly one."""
    complete_mirrors: frozenset[tuple[str, int]] = frozenset()
    """The cluster id and the slot of each member that a failover could build in this folder."""
    has_space_for_failover: bool = False

    @property
    def device(self) -> str:
        """The device number of the folder's file system, or "" if the folder cannot be read."""
        return self.identity.partition("-")[0]

    @property
    def config(self) -> Config | None:
        """The configuration stored in `cluster.copy`, or in the plain cluster.toml if the folder has no valid copy."""
        return config_from_files(self.copy.files if self.copy else self.files)

    @property
    def cluster_id(self) -> str:
        """The id of the cluster to which the folder belongs, or "" if there is none.

        The id on the folder's disks overrides the id in its configuration, because a recovery rewrites the
        configuration only in the first folder.
        """
        ids = [disk.cluster_id for disk in self.disks.values()]
        named = config.cluster_id if (config := self.config) else ""
        return named if named in ids else min(ids, default=named)


class DriveAccess:
    """Runs one access to a drive at a time, in a thread. `error` is the error of the last access."""

    def __init__(self) -> None:
        self.error: Exception | None = None
        self._thread = threading.Thread()
        self._began = 0.0

    @property
    def hangs(self) -> bool:
        return self._thread.is_alive()

    @property
    def may_be_spinning_up(self) -> bool:
        """Whether the access is still running, and the host has not given up on the drive yet."""
        return self.hangs and time.monotonic() < self._began + DRIVE_GIVE_UP_S

    def start(self, work: Callable[[], None], *, keeps_error: bool = False) -> DriveAccess:
        """Start `work` in the thread, unless an earlier access still hangs.

        With `keeps_error`, a success does not clear the previous error, because it does not prove that the drive works.
        """

        def run() -> None:
            try:
                work()
            except Exception as error:  # noqa: BLE001 - the waiting thread reports the error
                self.error = error
            else:
                self.error = self.error if keeps_error else None

        if not self.hangs:
            use_single_malloc_arena()  # forked nodes would otherwise inherit one malloc arena per thread
            self._thread, self._began = threading.Thread(target=run, daemon=True), time.monotonic()
            self._thread.start()
        return self

    def wait(self, seconds: float) -> None:
        """Wait until the access has finished, or until `seconds` have passed since it started."""
        if self.hangs:
            self._thread.join(max(0.0, self._began + seconds - time.monotonic()))
        if isinstance(self.error, VersionReplaced):  # an upgrade, not a drive fault; the host must restart
            raise self.error


class HostFolder:
    """One folder of a host, with its lock.

    `known_files` has the configuration and key files as the host last accepted or wrote them. The methods block, and
    raise OSError if the drive fails.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.reading, self.writing = DriveAccess(), DriveAccess()
        self.known_files: Files | None = None
        self._scan = FolderScan()
        self._lock: int | None = None
        self._published: tuple[Endpoints | None] | None = None
        self._watched = WatchedFiles()
        self.has_changed = True
        """Whether the last call of `check_for_changes` detected a change, so that the folder must be scanned again."""
        self.rotates: bool | None = None
        self.volume = Volume()
        self.is_detached = False
        """Whether the host has released the folder and does not lock it, so that its drive can be unmounted."""
        self._version: object = None

    @property
    def scan(self) -> FolderScan:
        """The result of the last scan of the folder, or an empty scan if that scan failed or still hangs."""
        return FolderScan() if self.reading.hangs or self.reading.error else self._scan

    @property
    def hangs(self) -> bool:
        return self.reading.hangs or self.writing.hangs

    @property
    def is_missing(self) -> bool:
        return isinstance(self.reading.error, FileNotFoundError)

    @property
    def failure(self) -> str:
        """The error text if the drive is dead, shut down or read-only, or else the empty string."""
        for error in () if self.hangs else (self.reading.error, self.writing.error):
            if isinstance(error, OSError) and error.errno in (errno.EIO, errno.EROFS, errno.ENOTCONN, errno.ENXIO):
                return error.strerror or str(error)
        return ""

    @property
    def problem(self) -> str:
        """The reason why the folder is unusable, as a phrase such as "is missing", or the empty string if it works."""
        if self.hangs:
            return "hangs" if self.reading.hangs else "cannot be written, because its drive hangs or is frozen"
        if self.is_missing:
            return "is missing"
        for error, verb in ((self.reading.error, "read"), (self.writing.error, "written")):
            if error is not None:
                return f"cannot be {verb} ({getattr(error, 'strerror', None) or error})"
        return ""

    def contents(self, config: Config) -> FolderContents:
        """Return which nodes of the cluster this folder contains, according to the last scan. Does not block.

        A folder keeps its nodes while its drive may be spinning up. Otherwise the members would move their mirrors.
        """
        is_awaited = self.reading.may_be_spinning_up and bool(self._scan.identity) and not self.reading.error
        scan = self._scan if is_awaited else self.scan
        if scan.cluster_id not in ("", config.cluster_id):
            return FolderContents(is_empty=False)
        found = {node.name: node.name for node in config.nodes if node.name in scan.nodes}
        for inner, disk in scan.disks.items():
            found |= {
                node.name: inner for node in config.chunkd if disk.disk_id == node.disk_id or disk.node == node.name
            }
        return FolderContents(
            found, scan.mount, scan.is_empty or scan.copy is not None, self.reading.hangs and not is_awaited
        )

    def lock_and_scan(self) -> None:
        """Lock the folder if it has a lock file, and scan it.

        Raises Refused: AlreadyRunning if another process has the lock, and CannotLock if the file system does not
        support locks.
        """
        try:
            version, self._version = self._version, self._stat_signature()
            if self.is_detached and version == self._version:
                return
            if self._lock is not None and not is_same_file(self.path / RUN_NAME / LOCK_FILE, self._lock):
                self.release()
            if self._lock is None and not self.is_detached:
                with suppress(FileNotFoundError):
                    self._lock = acquire_supervisor_lock(self.path / RUN_NAME, creates=False)
                    if os.path.lexists(self.path / RUN_NAME / PID_FILE):  # the last server did not stop cleanly
                        os.environ[CRASHED_VARIABLE] = "1"
            if self._lock is not None:
                inner = (COPY_FILE, "tls", f"{RUN_NAME}/{LOCK_FILE}", *self._scan.files, *self._scan.nodes)
                self._watched.watch([self.path, *(self.path / name for name in inner)])
            scan = _scan_folder(self.path)
        except OSError:
            self._version = None
            self.release()  # close all files, so that the drive can be unmounted
            raise
        self._accept_scan(scan)

    def scan_without_lock(self) -> None:
        """Scan the folder, without locking or changing it."""
        self._accept_scan(_scan_folder(self.path))

    def _accept_scan(self, scan: FolderScan) -> None:
        if scan.identity != self._scan.identity or (scan.copy is None) > (self._scan.copy is None):
            self.known_files = self.writing.error = None
            existing = _folder_to_scan(self.path)
            self.rotates, self.volume = is_on_spinning_drive(existing), volume_of_folder(existing)
        if (scan.files.keys(), scan.nodes) != (self._scan.files.keys(), self._scan.nodes):
            self._watched.close()  # the next scan of the folder starts watching the new set of files
        self._scan = scan

    def check_for_changes(self) -> None:
        """Check whether the folder has changed, without waking its drive, and store the result in `has_changed`."""
        self.has_changed = (
            self._stat_signature() != self._version if self._lock is None else self._watched.have_changed()
        )

    def _stat_signature(self) -> object:
        facts = _folder_to_scan(self.path).stat()
        return facts.st_dev, facts.st_ino, facts.st_mtime_ns

    def detach(self) -> None:
        """Close all files of the folder so that its drive can be unmounted. The next successful `lock_for_writing`
        reopens the folder."""
        with suppress(OSError):
            self.unpublish_endpoints()
        self.is_detached = True
        self.release()

    def probe_drive(self) -> None:
        """Check that the drive is writable, without writing to it. Blocks while the drive's file system is frozen.

        On a solid-state drive, which has no spin-down to disturb, the check also reads a file. A pool or a network
        share is not read, because it may be on hard drives.
        """
        if self._scan.is_cancelled:  # such a drive is released in the same way as a failed drive
            raise OSError(errno.EROFS, "its replacement was cancelled")
        if has_file_system_aborted(self.path):
            raise OSError(errno.EIO, "its file system has stopped after an error")
        check_file_system_writable(
            self.path / ".trilith-probe" if self._lock is None else self.path / RUN_NAME / LOCK_FILE
        )
        if self.rotates is False:
            check_drive_readable([self.path / COPY_FILE, self.path / FILE_NAME])

    def lock_for_writing(self) -> None:
        """Lock the folder, and check that it is writable. Raises Refused (AlreadyRunning, CannotLock) if locking
        fails."""
        self.probe_drive()
        if self.is_detached:
            self.is_detached, self._version = False, None
        if self._lock is None:
            if self.path.name == INNER_NAME:
                self.path.mkdir(exist_ok=True)
            (self.path / RUN_NAME).mkdir(mode=0o700, exist_ok=True)
            self._lock = acquire_supervisor_lock(self.path / RUN_NAME)

    def store_config_and_key_files(self, copy: HostFilesCopy, *, keeps_copy: bool, spared: Iterable[str] = ()) -> None:
        """Write the configuration and key files of `copy` to this folder, except for the files in `spared`.

        If an existing file has unexpected content, that content is kept as `NAME.damaged`.
        """
        _require_same_drive(self.path, (scan := self._scan).identity)
        self.lock_for_writing()
        known = self.known_files = {} if self.known_files is None else self.known_files
        for name in sorted({*scan.files, *copy.files} - {*spared}):
            found, wanted = scan.files.get(name), copy.files.get(name)
            if found != wanted:
                if found and found != known.get(name):
                    kept = wrap_like_host(found, copy.files) if name in (*WRAPPED_FILES, FILE_NAME) else found
                    write_or_delete_file(self.path, f"{Path(name).name}.damaged", kept)
                write_or_delete_file(self.path, name, wanted)
            known.pop(name, None)
            known.update({} if wanted is None else {name: wanted})
        if keeps_copy and scan.copy != copy:
            write_cluster_copy_file(self.path, copy)

    def write_cluster_copy_file(self, copy: HostFilesCopy) -> None:
        """Write only the file `cluster.copy`. The last call of `store_config_and_key_files` must have written the same
        files that `copy` contains."""
        _require_same_drive(self.path, self._scan.identity)
        write_cluster_copy_file(self.path, copy)

    def delete_config_and_key_files(self) -> None:
        """Delete the configuration and key files of a folder that has left its server. If the drive refuses, the next
        scan still finds them."""
        self.known_files = self._version = None
        with suppress(OSError):
            _require_same_drive(self.path, self._scan.identity)
            delete_host_files(self.path, self._scan.files)

    def publish_endpoints(self, endpoints: Endpoints | None) -> None:
        """Write the pid file and the endpoints file into this folder, for a host that runs from a work folder.

        Scripts look for these files here. A full drive is ignored.
        """
        if self._published != (endpoints,):
            with suppress(OSError):
                (self.path / ENDPOINTS_FILE).unlink(missing_ok=True)
                write_pid(self.path / RUN_NAME / PID_FILE, os.getpid())
                if endpoints is not None:
                    write_endpoints(self.path, endpoints)
                self._published = (endpoints,)
                sync_directory(self.path / RUN_NAME)  # after a power cut, the next start must find the pid file

    def unpublish_endpoints(self) -> None:
        """Delete the pid file and the endpoints file that `publish_endpoints` wrote."""
        if self._published is not None:
            (self.path / ENDPOINTS_FILE).unlink(missing_ok=True)
            remove_pid(self.path / RUN_NAME / PID_FILE)

    def release(self) -> None:
        lock, self._lock, self._published = self._lock, None, None
        self._watched.close()
        if lock is not None:
            with suppress(OSError):
                os.close(lock)

    def restrict_permissions(self) -> list[str]:
        """Remove other users' permissions from the key files and data folders.

        Returns the names of the secret files that other users can still access.

        Kubernetes, for example, opens the files to the pod's fsGroup when it mounts the volume.
        """
        scan = self._scan
        names = [*filter(_SECRET_FILE_NAME.fullmatch, (*scan.files, COPY_FILE))]
        names += [FILE_NAME] * bool(scan.config and scan.config.has_secrets)
        for name in (RUN_NAME, "audit", *scan.nodes):
            _clear_mode_bits(self.path / name, 0o077)
        _clear_mode_bits(self.path / FILE_NAME, 0o022)
        _clear_mode_bits(self.path / "metrics.token", 0o007)
        return sorted(name for name in names if not _clear_mode_bits(self.path / name, 0o077))

    def check_can_hold_sockets(self, config: Config) -> None:
        """Check that this folder can contain the sockets and pid files of the nodes. Raises OSError if it cannot."""
        run = self.path / RUN_NAME
        listens = [node.listen for nodes in (config.member, config.chunkd) for node in nodes]
        paths = [self.path / one.removeprefix("unix:") for one in listens if one.startswith(f"unix:{RUN_NAME}/")]
        if not is_private_folder(run.resolve(), os.geteuid()):
            raise PermissionError(errno.EPERM, "the folder is accessible to other users")
        if any(len(bytes(one)) > UNIX_PATH_BYTES_MAX for one in paths):
            raise OSError(errno.ENAMETOOLONG, "the path is too long for sockets")
        trial = run / "trial"
        try:
            trial.unlink(missing_ok=True)
            trial.write_bytes(os.urandom(256 * 1024))  # as much space as all pid files need
            if paths:
                trial.unlink()
                with socket.socket(socket.AF_UNIX) as probe:
                    probe.bind(str(trial))
        finally:
            trial.unlink(missing_ok=True)


def _scan_folder(folder: Path) -> FolderScan:
    if (outer := _folder_to_scan(folder)) != folder:
        return FolderScan(folder_identity(outer), mount=_mount_of(outer))
    identity, names, copy = folder_identity(folder), os.listdir(folder), read_cluster_copy_file(folder)
    files, disks, nodes, written = read_host_files(folder, copy.files if copy else ()), {}, set(), set()
    for name in (".", *filter(_NODE_FOLDER_NAME.fullmatch, names)):
        with suppress(Refused, OSError):
            nodes |= {name} if name != "." and os.listdir(folder / name) else set()
            disks[name] = read_format(folder / name)
    for name in (name for name in files if copy and files[name] != copy.files.get(name)):
        with suppress(OSError):
            if (folder / name).stat().st_mtime_ns >= (folder / COPY_FILE).stat().st_mtime_ns:
                written.add(name)
    mount, is_empty = _mount_of(folder), all(map(_ON_EMPTY_DRIVES.fullmatch, names))
    replacing = frozenset(name.removesuffix(PLAN_SUFFIX) for name in names if name.endswith(PLAN_SUFFIX))
    _require_same_drive(folder, identity)  # an unmount during the scan must not look like an empty folder
    is_foreign = not all(_ON_EMPTY_DRIVES.fullmatch(name) or _NODE_FOLDER_NAME.fullmatch(name) for name in names)
    scan = FolderScan(
        identity, copy, files, frozenset(written), disks, frozenset(nodes), mount, is_empty, replacing, is_foreign
    )
    scan = replace(scan, is_cancelled=CANCELLED_FILE in names and (folder / CANCELLED_FILE).is_file())
    with suppress(OSError):
        scan = _with_pair_records(folder, scan)
    return scan


def _with_pair_records(folder: Path, scan: FolderScan) -> FolderScan:
    members = [name for name in scan.nodes if name.startswith("meta-")]
    mirrors = [one.folder for inner in scan.disks for one in find_complete_mirrors(folder / inner)]
    needed_bytes = sum(file.stat().st_size for one in mirrors for file in one.path.iterdir()) + _NEW_MEMBER_BYTES
    return replace(
        scan,
        lineage=read_lineage(folder / members[0]) if len(members) == 1 else MemberLineage(),
        complete_mirrors=frozenset((one.cluster_id, one.slot) for one in mirrors),
        has_space_for_failover=bool(mirrors) and Disk().total_and_free_bytes(folder)[1] >= needed_bytes,
    )


def _folder_to_scan(folder: Path) -> Path:
    """Return the folder to scan, which is the parent if the `.trilith` subfolder does not exist yet.

    That is the case on a new drive that replaces one of MinIO's drives.
    """
    return folder.parent if folder.name == INNER_NAME and not os.path.lexists(folder) else folder


def _mount_of(folder: Path) -> Mount:
    if folder.name == INNER_NAME and not is_mount_point(folder):
        folder = folder.parent
    return Mount(depth_in_file_system(folder), is_mount_point(folder))


def _require_same_drive(folder: Path, identity: str) -> None:
    if folder_identity(_folder_to_scan(folder)) != identity:
        raise OSError(errno.ESTALE, "a drive was mounted or unmounted just now")


def _clear_mode_bits(path: Path, bits: int) -> bool:
    """Clear permission bits of a file, and return whether they are cleared.

    A symbolic link is left alone, because its target may belong to another program.
    """
    try:
        if (mode := path.lstat().st_mode) & bits and not stat.S_ISLNK(mode):
            path.chmod(stat.S_IMODE(mode) & ~bits)
            return not path.lstat().st_mode & bits
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return True
