"""Commands that define storage classes. `SpaceInfo.classes` lists the classes."""

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import Scheme


class AddClass(Command[Done], frozen=True, tag="add_class"):
    """Define a storage class. Its name determines the disk pool of `scheme`. A class without `disk_ids` shares the
    disks of STANDARD.

    Refused: InvalidStorageClass, ClassExists, InvalidScheme, and the refusals of `SetClassDisks`.
    """

    name: str
    scheme: Scheme
    disk_ids: tuple[bytes, ...] = ()
    archive: bool = False

    level_min, heavy, grows = 3, True, False


class SetClassDisks(Command[Done], frozen=True, tag="set_class_disks"):
    """Replace the disks of a storage class. Disks that leave the class return to STANDARD.

    Refused: NoSuchClass, NoSuchDisk, DiskInClass, LayoutTooSmall (a scheme in use would have too few disks).
    """

    name: str
    disk_ids: tuple[bytes, ...]

    level_min, heavy, grows = 3, True, False


class RemoveClass(Command[Done], frozen=True, tag="remove_class"):
    """Remove a storage class, and return its disks to STANDARD. Refused: NoSuchClass, ClassInUse."""

    name: str

    level_min, heavy, grows = 3, False, False


type ClassCommand = AddClass | SetClassDisks | RemoveClass
