"""`restored.json`, beside the configuration of a restored cluster: facts about the cluster that made the backup.

The file decides which disks can be adopted. Hosts that join get a copy.
"""

from itertools import count
from pathlib import Path

import msgspec

from cluster.config import ChunkdConfig, Config, TcpAddress, UnixAddress, address, invalid
from cluster.disk import write_file
from cluster.errors import UNDECODABLE, Refused
from cluster.local.hints import recover
from cluster.local.hosts import local_nodes_only, own_host
from cluster.local.sections import Document, edit_config
from cluster.ports import free_ports, host_ports

RESTORED_FILE = "restored.json"

_RESTORING_FILE = "restoring"
RECOVERING = "recovering"
"""The work folder of `trilith recover`. Its `PLAN_FILE` becomes `MADE_FILE` when the new cluster may start."""

PLAN_FILE, MADE_FILE = "plan.json", "made.json"

ASIDE = "before-recovery"
"""Begins the names of the folders that keep the configuration and the keys of an old cluster."""

JOINING_FILE = "joining.json"
"""The state of an unfinished `trilith join`."""


class OldDisk(msgspec.Struct, frozen=True):
    """A disk in the old metadata; its id has 32 hex digits."""

    disk_id: str
    node: str
    zone: str
    weight: int
    state: str
    host: str = ""


class Snapshot(msgspec.Struct, frozen=True):
    """The cluster of the snapshot, and the position in its log."""

    cluster_id: str
    index: int
    term: int
    revision: int
    state_time_ms: int


class Restored(msgspec.Struct, frozen=True):
    """The whole file."""

    snapshot: Snapshot
    disks: tuple[OldDisk, ...]
    run: str = ""
    """The run of a full backup. The cluster then has none of the old disks."""

    def find(self, disk_id: str) -> OldDisk | None:
        """A disk by its id. The old cluster may have got additional disks after the backup."""
        return next((disk for disk in self.disks if disk.disk_id == disk_id), None)

    def disk(self, disk_id: str, config: Config) -> OldDisk:
        """A disk by its id. One that the backup lacks gets a free name, and the usual zone of a new disk."""
        if known := self.find(disk_id):
            return known
        taken = {*(disk.node for disk in self.disks), *(node.name for node in config.nodes)}
        number = next(number for number in count(1) if f"chunk-{number}" not in taken)
        host = own_host(config)
        zone = next((node.zone for node in local_nodes_only(config).chunkd), host) if host else f"zone-{number}"
        return OldDisk(disk_id, f"chunk-{number}", zone, 100, "active")


def write_restored(folder: Path, facts: Restored) -> None:
    """Write the file atomically."""
    write_file(folder / RESTORED_FILE, msgspec.json.format(msgspec.json.encode(facts)) + b"\n")


def read_restored(folder: Path) -> Restored:
    """Read the file. Raises Refused (NotRestored)."""
    file = folder / RESTORED_FILE
    try:
        return msgspec.json.decode(file.read_bytes(), type=Restored)
    except FileNotFoundError:
        raise Refused("NotRestored", f"there is no {file}: this cluster was not restored from a snapshot") from None
    except UNDECODABLE as error:
        raise Refused("NotRestored", f"{file} cannot be read: {error}") from error


def restored_run(folder: Path) -> str:
    """The run of a full backup from which the cluster was created, or nothing. Raises as `read_restored`."""
    return found.run if (found := find_restored(folder)) else ""


def note_restoring(folder: Path, source: str) -> None:
    """Record the full backup from which the content has yet to come. No `source` means that it has come."""
    if source:
        write_file(folder / _RESTORING_FILE, source.encode())
    else:
        (folder / _RESTORING_FILE).unlink(missing_ok=True)


def restoring_from(folder: Path) -> str:
    """The full backup of an unfinished restore, or nothing."""
    try:
        source = (folder / _RESTORING_FILE).read_text("utf-8", "replace")
    except FileNotFoundError:
        return ""
    return source if restored_run(folder) else ""


def find_restored(folder: Path) -> Restored | None:
    """As `read_restored`; None for a cluster that was not restored."""
    return read_restored(folder) if (folder / RESTORED_FILE).exists() else None


def refuse_unfinished_recovery(folder: Path) -> None:
    """Raises Refused (RecoveryUnderWay) if the folder has parts of an old and of a new cluster."""
    if (folder / RECOVERING / PLAN_FILE).exists():
        raise Refused(
            "RecoveryUnderWay", f"a recovery in {folder} is not finished; {recover(str(folder))} completes it"
        )


def place_disk(config: Config, disk: OldDisk, folder: Path, name: str | None, sockets: str) -> ChunkdConfig:
    """The chunk daemon for the disk in `folder`: a new one, or the present one with that folder and name.

    A new daemon's Unix socket, if it uses one, is in the folder `sockets`. Raises Refused (BadConfig).
    """
    base = Path(config.base)
    where = str(folder.relative_to(base)) if folder.is_relative_to(base) else str(folder)
    placed = next((chunkd for chunkd in config.chunkd if chunkd.disk_id == disk.disk_id), None)
    if placed is not None:
        node = msgspec.structs.replace(placed, directory=where, name=name or placed.name)
    else:
        name = name or disk.node
        if isinstance(address(config.member[0].listen, config.base), UnixAddress):
            listen = f"unix:{sockets}/{name}.sock"
        elif host := own_host(config):
            places = [address(one.listen, config.base) for nodes in (config.member, config.chunkd) for one in nodes]
            taken = [place.port for place in places if isinstance(place, TcpAddress) and place.host == host]
            listen = str(TcpAddress(host, *host_ports(host, 1, taken)))
        else:
            listen = f"tcp:127.0.0.1:{free_ports(1)[0]}"
        node = ChunkdConfig(
            name=name, disk_id=disk.disk_id, listen=listen, directory=where, zone=disk.zone, weight=disk.weight
        )
    others = (chunkd for chunkd in config.chunkd if chunkd is not placed)
    reason = invalid(msgspec.structs.replace(config, chunkd=(*others, node)))
    if reason is not None:
        raise Refused("BadConfig", f"{reason}; --name gives the daemon another name")
    return node


def write_disk(folder: str, node: ChunkdConfig) -> None:
    """Add or update the section of the daemon from `place_disk`. Raises as `edit_config`."""

    def change(document: Document) -> None:
        for section in document.setdefault("chunkd", []):
            if section["disk_id"] == node.disk_id:
                section.update(name=node.name, directory=node.directory)
                return
        document["chunkd"].append(msgspec.to_builtins(node))

    edit_config(folder, change)
