"""Keeps the cluster key of a single machine on its data drives, so that it survives the loss of the system drive.

`trilith server` needs no such copies, because each of its folders has the key, and neither does a cluster of several
hosts. A key that the owner keeps outside the cluster folder is not copied, even if the folder has a link to it.

* One disk of each other drive gets the file `mirrors/CLUSTER.key`.
* If a master key wraps the key, or if there is only one other drive, that file has a whole copy.
* Otherwise it has a **share**: any two drives give the key, and one gives nothing. The shares are points on a line
  whose value at zero encrypts the key (Shamir's secret sharing). The line is derived from the key and the ids of the
  disks, so each share can be written on its own, and the share of a removed or replaced disk fits no later share.
"""

import itertools
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio
from blake3 import blake3

from cluster.config import Config
from cluster.disk import sync_directory, write_file
from cluster.errors import UNDECODABLE, TrilithError
from cluster.local.setup import is_cluster_key_kept_outside
from cluster.master_key import MasterKey, wrapping_key_id
from cluster.mirror_folders import MIRRORS
from cluster.sealing import ClusterKeys
from metaraft.mirror.drive import MirrorDrive, device_id_of
from metaraft.mirror.host import MirrorHost

UPDATE_TIMEOUT_S = 15.0
"""How long a rotation waits for the copies to get the next key. A drive that has failed must not prevent it."""

_PRIME = 2**255 - 19
_CONTEXT = "trilith 2027 shares of the cluster key v1"


class _KeyCopy(msgspec.Struct, frozen=True):
    """The content of a key file, which is encrypted if this is the share (`x`, `y`). `digest` identifies it."""

    digest: str
    content: bytes
    x: int = 0
    y: str = ""


class _KeyFile(NamedTuple):
    """The valid content of the key file, or empty bytes, and the drive of that file."""

    content: bytes = b""
    device: str = ""
    is_kept_outside: bool = False


class _Plan(NamedTuple):
    """The `disks` that should have a copy of the key file's `content`, and the names and ids of all disks in use."""

    content: bytes = b""
    disks: tuple[str, ...] = ()
    in_use: tuple[str, ...] = ()
    disk_ids: tuple[str, ...] = ()
    keeps_other_clusters: bool = True


class KeyCopyKeeper:
    """Writes and removes the copies, if the member is the first one of its host."""

    def __init__(self, host: MirrorHost) -> None:
        self._host = host
        self._key = _KeyFile()
        self._version: object = None
        self._plan: _Plan | None = None
        self._stored: dict[MirrorDrive, tuple[_Plan, str]] = {}

    async def update_plan(self) -> None:
        """Follow a change of the key or of the drives."""
        host = self._host
        if host.config.is_server or host.slot != min(host.local_slots):
            return
        if host.version != self._version:
            self._version, self._key = host.version, await trio.to_thread.run_sync(_read_key_file, host.config)
        if (plan := self._make_plan()) != self._plan:
            self._plan = plan
            host.wake_drive_monitors()

    async def update_drive(self, drive: MirrorDrive) -> None:
        """Bring a drive's copy up to date. If that fails, the next call tries again."""
        if (plan := self._plan) is None or not drive.is_usable or self._stored.get(drive) == (plan, drive.disk_id):
            return
        cluster_id = self._host.config.cluster_id
        with suppress(TrilithError, OSError):
            await drive.run_in_thread(_store_copy, drive.folder, cluster_id, drive.name, plan)
            self._stored[drive] = plan, drive.disk_id

    def _make_plan(self) -> _Plan | None:
        """Return None if the copies must stay as they are, because the key or the number of drives is unknown."""
        host, key = self._host, self._key
        if key.is_kept_outside or not (host.config.mirror.enabled and host.has_all_members):
            return _Plan(keeps_other_clusters=host.is_paused)
        drives = [one for one in host.drives.values() if host.is_disk_in_use(one) and host.disk_state(one) == "active"]
        drives.sort(key=lambda one: one.name)
        by_device = {one.device: one.name for one in drives if one.device not in ("", key.device)}
        is_number_unknown = len(by_device) < 2 and not all(one.device for one in drives)
        if not key.content or (is_number_unknown and not wrapping_key_id(key.content)):
            return None
        # The registered ids keep the line the same while a drive is missing.
        ids = sorted({*host.registered_disk_ids, *(one.disk_id for one in drives)} - {""})
        names = tuple(one.name for one in drives)
        return _Plan(key.content, (*by_device.values(),), names, tuple(ids), host.is_paused)


