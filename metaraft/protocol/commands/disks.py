"""Commands on the disks of the cluster."""

from typing import Literal

from metaraft.protocol.base import Command, Done
from metaraft.protocol.model import Disk


class RegisterDisk(Command[Done], frozen=True, tag="register_disk"):
    """Add a disk, or update its node, zone and weight; a known disk keeps its state, a new one is active. Refused:
    InvalidDisk, TooManyDisks."""

    disk: Disk

    level_min, heavy, grows = 1, False, False


class ReplaceDisk(Command[Done], frozen=True, tag="replace_disk"):
    """Register `disk` in place of the disk `disk_id`, whose replicas no longer count. It may have been replaced before.
    `others`: the disks whose replicas make this replacement safe; if one of them has been replaced since, nothing
    changes (DisksChanged). Refused: NoSuchDisk, DiskExists, InvalidDisk, DisksChanged."""

    disk_id: bytes
    disk: Disk
    others: tuple[bytes, ...]

    level_min, heavy, grows = 2, False, False


class ChangeDisk(Command[Done], frozen=True, tag="change_disk"):
    """Change what is not None: the weight or zone of a disk, or whether it is draining. Refused: NoSuchDisk,
    InvalidDisk."""

    disk_id: bytes
    weight: int | None = None
    zone: str | None = None
    state: Literal["active", "draining"] | None = None

    level_min, heavy, grows = 2, False, False


class RemoveDisk(Command[Done], frozen=True, tag="remove_disk"):
    """Remove a disk: its replicas and acknowledgements no longer count. `others` as in ReplaceDisk. `restore`: undo
    that, if the disk was removed; it is draining then, or `active`. Refused: NoSuchDisk, DisksChanged."""

    disk_id: bytes
    others: tuple[bytes, ...] = ()
    restore: bool = False
    active: bool = False

    level_min, heavy, grows = 2, False, False


class NoteDown(Command[Done], frozen=True, tag="note_down"):
    """Record the state time since which a disk's daemon does not respond; None: it responds again. Refused:
    NoSuchDisk, StaleSteward."""

    disk_id: bytes
    since_ms: int | None
    epoch: int = 0

    level_min, heavy, grows = 2, False, False


type DiskCommand = RegisterDisk | ReplaceDisk | ChangeDisk | RemoveDisk | NoteDown
