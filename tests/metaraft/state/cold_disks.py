"""Disks for a second storage class."""

from metaraft.protocol.model import Disk
from tests.metaraft.metadata import disk_id


def disk(number):
    return Disk(disk_id(number), f"node{number}", f"cold{number % 3}", 100)