def rebuild_key_file(disks: Iterable[tuple[Path, str]]) -> bytes:
    """Return the newest content of `cluster.key` that the copies give, or empty bytes. It may be wrapped. Blocks.

    `disks` has the folder and the cluster id of each disk.
    """
    found = []
    for file in itertools.starmap(_copy_file, disks):
        with suppress(OSError, *UNDECODABLE):
            found.append((file.stat().st_mtime, msgspec.json.decode(file.read_bytes(), type=_KeyCopy)))
    copies = [copy for _, copy in sorted(found, key=lambda one: -one[0])]
    for first, second in itertools.product(copies, repeat=2):
        with suppress(ValueError):
            if _digest(content := _combine(first, second) if first.x else first.content) == first.digest:
                return content
    return b""


def restore_missing_key_file(config: Config) -> bool:
    """Restore `cluster.key` from the copies if it is missing, and return whether it was restored. Blocks."""
    file = config.path(config.identity.cluster_key)
    if file.exists() or is_cluster_key_kept_outside(config) or not (content := rebuild_key_file(_disks_of(config))):
        return False
    write_file(file, content, 0o600)
    return True


def wait_for_key_copies(config: Config) -> None:
    """Wait until the existing copies have the current content of `cluster.key`, for at most `UPDATE_TIMEOUT_S`."""
    digest, until = _digest(_read_key_file(config).content), time.monotonic() + UPDATE_TIMEOUT_S

    def wait(file: Path) -> None:
        with suppress(OSError):
            while digest.encode() not in file.read_bytes() and time.monotonic() < until:
                time.sleep(0.1)

    # Each file is read in its own thread, because a read from a hanging drive never returns.
    threads = [threading.Thread(target=wait, args=(_copy_file(*one),), daemon=True) for one in _disks_of(config)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, until - time.monotonic()))


def _disks_of(config: Config) -> list[tuple[Path, str]]:
    return [(config.unresolved_path(one.directory), config.cluster_id) for one in config.chunkd]


def _copy_file(disk: Path, cluster_id: str) -> Path:
    return disk / MIRRORS / f"{cluster_id}.key"


def _read_key_file(config: Config) -> _KeyFile:
    if is_cluster_key_kept_outside(config):
        return _KeyFile(is_kept_outside=True)
    with suppress(OSError, ValueError):
        content = (file := config.path(config.identity.cluster_key)).read_bytes()
        if not wrapping_key_id(content):
            ClusterKeys.decode(content.decode("utf-8-sig"))  # only checks that the file is intact
        return _KeyFile(content, device_id_of(file.resolve().parent))
    return _KeyFile()


def _store_copy(disk: Path, cluster_id: str, name: str, plan: _Plan) -> None:
    file = _copy_file(disk, cluster_id)
    # The patterns include the temporary file of an interrupted write.
    stale = {*file.parent.glob(f"{file.name}*" if plan.keeps_other_clusters else "*.key*")}
    if name in plan.disks:
        stale.discard(file)
        wanted = msgspec.json.encode(_make_copy(name, plan))
        if not file.exists() or file.read_bytes() != wanted:
            file.parent.mkdir(mode=0o700, exist_ok=True)
            try:
                write_file(file, wanted, 0o600)
            except OSError:
                if len(plan.disks) > 1 or wrapping_key_id(plan.content):
                    file.unlink(missing_ok=True)  # a full drive must not keep an earlier copy, which may be plain
                raise
            sync_directory(disk)
    for one in stale:
        one.unlink(missing_ok=True)
        sync_directory(file.parent)


def _make_copy(name: str, plan: _Plan) -> _KeyCopy:
    if len(plan.disks) == 1 or wrapping_key_id(plan.content):
        return _KeyCopy(_digest(plan.content), plan.content)
    source = msgspec.json.encode((plan.content, plan.in_use, plan.disk_ids))
    line = blake3(source, derive_key_context=_CONTEXT).digest(128)
    secret, slope, x = int.from_bytes(line[:64]) % _PRIME, int.from_bytes(line[64:]), 1 + plan.in_use.index(name)
    encrypted = MasterKey(secret.to_bytes(32)).wrap(plan.content, "file").encode()
    return _KeyCopy(_digest(plan.content), encrypted, x, f"{(secret + slope * x) % _PRIME:064x}")


def _combine(first: _KeyCopy, second: _KeyCopy) -> bytes:
    """Return the key file of two shares. Raises ValueError if they do not fit together."""
    secret = (int(first.y, 16) * second.x - int(second.y, 16) * first.x) * pow(second.x - first.x, -1, _PRIME)
    return MasterKey((secret % _PRIME).to_bytes(32)).unwrap(first.content.decode(), "file")


def _digest(content: bytes) -> str:
    return blake3(content, derive_key_context=f"{_CONTEXT} digest").hexdigest(16)
