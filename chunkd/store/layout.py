"""The folder of one disk: its layout, its format file, and how a new disk is prepared.

    format                  JSON: format version, cluster id, disk id; on a disk that replaced another one, its node
    capacity                the maximum total size of the chunks, as a decimal number; no limit if 0 or missing
    NAME.copy               the second copy of each of these two files (`cluster.twin_files`)
    used                    a recent total of the bytes that count towards the capacity; may be lost
    temp/                   files being written; emptied at every start
    space-N/00 ... ff/      chunk files of space N, named by the chunk id's 64 hex digits
    packs/                  small chunks, in `NUMBER-SALT.pack` with `.index` and `.log` (`chunkd.store.pack_format`)
    packs/table             the location of each packed chunk; may be lost
    quarantine/             corrupt replicas, `N-ID`; readable block by block until a good one replaces them
    mirrors/                mirrors of the metadata, which members write (`cluster.mirror_folders`)
    scrub                   the progress of the scrub, which verifies all replicas; may be lost
    short                   empty; exists while chunks may have too few replicas (`chunkd.under_replicated_flag`)
    trash/HOUR/             deleted chunk files, `N-ID`; HOUR is the hour of deletion, counted from 1970

Empty folders may be missing, because some programs do not copy them.

A folder without a format file, or with that of another disk, is never used: an unmounted disk is not an empty one. The
configuration has the id of a node's first disk. Each replacement gets a new id, because the metadata still lists the
replicas of the old disk under the old id. Paths are built here, from integers and 32 raw bytes; no text from the
network is ever part of a path.

A disk has format 1 until its first pack, then 2, and 3 once a pack has a large record. An earlier release refuses a
format that it does not know. Every daemon reads all records, so a disk can be copied from a hard drive to an SSD.
"""

import errno
import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import msgspec

from chunkd.protocol.chunk_format import ID_BYTES
from chunkd.store.pack_format import PackId
from chunkd.store.seen_revisions import ChunkName
from cluster.disk import Disk, write_all
from cluster.errors import UNDECODABLE, Refused
from cluster.twin_files import (
    FORMAT_NAME,
    encode_checksummed_line,
    has_format_file,
    outdated_file_copies,
    read_duplicated_file,
)
from cluster.volumes import describe_missing_durability

FORMAT = 1
PACKS_FORMAT = 2
"""The layout version of a disk with packs. It is written before the first pack, so that releases without pack support
refuse the disk."""

LARGE_RECORDS_FORMAT = 3
"""The layout version of a disk whose packs have large records, which earlier releases would take for damage."""

SPACE_MAX = 4095
"""The largest allowed space number. Each space (chunk namespace) has 256 folders."""

DEFAULT_SPACE = 1

SCRUB = "scrub"

_SPACE_PREFIX = "space-"
# Member folders, which `--member-dir` may put inside a disk's folder.
_MEMBER_FOLDER_PATTERN = re.compile(r"(meta|before-recovery)-\d+($|\.)")
_PREFIXES = [f"{number:02x}" for number in range(256)]


