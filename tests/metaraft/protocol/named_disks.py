"""Disks and zones, written as short names."""

from metaraft.protocol.model import Disk
from metaraft.protocol.zones import Zones


def ids(names):
    return [name.encode() for name in names.split()]


def disk(name, **fields):
    """A disk in the zone of its first letter."""
    return Disk(name.encode(), name, name[0], **{"weight": 100, **fields})


def zones(names):
    return Zones.from_disks(map(disk, names.split()))
