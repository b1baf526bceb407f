"""Zeros after the last record of a mirror that commits wait for. All functions block.

The sync of an append also commits the file system's journal, whereas a write over zeros changes no metadata. On an
emulated hard drive with ext4, they take 41 ms and 8 ms (measured).

A tool that copies the file can read zeros where the member writes a record a moment later, and then read later records.
The log of the copy ends at that gap. In the original, the same bytes prove a lost write. So the file `padded` has the
id of the original's folder, for as long as the log may have padding.
"""

from pathlib import Path

from cluster.disk import write_file
from cluster.limits import KIB
from metaraft.journal.records import Read
from metaraft.storage.filesystem import describe_full_disk_risk
from metaraft.storage.inodes import read_inode_id, read_volume_id

PADDING_BYTES = 256 * KIB

_FILE = "padded"
_BLOCK_BYTES = 512  # tar, rsync and cp read multiples of this size


def mark_for_padding(folder: Path) -> bool:
    """Prepare a mirror for padding, unless its file system does not overwrite in place, and return whether it did.
    Raises OSError if the drive fails."""
    if describe_full_disk_risk(folder):
        return False
    write_file(folder / _FILE, folder_identity(folder).encode(), 0o600)
    return True


def clear_padding_mark(folder: Path) -> None:
    """Record that a mirror's log ends with its last record. Raises OSError if the drive fails."""
    (folder / _FILE).unlink(missing_ok=True)


def is_copy_of_padded_mirror(folder: Path) -> bool:
    """Return whether a mirror was copied while it had padding. Raises OSError if the drive fails."""
    try:
        return (folder / _FILE).read_bytes() != folder_identity(folder).encode()
    except FileNotFoundError:
        return False


def is_gap_of_copy(read: Read, position: int, log_offset: int) -> bool:
    """Return whether a log has only zeros from `position` to the end of that block of its file."""
    return not any(read(_BLOCK_BYTES - (log_offset + position) % _BLOCK_BYTES, position))


def folder_identity(folder: Path) -> str:
    """Return an id that no copy or snapshot of a folder has. Raises OSError if the drive fails."""
    return f"{read_volume_id(folder)}.{read_inode_id(folder)}"
