"""`restored.json`, next to the configuration of a restored cluster, which describes the cluster that made the backup.

The file determines which disks can be adopted. Joining hosts get a copy.
"""

from itertools import count
from pathlib import Path

import msgspec

from cluster.config import ChunkdConfig, Config, TcpAddress, UnixAddress, invalid, parse_address
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.local.hints import recover_command
from cluster.local.hosts import local_nodes_only, own_host_address
from cluster.local.sections import Document, edit_config
from cluster.ports import free_loopback_ports, free_node_ports

RESTORED_FILE = "restored.json"

_RESTORING_FILE = "restoring"
RECOVERY_FOLDER = "recovering"
"""The working folder of `trilith recover`. Its `PLAN_FILE` is renamed to `MADE_FILE` once the new cluster may start."""

PLAN_FILE, MADE_FILE = "plan.json", "made.json"

SET_ASIDE_PREFIX = "before-recovery"
"""The name prefix of the folders to which a recovery moves the old cluster's configuration and keys."""

JOINING_FILE = "joining.json"
"""The file that records the state of an unfinished `trilith join`."""


class OldDisk(msgspec.Struct, frozen=True):
    """A disk as the old cluster's metadata lists it. Its id has 32 hex digits."""

    disk_id: str
    node: str
    zone: str
    weight: int
    state: str
    host: str = ""


class SnapshotInfo(msgspec.Struct, frozen=True):
    """Identifies a metadata snapshot: the cluster that made it, and its position in that cluster's log."""

    cluster_id: str
    index: int
    term: int
    revision: int
    state_time_ms: int


class RestoreRecord(msgspec.Struct, frozen=True):
    """The content of `restored.json`: the snapshot that the cluster was restored from, and the old cluster's disks."""

    snapshot: SnapshotInfo
    disks: tuple[OldDisk, ...]
    run: str = ""
    """The id of the full backup run that was restored, if any. In that case the cluster has none of the old disks."""

    def find_disk(self, disk_id: str) -> OldDisk | None:
        """Return the old disk with this id, or None. Disks that were added after the backup are not listed."""
        return next((disk for disk in self.disks if disk.disk_id == disk_id), None)

    def disk_or_default(self, disk_id: str, config: Config) -> OldDisk:
        """Return the old disk with this id. An unlisted disk gets an unused name and the default zone of a new disk."""
        if known := self.find_disk(disk_id):
            return known
        taken = {*(disk.node for disk in self.disks), *(node.name for node in config.nodes)}
        number = next(number for number in count(1) if f"chunk-{number}" not in taken)
        host = own_host_address(config)
        zone = next((node.zone for node in local_nodes_only(config).chunkd), host) if host else f"zone-{number}"
        return OldDisk(disk_id, f"chunk-{number}", zone, 100, "active")


def write_restore_record(folder: Path, record: RestoreRecord) -> None:
    """Write `restored.json` atomically."""
    write_file(folder / RESTORED_FILE, msgspec.json.format(msgspec.json.encode(record)) + b"\n")


def read_restore_record(folder: Path) -> RestoreRecord:
    """Read `restored.json`. Raises Refused (NotRestored) if the file is missing or invalid."""
    file = folder / RESTORED_FILE
    try:
        return msgspec.json.decode(file.read_bytes(), type=RestoreRecord)
    except FileNotFoundError:
        raise Refused("NotRestored", f"there is no {file}: this cluster was not restored from a snapshot") from None
    except UNDECODABLE as error:
        raise Refused("NotRestored", f"{file} cannot be read: {error}") from error


def restored_backup_run(folder: Path) -> str:
    """Return the id of the full backup run from which the cluster was created, or the empty string.

    Raises Refused (NotRestored) if `restored.json` is invalid.
    """
    return found.run if (found := find_restore_record(folder)) else ""


def record_restore_source(folder: Path, source: str) -> None:
    """Record the full backup from which objects are still being restored. An empty `source` records that the restore is
    complete."""
    if source:
        write_file(folder / _RESTORING_FILE, source.encode())
    else:
        (folder / _RESTORING_FILE).unlink(missing_ok=True)


def unfinished_restore_source(folder: Path) -> str:
    """Return the location of the full backup that an unfinished restore reads from, or the empty string."""
    try:
        source = (folder / _RESTORING_FILE).read_text("utf-8", "replace")
    except FileNotFoundError:
        return ""
    return source if restored_backup_run(folder) else ""


def find_restore_record(folder: Path) -> RestoreRecord | None:
    """Read `restored.json`, or return None if the cluster was not restored."""
    return read_restore_record(folder) if (folder / RESTORED_FILE).exists() else None


def refuse_unfinished_recovery(folder: Path) -> None:
    """Check that no recovery has left the folder with parts of both an old and a new cluster.

    Raises Refused (RecoveryUnderWay) otherwise.
    """
    if (folder / RECOVERY_FOLDER / PLAN_FILE).exists():
        raise Refused(
            "RecoveryUnderWay",
            f"a recovery in {folder} is not finished; run {recover_command(str(folder))} to complete it",
        )


def plan_adopted_disk(config: Config, disk: OldDisk, folder: Path, name: str | None, sockets: str) -> ChunkdConfig:
    """Return the chunk daemon configuration for adopting the old disk in `folder`.

    If the disk is already configured, its section is returned with the new folder and name. A new daemon's Unix socket,
    if it uses one, is in the folder `sockets`. Raises Refused (BadConfig) if the result is invalid.
    """
    base = Path(config.base)
    where = str(folder.relative_to(base)) if folder.is_relative_to(base) else str(folder)
    existing = next((chunkd for chunkd in config.chunkd if chunkd.disk_id == disk.disk_id), None)
    if existing is not None:
        node = msgspec.structs.replace(existing, directory=where, name=name or existing.name)
    else:
        name = name or disk.node
        if isinstance(parse_address(config.member[0].listen, config.base), UnixAddress):
            listen = f"unix:{sockets}/{name}.sock"
        elif host := own_host_address(config):
            addresses = [
                parse_address(one.listen, config.base) for nodes in (config.member, config.chunkd) for one in nodes
            ]
            taken = [
                location.port for location in addresses if isinstance(location, TcpAddress) and location.host == host
            ]
            listen = str(TcpAddress(host, *free_node_ports(host, 1, taken)))
        else:
            listen = f"tcp:127.0.0.1:{free_loopback_ports(1)[0]}"
        node = ChunkdConfig(
            name=name, disk_id=disk.disk_id, listen=listen, directory=where, zone=disk.zone, weight=disk.weight
        )
    others = (chunkd for chunkd in config.chunkd if chunkd is not existing)
    reason = invalid(msgspec.structs.replace(config, chunkd=(*others, node)))
    if reason is not None:
        raise Refused("BadConfig", f"{reason}; use --name to give the chunk daemon another name")
    return node


def write_disk_section(folder: str, node: ChunkdConfig) -> None:
    """Add or update the `[[chunkd]]` section that `plan_adopted_disk` returned. See `edit_config` for errors."""

    def change(document: Document) -> None:
        for section in document.setdefault("chunkd", []):
            if section["disk_id"] == node.disk_id:
                section.update(name=node.name, directory=node.directory)
                return
        document["chunkd"].append(msgspec.to_builtins(node))

    edit_config(folder, change)