class FolderFormat(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """The content of a disk's format file. `node` is set only on a replacement disk, and empty on a node's first
    disk."""

    format: int
    cluster_id: str
    disk_id: str
    node: str = ""

    def __str__(self) -> str:
        return f"disk {self.disk_id}" + (f" of {self.node}" if self.node else "")


_decode_format = msgspec.json.Decoder(FolderFormat).decode


class Layout:
    """Builds the paths of the files and folders inside a disk's folder."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.format = root / FORMAT_NAME
        self.temp = root / "temp"
        self.quarantine = root / "quarantine"
        self.capacity = root / "capacity"
        self.used = root / "used"
        self.trash = root / "trash"
        self.packs = root / "packs"
        self.table = self.packs / "table"
        self._spaces: dict[int, Path] = {}

    def space_path(self, space: int) -> Path:
        """Return the folder of a space (chunk namespace). Raises Refused (BadSpace) if the number is out of range."""
        if not 0 <= space <= SPACE_MAX:
            raise Refused("BadSpace", f"space number {space} is out of range; it must be 0 to {SPACE_MAX}")
        if space not in self._spaces:
            self._spaces[space] = self.root / f"{_SPACE_PREFIX}{space}"
        return self._spaces[space]

    def chunk_folder(self, space: int, first_byte: int) -> str:
        """Return the folder of the chunk files whose ids begin with `first_byte`. Raises Refused (BadSpace)."""
        return f"{self.space_path(space)}/{_PREFIXES[first_byte]}"

    def chunk_path(self, name: ChunkName) -> Path:
        """Return the path of a chunk's file. Raises Refused (BadSpace, BadChunkId) if the name is invalid."""
        return _chunk_path(self.space_path(name[0]), name[1])

    def folder_of(self, name: ChunkName) -> Path:
        """Return the folder that contains a chunk's file. Raises Refused (BadSpace)."""
        return _as_path(self.chunk_folder(name[0], name[1][0]))

    def pack_path(self, pack: PackId, suffix: str = ".pack") -> Path:
        """Return the path of a pack, or with another `suffix` the path of its `.index` or `.log`."""
        return _pack_path(self.packs, pack, suffix)

    def quarantine_path(self, name: ChunkName) -> Path:
        """Return the path of a replica in the quarantine folder. Raises Refused (BadChunkId)."""
        return self.quarantine / trash_or_quarantine_file_name(name)


def trash_or_quarantine_file_name(name: ChunkName) -> str:
    """Return the file name that a chunk has in the quarantine or the trash."""
    return f"{name[0]}-{_chunk_id_hex(name[1])}"


def parse_trash_or_quarantine_file_name(text: str) -> ChunkName | None:
    """Parse the name of a file in the quarantine or the trash. Return None if it is not the name of a chunk."""
    space, _, rest = text.partition("-")
    name = parse_chunk_file_name(rest)
    return (int(space), name) if name is not None and space.isascii() and space.isdigit() else None


def parse_chunk_file_name(text: str) -> bytes | None:
    """Parse the name of a chunk file into its chunk id. Return None if it is not the name of a chunk."""
    try:
        name = bytes.fromhex(text)
    except ValueError:
        return None
    return name if len(name) == ID_BYTES and name.hex() == text else None


@lru_cache(maxsize=64)
def _chunk_path(space: Path, chunk_id: bytes) -> Path:
    """Return the path of a chunk's file in the folder of its space (chunk namespace).

    The result is cached, because a put needs it several times, and pathlib parses a path more slowly than the kernel.
    """
    text = _chunk_id_hex(chunk_id)
    return Path(f"{space}/{text[:2]}/{text}")


_as_path = lru_cache(maxsize=256)(Path)


@lru_cache(maxsize=1024)
def _pack_path(packs: Path, pack: PackId, suffix: str) -> Path:
    return packs / f"{pack}{suffix}"


def _chunk_id_hex(chunk_id: bytes) -> str:
    if len(chunk_id) != ID_BYTES:
        raise Refused("BadChunkId", f"a chunk id must be {ID_BYTES} bytes long, not {len(chunk_id)}")
    return chunk_id.hex()


def create_space_folders(disk: Disk, layout: Layout, space: int) -> None:
    """Create the 256 folders of a space (chunk namespace) atomically and durably, unless they exist."""
    target = layout.space_path(space)
    if disk.exists(target):
        return
    fresh = layout.temp / target.name
    if not disk.exists(fresh):
        disk.make_new_directory(fresh)
    for prefix in sorted(set(_PREFIXES).difference(disk.list_directory(fresh))):
        disk.make_new_directory(os.path.join(fresh, prefix))
    disk.sync_directory(fresh)
    disk.rename(fresh, target)
    disk.sync_directory(layout.root)


def repair_layout(disk: Disk, layout: Layout) -> None:
    """Create missing folders, and replace a missing or damaged copy of the format file, durably. Raises OSError."""
    found = _require_format(layout)
    _make_folders(disk, layout.root, [layout.temp.name, layout.quarantine.name, layout.trash.name])
    for space in list_spaces(disk, layout):
        _make_folders(disk, layout.space_path(space), _PREFIXES)
    _replace_format(disk, layout, found)


def _make_folders(disk: Disk, parent: Path, names: Iterable[str]) -> None:
    if missing := sorted(set(names).difference(disk.list_directory(parent))):
        for name in missing:
            disk.make_new_directory(f"{parent}/{name}")
        disk.sync_directory(parent)


def _require_format(layout: Layout) -> FolderFormat:
    try:
        return read_format(layout.root)
    except Refused as error:
        raise OSError(errno.ENODEV, error.message) from error


def upgrade_format(disk: Disk, layout: Layout, version: int) -> None:
    """Durably raise the version in the format file to at least `version`."""
    found = _require_format(layout)
    if found.format < version:
        _replace_format(disk, layout, msgspec.structs.replace(found, format=version))


def make_pack_folder(disk: Disk, layout: Layout) -> None:
    """Upgrade the format file to the version with packs, and create the folder for packs, both durably."""
    upgrade_format(disk, layout, PACKS_FORMAT)
    if not disk.exists(layout.packs):
        disk.make_new_directory(layout.packs)
    disk.sync_directory(layout.root)


def format_disk(directory: Path, cluster_id: str, disk_id: str, node: str = "", disk: Disk | None = None) -> None:
    """Format an empty folder as a disk, durably. An interrupted attempt (no format file and no chunks) is completed.

    Raises Refused (DiskNotEmpty) if the folder is not empty, even if it is a disk of this cluster, and Refused
    (BadFolder) if its file system cannot make writes durable.
    """
    if reason := describe_missing_durability(directory):
        raise Refused("BadFolder", reason)
    disk = disk or Disk()
    layout = Layout(directory)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    require_empty_folder(directory, disk)
    for folder in (layout.temp, layout.quarantine, layout.trash):
        if not disk.exists(folder):
            disk.make_new_directory(folder)
    create_space_folders(disk, layout, DEFAULT_SPACE)
    write_format(disk, layout, cluster_id, disk_id, node)
    disk.sync_directory(directory.parent)


def require_empty_folder(directory: Path, disk: Disk | None = None) -> None:
    """Check that a folder is empty, apart from what an interrupted `format_disk` leaves. Raises Refused (DiskNotEmpty)
    otherwise."""
    disk, layout = disk or Disk(), Layout(directory)
    if not disk.exists(directory):
        return
    own = {"temp", "quarantine", "trash", f"{_SPACE_PREFIX}{DEFAULT_SPACE}", SCRUB, f"{SCRUB}.new"}
    own.add("lost+found")  # made by mkfs.ext4
    foreign = {name for name in disk.list_directory(directory) if not _MEMBER_FOLDER_PATTERN.match(name)} - own
    if has_format_file(directory):
        found = read_format(directory)
        raise Refused(
            "DiskNotEmpty",
            f"{directory} is {found}, which may hold the only replicas of some chunks: mount it where it belongs, "
            "and mount an empty disk here",
        )
    if foreign or any(chunk_names(disk, layout)):
        what = ", ".join(sorted(foreign)[:5]) or "chunk files"
        raise Refused(
            "DiskNotEmpty", f"{directory} is not empty: it contains {what}; a new disk needs an empty directory"
        )


def write_format(disk: Disk, layout: Layout, cluster_id: str, disk_id: str, node: str = "") -> None:
    """Replace the format file atomically, and sync the entire file system."""
    version = max(PACKS_FORMAT, read_format(layout.root).format) if disk.exists(layout.packs) else FORMAT
    _replace_format(disk, layout, FolderFormat(format=version, cluster_id=cluster_id, disk_id=disk_id, node=node))
    disk.sync_filesystem(layout.root)


def _replace_format(disk: Disk, layout: Layout, folder_format: FolderFormat) -> None:
    replace_both_file_copies(disk, layout, layout.format, msgspec.json.encode(folder_format))


def replace_both_file_copies(disk: Disk, layout: Layout, path: Path, text: bytes) -> None:
    """Durably write `text` to both copies of a file that is stored twice. A copy that already has the text is
    skipped."""
    for one in outdated_file_copies(path, text):
        replace_file(disk, layout, one, [encode_checksummed_line(text)])
        disk.sync_directory(layout.root)


def replace_file(disk: Disk, layout: Layout, path: Path, parts: Iterable[bytes]) -> None:
    """Replace a file atomically. The change is durable once the file's folder is synced."""
    fresh, offset = layout.temp / path.name, 0
    fd = disk.create(fresh)
    try:
        for part in parts:
            write_all(disk, fd, part, offset)
            offset += len(part)
        disk.fdatasync(fd)
        disk.rename(fresh, path)
    except OSError:
        with suppress(OSError):  # if this fails, the next start removes the temporary file
            disk.unlink(fresh)
        raise
    finally:
        disk.close(fd)


def check_disk_identity(directory: Path, cluster_id: str, disk_id: str, node: str = "") -> str:
    """Check that a folder is the node's first disk (`disk_id`) or a replacement for it, and return the folder's disk
    id.

    Raises Refused (NoDisk, WrongDisk, BadFormat) otherwise.
    """
    found = read_format(directory)
    if found.cluster_id == cluster_id and (found.disk_id == disk_id or (node and found.node == node)):
        return found.disk_id
    raise Refused(
        "WrongDisk",
        f"{directory} is {found} of cluster {found.cluster_id}, but the configuration expects disk {disk_id} of "
        f"cluster {cluster_id}",
    )


def read_format(directory: Path) -> FolderFormat:
    """Read the format file from whichever copy is valid, without writing anything.

    Raises Refused if the file is missing (NoDisk), or is corrupt or of an unknown version (BadFormat), and OSError.
    """
    try:
        found = read_duplicated_file(directory / FORMAT_NAME, _decode_format)
    except FileNotFoundError, NotADirectoryError:
        raise Refused(
            "NoDisk", f"{directory} is not a disk of Trilith: it has no format file. Is the disk mounted?"
        ) from None
    except UNDECODABLE as error:
        raise Refused("BadFormat", f"{directory}/format cannot be read: {error}") from error
    if not FORMAT <= found.format <= LARGE_RECORDS_FORMAT:
        raise Refused(
            "BadFormat",
            f"{directory} has format {found.format}, but this version supports only disk formats up to "
            f"{LARGE_RECORDS_FORMAT}",
        )
    return found


def list_folder(disk: Disk, layout: Layout, folder: Path | str) -> list[str]:
    """Return the names of the entries in one of the disk's folders.

    A missing folder counts as empty, unless the entire disk is missing. Raises OSError.
    """
    try:
        return disk.list_directory(folder)
    except FileNotFoundError:
        if has_format_file(layout.root):
            return []
        raise


def list_spaces(disk: Disk, layout: Layout) -> list[int]:
    """Return the numbers of the spaces (chunk namespaces) that have a folder on the disk."""
    numbers = [
        name.removeprefix(_SPACE_PREFIX) for name in disk.list_directory(layout.root) if name.startswith(_SPACE_PREFIX)
    ]
    return sorted(int(number) for number in numbers if number.isascii() and number.isdigit())


def chunk_ids(disk: Disk, layout: Layout, space: int, first_byte: int) -> list[bytes]:
    """Return the sorted ids of the chunk files in a space (chunk namespace) that begin with `first_byte`."""
    names = [parse_chunk_file_name(text) for text in list_folder(disk, layout, layout.chunk_folder(space, first_byte))]
    return sorted(name for name in names if name is not None and name[0] == first_byte)


def chunk_folders(disk: Disk, layout: Layout) -> Iterator[tuple[int, int]]:
    """Yield (space number, first byte of the chunk ids) for each folder of chunk files on the disk. A space is a chunk
    namespace."""
    for space in list_spaces(disk, layout):
        found = set(disk.list_directory(layout.space_path(space)))
        yield from ((space, first_byte) for first_byte, prefix in enumerate(_PREFIXES) if prefix in found)


def chunk_names(disk: Disk, layout: Layout) -> Iterator[ChunkName]:
    """Yield the names of all chunks that the disk stores as individual files."""
    for space, first_byte in chunk_folders(disk, layout):
        yield from ((space, chunk_id) for chunk_id in chunk_ids(disk, layout, space, first_byte))


def empty_folder(disk: Disk, folder: Path, erase: Callable[[Path], None] | None = None) -> int:
    """Recursively delete a folder's contents, and return how many entries it had. Files are deleted with `erase`, if
    given."""
    names = disk.list_directory(folder)
    for name in names:
        path = folder / name
        if disk.is_directory(path):
            empty_folder(disk, path, erase)
            disk.remove_directory(path)
        else:
            (erase or disk.unlink)(path)
    return len(names)
