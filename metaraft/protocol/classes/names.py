"""The names of storage classes, and the pool of disks that each name stands for."""

from metaraft.protocol.model import Upload, Version

STANDARD = "STANDARD"

CLASS_NAMES = (
    STANDARD,
    "STANDARD_IA",
    "ONEZONE_IA",
    "INTELLIGENT_TIERING",
    "GLACIER_IR",
    "GLACIER",
    "DEEP_ARCHIVE",
    "REDUCED_REDUNDANCY",
    "EXPRESS_ONEZONE",
)
"""S3's names. The position of a name is the number of its pool, which is stored: new names go to the end."""


def class_name(stored: Version | Upload) -> str:
    """The name of the class of a version or an upload."""
    return STANDARD if stored.storage_class is None else stored.storage_class.name
