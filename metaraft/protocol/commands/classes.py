"""Commands that define storage classes. `SpaceInfo.classes` lists the classes."""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import Scheme


class AddClass(Command[Done], frozen=True, tag="add_class"):
    """Define a class, whose name decides the pool of `scheme`. Without disks it shares those of STANDARD.

    Refused: InvalidStorageClass, ClassExists, InvalidScheme, and as SetClassDisks.
    """

    name: str
    scheme: Scheme
    disk_ids: tuple[bytes, ...] = ()
    archive: bool = False

    level_min, heavy, grows = 3, True, False


class SetClassDisks(Command[Done], frozen=True, tag="set_class_disks"):
    """Replace the disks of a class. Those that leave it become STANDARD's.

    Refused: NoSuchClass, NoSuchDisk, DiskInClass, LayoutTooSmall (a scheme in use would lack disks).
    """

    name: str
    disk_ids: tuple[bytes, ...]

    level_min, heavy, grows = 3, True, False


class RemoveClass(Command[Done], frozen=True, tag="remove_class"):
    """Remove a class, whose disks become STANDARD's. Refused: NoSuchClass, ClassInUse."""

    name: str

    level_min, heavy, grows = 3, False, False


type ClassCommand = AddClass | SetClassDisks | RemoveClass
