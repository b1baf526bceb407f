"""Commands that register, change, replace and remove the disks of the cluster."""

from typing import ClassVar, Literal

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import Disk


class RegisterDisk(Command[Done], frozen=True, tag="register_disk"):
    """Add a disk, or update its node, zone and weight. A registered disk keeps its state, and a new disk starts as
    active. Refused: InvalidDisk, TooManyDisks."""

    disk: Disk

    level_min, heavy, grows = 1, False, False


class ReplaceDisk(Command[Done], frozen=True, tag="replace_disk"):
    """Register `disk` as the replacement for the disk `disk_id`, whose replicas then stop counting.

    `disk` may be a disk that was itself replaced earlier. `others` lists the disks whose replicas make this replacement
    safe. If one of those disks has been replaced meanwhile, nothing changes (DisksChanged). Refused: NoSuchDisk,
    DiskExists, InvalidDisk, DisksChanged.
    """

    disk_id: bytes
    disk: Disk
    others: tuple[bytes, ...]

    level_min, heavy, grows = 2, False, False


class ChangeDisk(Command[Done], frozen=True, tag="change_disk"):
    """Change fields of a disk. A field that is None stays as it is. Refused: NoSuchDisk, InvalidDisk."""

    disk_id: bytes
    weight: int | None = None
    zone: str | None = None
    state: Literal["active", "draining"] | None = None
    capacity: int | None = None
    drive: bytes | None = None

    added: ClassVar = {"capacity": 5, "drive": 5}
    level_min, heavy, grows = 2, False, False


class RenameZone(Command[Done], frozen=True, tag="rename_zone"):
    """Rename a zone on all of its disks atomically. Changing the disks one by one would temporarily split the zone and
    cause chunks to move. Refused: ZoneExists, InvalidDisk."""

    zone: str
    name: str

    level_min, heavy, grows = 4, False, False


class RemoveDisk(Command[Done], frozen=True, tag="remove_disk"):
    """Remove a disk from the cluster, so that its replicas and write acknowledgements stop counting toward durability.
    `others` lists the disks whose replicas make the removal safe, as in `ReplaceDisk`.

    With `restore` the command undoes the removal of a disk instead. The restored disk is draining, or active if
    `active` is set. Refused: NoSuchDisk, DisksChanged.
    """

    disk_id: bytes
    others: tuple[bytes, ...] = ()
    restore: bool = False
    active: bool = False

    level_min, heavy, grows = 2, False, False


class RecordDiskDown(Command[Done], frozen=True, tag="note_down"):
    """Record since when a disk's daemon has been unresponsive, on the metadata's clock (state time). None means that
    the daemon responds again. Refused: NoSuchDisk, StaleSteward."""

    disk_id: bytes
    since_ms: int | None
    epoch: int = 0

    level_min, heavy, grows = 2, False, False


type DiskCommand = RegisterDisk | ReplaceDisk | ChangeDisk | RemoveDisk | RecordDiskDown | RenameZone
